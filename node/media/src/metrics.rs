//! Prometheus metrics of the media store.

use metrics::{counter, describe_counter, describe_gauge};

/// Bytes of the files on this node.
pub const BYTES: &str = "umbel_media_bytes";
/// Files that were stored.
pub const STORED: &str = "umbel_media_stored_total";
/// Files rejected for lack of space.
pub const FULL: &str = "umbel_media_full_total";
/// Failed S3 requests.
pub const BUCKET_FAILURES: &str = "umbel_media_s3_failures_total";

/// Registers the metric descriptions.
pub fn describe() {
    describe_gauge!(
        BYTES,
        "Size of the pictures and recordings stored on this node"
    );
    describe_counter!(STORED, "Media files stored");
    describe_counter!(
        FULL,
        "Media files rejected because the quota was reached or the disk was full"
    );
    describe_counter!(BUCKET_FAILURES, "Failed requests to the S3 media store");
    counter!(FULL).increment(0);
    counter!(BUCKET_FAILURES).increment(0);
}
