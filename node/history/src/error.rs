//! Errors of history files.

use std::io;

use rusqlite::ErrorCode;
use thiserror::Error;

/// A read or write error of one file. The caller adds the path when it logs the error.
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
    /// Returns whether the file is corrupt. Unlike with a full disk, a retry cannot help.
    pub(crate) fn is_corruption(&self) -> bool {
        match self {
            Self::Io(_) => false,
            Self::Sqlite(error) => matches!(
                error.sqlite_error_code(),
                // An error without a code means that a stored value has an unexpected type.
                None | Some(
                    ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::Unknown
                )
            ),
            Self::Format | Self::Checksum => true,
        }
    }
}
