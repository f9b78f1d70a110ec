//! Metric names of the history. Labels are closed sets: `part` (`samples`, `hourly`, `changes`, `events`) and `reason`.

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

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
pub const SPOOL_BYTES: &str = "umbel_history_spool_bytes";
pub const CLICKHOUSE_FAILING: &str = "umbel_history_clickhouse_failing";

/// Reason: records arrived faster than they could be written.
pub const QUEUE_FULL: &str = "queue_full";
/// Reason: the history reached its size limit, or disk space is low.
pub const NO_SPACE: &str = "no_room";
/// Reason: a write failed.
pub const WRITE_FAILED: &str = "write_failed";
/// Reason: ClickHouse is unavailable, and the node is configured to reject reports.
pub const UNAVAILABLE: &str = "unavailable";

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
    describe_gauge!(
        SPOOL_BYTES,
        Unit::Bytes,
        "History on this node's disk that waits for ClickHouse"
    );
    describe_gauge!(
        CLICKHOUSE_FAILING,
        "1 if a ClickHouse replica is unusable, or if inserts fail"
    );

    gauge!(SPOOL_BYTES).set(0.0);
    gauge!(CLICKHOUSE_FAILING).set(0.0);
    for reason in [QUEUE_FULL, NO_SPACE, WRITE_FAILED, UNAVAILABLE] {
        counter!(DROPPED, "reason" => reason).increment(0);
    }
    counter!(EVICTED).increment(0);
    counter!(DAMAGED).increment(0);
}
