//! Heartbeat timeout of a device, committed and published once.

use umbel_core::device::{Heartbeat, Input};

use super::{CommandResult, cache::DeviceCache, decide::CommandContext};
use crate::{heartbeats::timeout, search::query};

impl CommandContext<'_> {
    /// Marks the device offline unless a heartbeat arrived meanwhile.
    pub(super) async fn handle_heartbeat_timeout(&self, hot: &mut DeviceCache) -> CommandResult {
        // Read before the check, so that a later heartbeat is detected below.
        let heard = self.slot.last_seen();
        if !timeout::has_timed_out(self.shard, self.slot) {
            return Ok(None);
        }
        let clock = self.shard.common.clock.as_ref();
        let seen = query::seen_at(Some(self.slot.as_ref()), clock);
        self.apply(Input::HeartbeatLate { seen }, None, hot).await?;
        if self.slot.last_seen() != heard {
            // A heartbeat was acknowledged during the commit, so the device is online.
            let again = Input::Heartbeat(Heartbeat::default());
            self.apply(again, None, hot).await?;
        }
        Ok(None)
    }
}
