//! Errors of the media store.

use std::io;

use thiserror::Error;
use umbel_core::ids::NodeId;

/// Failure to store or read a file. A failed upload leaves no file behind.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MediaError {
    #[error("the file exceeds {0} bytes")]
    TooLarge(u64),
    #[error("there is no space for media on this node: {0}")]
    Full(&'static str),
    /// The sender disconnected or stalled.
    #[error("the request body is incomplete, or paused for too long")]
    Incomplete,
    #[error("the file is stored on node {0}, which does not answer")]
    NodeUnreachable(NodeId),
    /// The file that the event references is missing.
    #[error("the file no longer exists")]
    Gone,
    #[error("node {0} is being removed and stores no new files: send the file to another node")]
    Leaving(NodeId),
    #[error("media directory: {0}")]
    Io(String),
    #[error("the S3 store: {0}")]
    Store(String),
}

impl From<io::Error> for MediaError {
    /// Also unwraps the errors that [`crate::Upload`] returns through `Write`.
    fn from(error: io::Error) -> Self {
        let kind = error.kind();
        error.downcast().unwrap_or_else(|error| {
            if [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&kind) {
                Self::Full("the disk is full")
            } else {
                Self::Io(error.to_string())
            }
        })
    }
}
