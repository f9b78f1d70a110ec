//! Per-node Prometheus metrics of sinks. Every series has the low-cardinality label `sink`.

use metrics::{describe_counter, describe_gauge};

/// Records that the destination accepted.
pub const DELIVERED: &str = "umbel_sink_delivered_total";
/// Messages that came in over a bridge.
pub const RECEIVED: &str = "umbel_sink_received_total";
/// Failed attempts.
pub const RETRIES: &str = "umbel_sink_retries_total";
/// Records that were lost, by `reason`.
pub const DROPPED: &str = "umbel_sink_dropped_total";
/// Records that were intentionally not sent.
pub const SKIPPED: &str = "umbel_sink_skipped_total";
/// 1 if the last attempt failed.
pub const FAILING: &str = "umbel_sink_failing";
/// 1 while the sink is paused.
pub const PAUSED: &str = "umbel_sink_paused";
/// Age of the oldest spooled record.
pub const LAG: &str = "umbel_sink_lag_seconds";
/// Records in the spool.
pub const WAITING: &str = "umbel_sink_spool_records";
/// Size of the spooled records.
pub const WAITING_BYTES: &str = "umbel_sink_spool_bytes";
/// Size limit of the spool.
pub const SPOOL_MAX: &str = "umbel_sink_spool_limit_bytes";
/// Stored records that the destination rejected.
pub const DEAD_LETTERS: &str = "umbel_sink_dead_letters";
/// Time of the last error.
pub const LAST_ERROR: &str = "umbel_sink_last_error_timestamp_seconds";

/// Registers every name with its description.
pub fn describe() {
    describe_counter!(DELIVERED, "Records accepted by a sink's destination");
    describe_counter!(RECEIVED, "Messages received over a bridge");
    describe_counter!(RETRIES, "Failed connection or delivery attempts of a sink");
    describe_counter!(DROPPED, "Records dropped by a sink, by reason");
    describe_counter!(
        SKIPPED,
        "Records skipped by a sink because they expired, would loop, or have no content in the sink's format"
    );
    describe_gauge!(FAILING, "1 if the sink's last attempt failed");
    describe_gauge!(PAUSED, "1 while a sink is paused");
    describe_gauge!(LAG, "Age of the oldest record in a sink's spool");
    describe_gauge!(WAITING, "Records waiting in a sink's spool");
    describe_gauge!(
        WAITING_BYTES,
        "Size of the records waiting in a sink's spool"
    );
    describe_gauge!(SPOOL_MAX, "Maximum size of a sink's spool");
    describe_gauge!(
        DEAD_LETTERS,
        "Stored dead letters: records that a sink's destination rejected"
    );
    describe_gauge!(LAST_ERROR, "Time of a sink's last error");
}
