//! Why a file could not be read or written.

use std::io;

use rusqlite::ErrorCode;
use thiserror::Error;

/// Trouble with one file. Whoever logs it says which.
#[derive(Debug, Error)]
pub(crate) enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error("not a history file, or a format that this release does not support")]
    Format,
    #[error("a row does not match its checksum")]
    Checksum,
}

impl FileError {
    /// Whether trying again is of no use, as it is with a disk that is full.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Io(_) => false,
            Self::Sqlite(error) => matches!(
                error.sqlite_error_code(),
                // Without a code it is a value of another type than ours.
                None | Some(
                    ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::Unknown
                )
            ),
            Self::Format | Self::Checksum => true,
        }
    }
}
