//! Metrics of the change log and of shadow contracts.

use metrics::{Counter, counter, describe_counter, describe_gauge};

const WRITTEN: &str = "umbel_changes_written_bytes_total";
pub(super) const SIZE: &str = "umbel_changes_size_bytes";
pub(super) const TRIMMED: &str = "umbel_changes_trimmed_total";
pub(super) const UNDELIVERED: &str = "umbel_changes_undelivered_total";
pub(super) const REJECTED_CURSORS: &str = "umbel_changes_rejected_cursors_total";
pub(crate) const CONTRACT_VIOLATIONS: &str = "umbel_shadow_contract_violations_total";

pub(crate) fn describe() {
    describe_counter!(
        CONTRACT_VIOLATIONS,
        "Shadow updates that violated the contract of their device type, by outcome: rejected or warned"
    );
    describe_counter!(WRITTEN, "Bytes committed to the change log");
    describe_gauge!(
        SIZE,
        "Size of the change log in the shards that this node owns"
    );
    describe_counter!(
        TRIMMED,
        "Records deleted from the change log, by limit: age or size"
    );
    describe_counter!(
        UNDELIVERED,
        "Messages that left the change log before their sink or rule had read them"
    );
    describe_counter!(
        REJECTED_CURSORS,
        "Reads of the change feed with an expired or invalid cursor"
    );
    counter!(UNDELIVERED).increment(0);
}

pub(super) fn written_bytes() -> Counter {
    counter!(WRITTEN)
}
