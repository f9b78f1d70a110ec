//! Heartbeats that do not come. A heartbeat only moves a number; the alarm that its device set when it came looks at the
//! number, and again when the device could have been silent for long enough.

use crate::{
    bookkeeping::timers::Alarm,
    shard::{Shard, slot::Slot},
};

/// Whether a device that is online by its heartbeats alone was silent for as long as it may be. If not, it is looked at again
/// when it could be.
pub(crate) fn is_over(shard: &Shard, slot: &Slot) -> bool {
    let Some(longest) = slot.silence_max() else {
        return false;
    };
    // Who was not heard by this owner had its time since the alarm was set.
    let Some(heard) = slot.last_seen().max(shard.lapse.long_ended()) else {
        return true;
    };
    let silence = shard.common.clock.tick() - heard;
    if silence >= longest {
        return true;
    }
    shard.alarm(slot.id(), longest.saturating_sub(silence), Alarm::Silence);
    false
}
