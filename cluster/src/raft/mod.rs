//! openraft, kept in one room: outside of this folder nobody names its types.
//!
//! * [`types`]: the type configuration, and the way between openraft's types and bytes.
//! * [`log_store`]: openraft's log over [`umbel_storage::log::GroupLog`].
//! * [`machine`]: how far a shard is applied, and the only way its rows change; snapshots.
//! * [`state_machine`]: openraft's state machine over it; the fence.
//! * [`recent`]: what log, state machine and group have in common; the last entries.
//! * [`recover`]: what has to fit together before a group may run, and the rebuilding of a damaged state.
//! * [`force_single_voter`]: one node alone, offline, after the others are lost.
//! * [`group`]: one running group: serving, electing, changing members, transferring.
//! * [`lease`]: how long an owner may speak without asking.
//! * [`followers`]: what an owner says to them past openraft.
//! * [`rpc`], [`mux`], [`network`]: what members say to each other, how it travels, and how openraft says it.
//! * [`snapshot_transfer`]: snapshots on their way.

#![expect(
    clippy::result_large_err,
    reason = "openraft's StorageError is large; its traits ask for it by value"
)]

pub(crate) mod followers;
pub(crate) mod force_single_voter;
pub(crate) mod group;
pub(crate) mod lease;
pub(crate) mod log_store;
pub(crate) mod machine;
pub(crate) mod mux;
pub(crate) mod network;
pub(crate) mod recent;
pub(crate) mod recover;
pub(crate) mod rpc;
pub(crate) mod snapshot_transfer;
pub(crate) mod state_machine;
#[cfg(test)]
mod suite;
pub(crate) mod types;

use std::sync::Arc;

use thiserror::Error;
use umbel_storage::{log::LogError, state::StateError};

use crate::codec::CodecError;

/// Ends the process with a message: what was to be durable may not be.
pub(crate) type Fatal = Arc<dyn Fn(String) + Send + Sync>;

/// Why a shard may not serve: something on disk is missing, damaged, or from a newer release.
#[derive(Clone, Debug, Error)]
#[error("{detail}")]
pub(crate) struct Damage {
    detail: String,
    nature: Nature,
}

/// What is to be done about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nature {
    /// It is lost here.
    Lost,
    /// Not damaged, but of a release that is newer than this one.
    Newer,
    /// Not damaged: there was no room for something that had to be written.
    NoRoom,
}

impl Nature {
    fn of(is_full: bool) -> Self {
        if is_full { Self::NoRoom } else { Self::Lost }
    }
}

impl Damage {
    /// In words, for the operator.
    pub(crate) fn new(detail: String) -> Self {
        Self {
            detail,
            nature: Nature::Lost,
        }
    }

    /// Of the state, which may only want room.
    pub(crate) fn of_state(what: &str, error: &StateError) -> Self {
        let nature = Nature::of(matches!(error, StateError::Full));
        Self {
            detail: format!("{what}: {error}"),
            nature,
        }
    }

    /// Of the log, which may only want room.
    pub(crate) fn of_log(what: &str, error: &LogError) -> Self {
        let nature = Nature::of(matches!(error, LogError::Full));
        Self {
            detail: format!("{what}: {error}"),
            nature,
        }
    }

    /// Of a record that does not decode.
    pub(crate) fn of_record(what: &str, error: &CodecError) -> Self {
        Self {
            detail: format!("{what}: {error}"),
            nature: if matches!(error, CodecError::Format { .. }) {
                Nature::Newer
            } else {
                Nature::Lost
            },
        }
    }

    /// Whether others may replace what was found. Not what is whole: this release may be too old for it, or the disk full.
    pub(crate) fn is_loss(&self) -> bool {
        self.nature == Nature::Lost
    }

    /// Whether everything is well again once there is room.
    pub(crate) fn wants_room(&self) -> bool {
        self.nature == Nature::NoRoom
    }
}
