//! References from events to media files.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ids::NodeId, time::Timestamp};

/// The ID of a media file. It contains nothing that a device controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileId {
    /// The upload time.
    pub at: Timestamp,
    /// A random value.
    pub nonce: u64,
}

impl FileId {
    /// Returns a storage key that sorts oldest first.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.at.millis()) << 64 | u128::from(self.nonce)).to_be_bytes()
    }

    /// Decodes the output of [`Self::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (at, nonce) = bytes.split_first_chunk()?;
        Some(Self {
            at: Timestamp::from_millis(u64::from_be_bytes(*at)),
            nonce: u64::from_be_bytes(nonce.try_into().ok()?),
        })
    }

    /// Parses the `Display` form.
    pub fn parse(text: &str) -> Option<Self> {
        let number = u128::from_str_radix(text, 16).ok()?;
        Self::from_bytes(&number.to_be_bytes()).filter(|_| text.len() == 32)
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.at.millis(), self.nonce)
    }
}

/// The storage location of a media file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MediaLocation {
    /// On the disk of the node that received it.
    Node(NodeId),
    /// In the S3-compatible store.
    Bucket,
}

/// A file with one or many attachments of one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MediaFile {
    pub id: FileId,
    #[serde(rename = "place")]
    pub location: MediaLocation,
}

/// A picture, recording or segment, stored as a byte range of a media file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub file: MediaFile,
    pub offset: u64,
    /// In bytes.
    pub size: u64,
    /// As declared by the sender.
    pub content_type: String,
}
