//! Why a file was not stored, or cannot be read.

use std::io;

use thiserror::Error;
use umbel_core::ids::NodeId;

/// What went wrong. Of a file that was being stored nothing is left.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MediaError {
    /// It has more bytes than this.
    #[error("the file exceeds {0} bytes")]
    TooLarge(u64),
    /// There is no room, for this reason.
    #[error("there is no space for media on this node: {0}")]
    Full(&'static str),
    /// Its sender went away, or fell silent.
    #[error("the request body is incomplete, or paused for too long")]
    Incomplete,
    /// It lies on this node, which does not answer.
    #[error("the file is stored on node {0}, which does not answer")]
    Away(NodeId),
    /// It is not where its event says.
    #[error("the file no longer exists")]
    Gone,
    /// The disk failed.
    #[error("media directory: {0}")]
    Io(String),
    /// The S3-compatible store did.
    #[error("the S3 store: {0}")]
    Store(String),
}

impl From<io::Error> for MediaError {
    /// Also gives back what an [`crate::Upload`] said as a writer.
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
