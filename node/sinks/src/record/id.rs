//! Record IDs.

use std::fmt;

use umbel_core::changes;

/// Marks the number of a record from the change log.
const LOGGED: u64 = 1 << 63;

/// Identifies a record across redeliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordId {
    /// Random value, chosen at each node start or by a shard's change log.
    pub(crate) run_id: u64,
    /// Increases within a run.
    pub(crate) number: u64,
}

impl RecordId {
    pub(crate) const fn is_logged(self) -> bool {
        self.number & LOGGED != 0
    }

    /// A number that grows in small steps. The number of a logged record is a byte offset.
    pub(crate) const fn sequence(self) -> u64 {
        if self.is_logged() {
            (self.number & !LOGGED) / changes::LoggedMessage::SPACING
        } else {
            self.number
        }
    }
}

impl From<changes::RecordId> for RecordId {
    fn from(id: changes::RecordId) -> Self {
        Self {
            run_id: id.log.0,
            number: id.offset | LOGGED,
        }
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.run_id, self.number & !LOGGED)
    }
}
