//! Pictures and recordings, on disk or in an S3-compatible store.
