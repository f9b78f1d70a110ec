//! Heartbeat timeout of a device, committed and published once.

use umbel_core::device::{Heartbeat, Input};

use super::{CommandResult, cache::DeviceCache, decide::CommandContext};
use crate::{heartbeats::timeout, search::query};

impl CommandContext<'_> {
    /// Marks the device offline unless a heartbeat arrived meanwhile.
    pub(super) async fn handle_heartbeat_timeout(&self, cache: &mut DeviceCache) -> CommandResult {
        // Read before the check, so that a later heartbeat is detected below.
        let last_seen = self.slot.last_seen();
        if !timeout::has_timed_out(self.shard, self.slot) {
            return Ok(None);
        }

        let clock = self.shard.common.clock.as_ref();
        let seen_at = query::seen_at(Some(self.slot.as_ref()), clock);
        self.apply(Input::HeartbeatLate { seen: seen_at }, None, cache)
            .await?;

        if self.slot.last_seen() != last_seen {
            // A heartbeat was acknowledged during the commit, so the device is online.
            let heartbeat = Input::Heartbeat(Heartbeat::default());
            self.apply(heartbeat, None, cache).await?;
        }
        Ok(None)
    }
}
