//! Metric names of the history. Labels are closed sets: `part` (`samples`, `hourly`, `changes`, `events`) and `reason`.

use metrics::{Unit, counter, describe_counter, describe_gauge};

/// Reports and events that were written, by `part`.
pub const WRITTEN: &str = "umbel_history_written_total";
/// Dropped reports and events, by `reason`.
pub const DROPPED: &str = "umbel_history_dropped_total";
/// Bytes on disk, by `part`.
pub const BYTES: &str = "umbel_history_bytes";
/// Files deleted before the end of their retention to free space.
pub const EVICTED: &str = "umbel_history_evicted_files_total";
/// Files found to be corrupt.
pub const DAMAGED: &str = "umbel_history_damaged_files_total";

/// Reason: records arrived faster than they could be written.
pub(crate) const QUEUE_FULL: &str = "queue_full";
/// Reason: the history reached its size limit, or disk space is low.
pub(crate) const NO_ROOM: &str = "no_room";
/// Reason: a write failed.
pub(crate) const WRITE_FAILED: &str = "write_failed";

/// Registers the metric descriptions. Call once.
pub fn describe() {
    describe_counter!(WRITTEN, "Reports and events written to the history");
    describe_counter!(
        DROPPED,
        "Reports and events dropped instead of being written to the history, by reason"
    );
    describe_gauge!(BYTES, Unit::Bytes, "Size of the history on disk");
    describe_counter!(
        EVICTED,
        "History files deleted before the end of their retention to free space"
    );
    describe_counter!(DAMAGED, "History files found to be corrupt");
    for reason in [QUEUE_FULL, NO_ROOM, WRITE_FAILED] {
        counter!(DROPPED, "reason" => reason).increment(0);
    }
    counter!(EVICTED).increment(0);
    counter!(DAMAGED).increment(0);
}
