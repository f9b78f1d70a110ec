//! What is counted of media.

use metrics::{counter, describe_counter, describe_gauge};

/// Bytes of the files on this node.
pub const BYTES: &str = "umbel_media_bytes";
/// Files that were stored.
pub const STORED: &str = "umbel_media_stored_total";
/// Files for which there was no room.
pub const FULL: &str = "umbel_media_full_total";
/// Requests that the S3 store failed.
pub const BUCKET_FAILURES: &str = "umbel_media_s3_failures_total";

/// Says what they mean.
pub fn describe() {
    describe_gauge!(BYTES, "Bytes of pictures and recordings on this node");
    describe_counter!(STORED, "Media files that were stored");
    describe_counter!(FULL, "Media files refused for the quota or a full disk");
    describe_counter!(
        BUCKET_FAILURES,
        "Requests that the S3 store of media failed"
    );
    counter!(FULL).increment(0);
    counter!(BUCKET_FAILURES).increment(0);
}
