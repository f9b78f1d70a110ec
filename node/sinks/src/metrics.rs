//! What sinks count, on each node. Every series has the label `sink`, of which there are few.

use metrics::{describe_counter, describe_gauge};

/// Records that the server took.
pub const DELIVERED: &str = "umbel_sink_delivered_total";
/// Messages that came in over a bridge.
pub const RECEIVED: &str = "umbel_sink_received_total";
/// Tries that failed.
pub const RETRIES: &str = "umbel_sink_retries_total";
/// Records that were lost, by `reason`.
pub const DROPPED: &str = "umbel_sink_dropped_total";
/// Records that were left out by rule.
pub const SKIPPED: &str = "umbel_sink_skipped_total";
/// Whether the last try failed.
pub const FAILING: &str = "umbel_sink_failing";
/// Whether people told it to wait.
pub const PAUSED: &str = "umbel_sink_paused";
/// How long the oldest record has waited.
pub const LAG: &str = "umbel_sink_lag_seconds";
/// Records in the spool.
pub const WAITING: &str = "umbel_sink_spool_records";
/// Their bytes.
pub const WAITING_BYTES: &str = "umbel_sink_spool_bytes";
/// What the spool may hold.
pub const SPOOL_MAX: &str = "umbel_sink_spool_limit_bytes";
/// Records that the server refused, and that are kept.
pub const DEAD_LETTERS: &str = "umbel_sink_dead_letters";
/// When something went wrong last.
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
