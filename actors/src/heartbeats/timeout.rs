//! Heartbeat timeouts. A heartbeat only updates the last-seen time. A timer, set when the device
//! came online, checks that time and re-arms itself for the earliest possible timeout.

use crate::{
    bookkeeping::timers::Alarm,
    shard::{Shard, slot::Slot},
};

/// Returns whether a heartbeat-only device has timed out. If not, re-arms its timer.
pub(crate) fn has_timed_out(shard: &Shard, slot: &Slot) -> bool {
    let Some(timeout) = slot.heartbeat_timeout() else {
        return false;
    };
    // If this owner saw no heartbeat, the timer has covered the rest of the timeout.
    let Some(last_seen) = slot.last_seen().max(shard.lease_lapse.long_ended()) else {
        return true;
    };

    let idle_time = shard.common.clock.tick() - last_seen;
    if idle_time >= timeout {
        return true;
    }
    shard.set_alarm(slot.id(), timeout.saturating_sub(idle_time), Alarm::Silence);
    false
}
