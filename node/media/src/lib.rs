//! Pictures and recordings, on disk or in an S3-compatible store.
//!
//! A file is written under a temporary name, made durable and given its name; only then may an event name it. Until it is known
//! whether one does, a marker says that it is pending, so that what a kill leaves behind is found without reading all files.
//! Names are made here, of time and chance: nothing that a sender says becomes a path.
//!
//! Deliberately absent: the cluster, and which event a file belongs to.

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
    archive::{ArchiveError, Attachments, unpack},
    bucket::Bucket,
    error::MediaError,
    store::{CHUNK_BYTES_MAX, Config, Environment, Media, Pending},
    upload::{Stored, Upload},
};
