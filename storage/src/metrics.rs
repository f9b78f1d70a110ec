//! Metric names of this crate. Label values come from a closed set and are never IDs.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};

/// Describes every metric of this crate; called once by the node.
pub fn describe() {
    space::describe();
    log::describe();
    state::describe();
}

/// Metrics of the disk space.
pub mod space {
    use super::{Unit, describe_gauge};

    /// Free space of the file system that holds the data.
    pub const FREE: &str = "umbel_disk_free_bytes";
    /// The reserve: with less free space writes are refused.
    pub const RESERVE: &str = "umbel_disk_reserve_bytes";
    pub const WARNING: &str = "umbel_disk_warning_bytes";
    /// 1 while writes are rejected for lack of disk space.
    pub const FULL: &str = "umbel_disk_full";

    pub(super) fn describe() {
        describe_gauge!(
            FREE,
            Unit::Bytes,
            "Free space on the file system of the data directory"
        );
        describe_gauge!(
            RESERVE,
            Unit::Bytes,
            "Reserved disk space. The node rejects writes when less is free"
        );
        describe_gauge!(
            WARNING,
            Unit::Bytes,
            "Free disk space below which the node warns: `storage.warn_below`"
        );
        describe_gauge!(
            FULL,
            "1 while the disk is full. The node rejects writes and resumes them automatically when space is free"
        );
    }

    pub(crate) fn record(free_bytes: u64, reserve_bytes: u64, is_full: bool) {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a gauge is a float; 2^53 bytes are exact"
        )]
        let as_f64 = |bytes: u64| bytes as f64;
        metrics::gauge!(FREE).set(as_f64(free_bytes));
        metrics::gauge!(RESERVE).set(as_f64(reserve_bytes));
        metrics::gauge!(FULL).set(f64::from(u8::from(is_full)));
    }
}

/// Metrics of the log.
pub mod log {
    use std::time::Duration;

    use super::{Unit, describe_counter, describe_gauge, describe_histogram};

    /// Flushes: one write and one sync for all groups.
    pub const FLUSHES: &str = "umbel_log_flushes_total";
    /// Entries written.
    pub const ENTRIES: &str = "umbel_log_entries_total";
    /// Bytes written, before compression by the file system.
    pub const WRITTEN: &str = "umbel_log_written_bytes_total";
    /// Time of a flush, sync included.
    pub const FLUSH: &str = "umbel_log_flush_seconds";
    /// Size on disk.
    pub const SIZE: &str = "umbel_log_size_bytes";
    /// 1 while syncs are persistently slow.
    pub const DISK_SLOW: &str = "umbel_log_disk_slow";

    pub(super) fn describe() {
        describe_counter!(
            FLUSHES,
            "Raft log flushes, each with one write and one sync"
        );
        describe_counter!(ENTRIES, "Entries written to the Raft log");
        describe_counter!(WRITTEN, Unit::Bytes, "Bytes written to the Raft log");
        describe_histogram!(
            FLUSH,
            Unit::Seconds,
            "Duration of a Raft log flush, including the sync"
        );
        describe_gauge!(SIZE, Unit::Bytes, "Size of the Raft log on disk");
        describe_gauge!(
            DISK_SLOW,
            "1 while Raft log syncs are slow. The node then transfers its shards to other nodes"
        );
        // Export the gauge from the start, so that monitoring sees a 0.
        metrics::gauge!(DISK_SLOW).set(0.0);
    }

    pub(crate) fn record_flush(duration: Duration, entries: u64, bytes: u64) {
        metrics::counter!(FLUSHES).increment(1);
        metrics::counter!(ENTRIES).increment(entries);
        metrics::counter!(WRITTEN).increment(bytes);
        metrics::histogram!(FLUSH).record(duration);
    }

    pub(crate) fn record_disk_slow(is_slow: bool, average: Duration) {
        metrics::gauge!(DISK_SLOW).set(f64::from(u8::from(is_slow)));
        let sync_ms = u64::try_from(average.as_millis()).unwrap_or(u64::MAX);
        if is_slow {
            tracing::error!(
                sync_ms,
                "disk is slow: other nodes should own this node's shards"
            );
        } else {
            tracing::info!(sync_ms, "disk latency is back to normal");
        }
    }

    pub(crate) fn record_size(bytes: u64) {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a gauge is a float; 2^53 bytes are exact"
        )]
        metrics::gauge!(SIZE).set(bytes as f64);
    }
}

/// Metrics of the state.
pub mod state {
    use super::{Unit, describe_counter, describe_gauge};

    /// Rows written by applying.
    pub const WRITES: &str = "umbel_state_writes_total";
    /// Rows read and checked by the scrub.
    pub const SCRUBBED: &str = "umbel_state_scrubbed_rows_total";
    /// Shards found damaged.
    pub const DAMAGED: &str = "umbel_state_damaged_shards";
    /// Size on disk.
    pub const SIZE: &str = "umbel_state_size_bytes";

    pub(super) fn describe() {
        describe_counter!(WRITES, "Row changes applied to the state store");
        describe_counter!(SCRUBBED, "Rows read and verified by the background scrub");
        describe_gauge!(
            DAMAGED,
            "Shards that are unavailable because their state is corrupt"
        );
        describe_gauge!(SIZE, Unit::Bytes, "Size of the state store on disk");
    }

    pub(crate) fn count_applied(rows: usize) {
        metrics::counter!(WRITES).increment(rows as u64);
    }

    pub(crate) fn count_scrubbed(rows: usize) {
        metrics::counter!(SCRUBBED).increment(rows as u64);
    }

    pub(crate) fn record_damaged(shards: usize) {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a gauge is a float; shards are few"
        )]
        metrics::gauge!(DAMAGED).set(shards as f64);
    }

    pub(crate) fn record_size(bytes: u64) {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a gauge is a float; 2^53 bytes are exact"
        )]
        metrics::gauge!(SIZE).set(bytes as f64);
    }
}
