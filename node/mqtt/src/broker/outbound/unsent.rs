//! Selects the rows whose [unsent flag](crate::broker::delivery::Share::is_unsent) blocks a push.

use super::Outbound;
use crate::broker::delivery::{Delivery, cost};

/// Size at which one write takes no further row.
const WRITE_BYTES: usize = 256 * 1024;

impl Outbound {
    /// Returns the next message if it has the flag.
    pub(crate) fn unsent_head(&self) -> Option<&Delivery> {
        self.waiting.front().filter(|head| head.is_unsent())
    }

    /// Returns the committed rows with the flag that fit into `window`, unless a write is in flight.
    pub(crate) fn unsent_rows(&self, window: usize) -> Vec<Delivery> {
        let mut rows = Vec::new();
        if self.is_clearing_unsent {
            return rows;
        }

        let mut bytes = 0;
        let free_slots = window.saturating_sub(self.inflight.len());
        for row in self.waiting.iter().take(free_slots) {
            if bytes < WRITE_BYTES && row.is_unsent() && self.is_settled_below(row.sequence + 1) {
                bytes += cost(&row.message);
                rows.push(row.clone());
            }
        }
        rows
    }

    pub(crate) const fn begin_clearing_unsent(&mut self) {
        self.is_clearing_unsent = true;
    }

    /// Ends the write. `cleared_sequences` has the sequence numbers that it committed, ascending.
    pub(crate) fn end_clearing_unsent(&mut self, cleared_sequences: &[u64]) {
        self.is_clearing_unsent = false;
        let rows = self
            .waiting
            .iter_mut()
            .filter(|row| cleared_sequences.binary_search(&row.sequence).is_ok());
        for row in rows.take(cleared_sequences.len()) {
            row.set_unsent(false);
        }
    }
}
