//! Storage for pictures and recordings, on disk or in an S3-compatible store.
//!
//! A file is written under a temporary name, synced and renamed. Only then may an event reference
//! it. A marker flags the file as pending until that outcome is known, so crash recovery finds
//! orphans without scanning all files. File names consist of a timestamp and a random nonce: client
//! input never becomes a path.
//!
//! This crate knows nothing about the cluster, or about which event a file belongs to.

mod archive;
mod bucket;
mod error;
mod folder;
pub mod metrics;
mod store;
#[cfg(test)]
mod tests;
mod upload;

pub use self::{
    archive::{ArchiveError, AttachmentWriter, unpack},
    bucket::{Bucket, Client as BucketClient, MultipartUpload},
    error::MediaError,
    store::{CHUNK_BYTES_MAX, Config, Environment, Media, PendingFile},
    upload::{StoredFile, Upload},
};
