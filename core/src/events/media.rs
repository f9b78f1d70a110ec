//! How an event names its pictures and recordings.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ids::NodeId, time::Timestamp};

/// The name of a media file. It says when the file came, and nothing that a device chose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileId {
    /// When it came.
    pub at: Timestamp,
    /// Chance.
    pub nonce: u64,
}

impl FileId {
    /// As a key: the oldest first.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.at.millis()) << 64 | u128::from(self.nonce)).to_be_bytes()
    }

    /// Reads what [`Self::to_bytes`] gives.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (at, nonce) = bytes.split_first_chunk()?;
        Some(Self {
            at: Timestamp::from_millis(u64::from_be_bytes(*at)),
            nonce: u64::from_be_bytes(nonce.try_into().ok()?),
        })
    }

    /// Reads what is displayed.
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

/// Where a media file lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Place {
    /// On the disk of the node that took it.
    Node(NodeId),
    /// In the S3-compatible store.
    Bucket,
}

/// A file with one or many attachments of one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MediaFile {
    /// Its name.
    pub id: FileId,
    /// Where it lies.
    pub place: Place,
}

/// A picture, a recording or a segment of one: some bytes of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// In which file.
    pub file: MediaFile,
    /// Where it begins there.
    pub offset: u64,
    /// Its bytes.
    pub size: u64,
    /// What its sender says that it is.
    pub content_type: String,
}
