//! Metric names of the history. Labels are closed sets: `part` (`samples`, `hourly`, `changes`, `events`) and `reason`.

use metrics::{Unit, counter, describe_counter, describe_gauge};

/// Reports and events that were written, by `part`.
pub const WRITTEN: &str = "umbel_history_written_total";
/// Reports and events that were not kept, by `reason`.
pub const DROPPED: &str = "umbel_history_dropped_total";
/// Bytes on disk, by `part`.
pub const BYTES: &str = "umbel_history_bytes";
/// Files that were deleted before their time to make room.
pub const EVICTED: &str = "umbel_history_evicted_files_total";
/// Files in which damage was found.
pub const DAMAGED: &str = "umbel_history_damaged_files_total";

/// Reason: more came than the disk took in time.
pub(crate) const QUEUE_FULL: &str = "queue_full";
/// Reason: the history has its greatest size, or the disk has no room for it.
pub(crate) const NO_ROOM: &str = "no_room";
/// Reason: the system refused a write.
pub(crate) const WRITE_FAILED: &str = "write_failed";

/// Tells the recorder what the names mean. Call once.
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
