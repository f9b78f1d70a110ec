//! The outputs of the device state machine, which the caller executes in order.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{AttributesError, DeviceRecord, Timer};
use crate::{
    ids::{NodeId, SessionEpoch},
    message::Message,
    shadow::{self, Shadow, StoredShadow},
    topic::ShadowKind,
};

/// The result of one input.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The record to adopt after the `Persist` effect is committed, or immediately if there is
    /// none.
    pub record: RecordChange,
    /// The shadow to adopt at the same time.
    pub shadow: Option<(ShadowKind, Shadow)>,
    /// Executed in order. If a `Persist` fails, later effects are skipped and nothing is adopted.
    pub effects: Vec<Effect>,
}

/// The change to the in-memory record.
#[derive(Clone, Debug, Default)]
pub enum RecordChange {
    #[default]
    Keep,
    Put(Arc<DeviceRecord>),
    Remove,
}

/// An action for the caller to execute.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Persist these writes atomically.
    Persist(Vec<RecordWrite>),
    /// Reply to the sender of the input.
    Reply(Reply),
    /// Publish a message of the cluster.
    Publish(Message),
    /// Publish a will, then pass `Input::WillPublished` to the machine before any other input.
    PublishWill {
        epoch: SessionEpoch,
        message: Message,
    },
    /// Drop the session's in-memory subscriptions and queues. The preceding `Persist` has removed
    /// any stored rows.
    EndSession {
        /// The session's last connection.
        epoch: SessionEpoch,
    },
    /// Close the connection of this epoch, if it is still open.
    Evict {
        /// Connections of older epochs are closed too.
        epoch: SessionEpoch,
        gateway: NodeId,
        /// The reason sent to the client.
        reason: EvictReason,
    },
    /// Pass the timer back as an input after a delay.
    Schedule { after: Duration, timer: Timer },
}

/// The reason for closing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EvictReason {
    /// A newer connection took over.
    TakenOver,
    /// An operator requested it.
    Administrative,
}

/// An idempotent write to a client's stored state.
#[derive(Clone, Debug, PartialEq)]
pub enum RecordWrite {
    /// Store the record.
    Record(Arc<DeviceRecord>),
    /// Remove the record.
    RemoveRecord,
    /// Store a shadow.
    Shadow {
        kind: ShadowKind,
        stored: StoredShadow,
    },
    /// Remove a shadow's row, including its tombstone.
    RemoveShadow { kind: ShadowKind },
    /// Remove the session's subscriptions, queued messages and received packet ids.
    DropSessionRows,
}

/// The response to an input.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Opened(Opened),
    /// The device is unregistered and only registered devices may connect. For an app: the ID
    /// belongs to a device or to another user.
    NotListed,
    /// Success, including a no-op.
    Done,
    Shadow(shadow::Reply),
    Record(Arc<DeviceRecord>),
    Exists,
    NotFound,
    /// The record's revision differs from the expected one.
    PreconditionFailed {
        /// The current revision.
        revision: u64,
    },
    Invalid(AttributesError),
    CustomerRejected(super::CustomerError),
    /// A newer connection took over from the requesting one. The input had no effect.
    Superseded,
}

/// The result of opening a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// The epoch of the new connection.
    pub epoch: SessionEpoch,
    /// An existing session was resumed.
    pub session_present: bool,
    /// The open connection that was taken over.
    #[serde(rename = "taken_over")]
    pub replaced_epoch: Option<SessionEpoch>,
}
