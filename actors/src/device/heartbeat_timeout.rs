//! A device that was there by its heartbeats fell silent: that is committed, and told, once.

use umbel_core::device::{Heartbeat, Input};

use super::{Answer, cache::Hot, decide::Turn};
use crate::{heartbeats::timeout, search::query};

impl Turn<'_> {
    /// Writes down that the device is gone, unless it was heard meanwhile.
    pub(super) async fn fall_silent(&self, hot: &mut Hot) -> Answer {
        // Before the look: what comes after it is seen below.
        let heard = self.slot.last_seen();
        if !timeout::is_over(self.shard, self.slot) {
            return Ok(None);
        }
        let clock = self.shard.common.clock.as_ref();
        let seen = query::seen_at(Some(self.slot.as_ref()), clock);
        self.apply(Input::HeartbeatLate { seen }, None, hot).await?;
        if self.slot.last_seen() != heard {
            // Its heartbeat came while that was written, and was answered: it is there.
            let again = Input::Heartbeat(Heartbeat::default());
            self.apply(again, None, hot).await?;
        }
        Ok(None)
    }
}
