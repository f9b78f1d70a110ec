//! Synchronization between a site's cluster and the cloud cluster.
//!
//! For every [`SyncItem`] that both sides can change, each side keeps a [`Replica`]: the item's
//! fields, each stamped with its last write, and a version vector. A side
//! [observes](Replica::observe) local changes and [reconciles](reconcile()) the replicas it
//! receives. A write that loses to a concurrent write becomes a [`Conflict`]. [`content`] converts
//! records, shadows and other items to and from fields. A [`Link`] is the state one side keeps
//! about its peer. Storage, transport and authorization are handled elsewhere.
//!
//! Tested invariants: Both sides converge despite lost or duplicated messages. Every write is
//! present, was overwritten by a causally later write, or is in the conflict log. Received changes
//! are not echoed back.

mod conflict;
pub mod content;
mod link;
mod merge;
#[cfg(test)]
mod properties;
mod record_content;
mod replica;
mod shadow_content;
mod sighting;
pub(crate) mod spec;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::{certificates::CertificateId, ids::DeviceId, topic::ShadowKind};

pub use conflict::{Conflict, ConflictReason, ConflictingWrite, FieldConflict};
pub use link::{
    Backlog, BatchHeader, CloudEndpoint, Digest, Invitation, Link, Role, State, SyncSchedule,
};
pub use merge::{MergeConstraints, ReconcileResult, reconcile, reconcile_moved};
pub use replica::{Content, Field, Replica};
pub use sighting::Sighting;

/// One side of a sync link. If two writes have the same millisecond timestamp, the later variant
/// wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SyncSide {
    /// Initiates connections.
    Site,
    /// Accepts connections.
    Cloud,
}

impl SyncSide {
    /// The name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Cloud => "cloud",
        }
    }

    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Site => Self::Cloud,
            Self::Cloud => Self::Site,
        }
    }
}

/// The unit of synchronization. The variant order is part of the serialized format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SyncItem {
    /// The user-defined attributes of a device.
    Device(DeviceId),
    Shadow(DeviceId, ShadowKind),
    /// The presence of a device. Written only by the site.
    Presence(DeviceId),
    /// The status of a certificate. Written only by the cloud if the certificate has no device.
    Certificate(Option<DeviceId>, CertificateId),
    /// A ban of a device and all certificates it had.
    Ban(DeviceId),
    /// A site list entry, by list name and entry ID.
    Entry(String, String),
    /// A catalog resource, by kind and name. It has no replica and appears only in conflicts.
    Resource(String, String),
}

impl SyncItem {
    /// Whether `side` may change the item.
    pub fn is_writable_by(&self, side: SyncSide) -> bool {
        match self {
            Self::Presence(_) => side == SyncSide::Site,
            Self::Certificate(None, _) => side == SyncSide::Cloud,
            Self::Resource(..) => false,
            Self::Device(_)
            | Self::Shadow(..)
            | Self::Certificate(Some(_), _)
            | Self::Ban(_)
            | Self::Entry(..) => true,
        }
    }

    /// The device whose shard stores the item. Items without a device are sharded by site name.
    pub const fn device(&self) -> Option<&DeviceId> {
        match self {
            Self::Device(device)
            | Self::Shadow(device, _)
            | Self::Presence(device)
            | Self::Ban(device) => Some(device),
            Self::Certificate(device, _) => device.as_ref(),
            Self::Entry(..) | Self::Resource(..) => None,
        }
    }
}
