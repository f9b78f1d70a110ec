//! Errors, classified by cause.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error type of this crate. Messages are meant for people and contain no secrets.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument, or a file that it refers to, is invalid.
    #[error("{what}: {reason}")]
    #[non_exhaustive]
    Invalid {
        /// The argument or file.
        what: String,
        /// Why it is invalid.
        reason: String,
    },
    /// A file system operation or another system call failed.
    #[error("{}: {error}", path.display())]
    #[non_exhaustive]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The disk is full. Nothing was changed.
    #[error("{}: the disk is full", path.display())]
    #[non_exhaustive]
    DiskFull {
        /// The file that could not be written.
        path: PathBuf,
    },
    /// The item does not fit within the queue's [`Limits`](crate::Limits). Nothing was queued.
    #[error("the queue has no room within its limits")]
    #[non_exhaustive]
    QueueFull {},
    /// The queue cannot be used or repaired at the moment.
    #[error("{}: {reason}", path.display())]
    #[non_exhaustive]
    Database {
        /// The queue file.
        path: PathBuf,
        /// SQLite's error message.
        reason: String,
    },
    /// The device directory is not provisioned.
    #[error("{} is not provisioned: {reason}", dir.display())]
    #[non_exhaustive]
    NotProvisioned {
        /// The device directory.
        dir: PathBuf,
        /// The missing part.
        reason: String,
    },
    /// Another client or a provisioning run is using the directory.
    #[error("{} is in use by another client; stop that first", dir.display())]
    #[non_exhaustive]
    InUse {
        /// The device directory.
        dir: PathBuf,
    },
    /// The [`Secret`](crate::Secret) is missing, cannot be read, or does not decrypt the key.
    #[error("passphrase: {reason}")]
    #[non_exhaustive]
    Passphrase {
        /// The specific cause.
        reason: String,
    },
    /// The connection failed or was lost.
    #[error("{server} cannot be reached: {reason}")]
    #[non_exhaustive]
    Unreachable {
        /// The server's address.
        server: String,
        /// The cause.
        reason: String,
    },
    /// The device does not trust the server's certificate.
    #[error("{server} is not trusted: {reason}")]
    #[non_exhaustive]
    Untrusted {
        /// The server's address.
        server: String,
        /// Why the certificate failed verification.
        reason: String,
    },
    /// The server rejected the device's connection.
    #[error("{server} refuses this device: {reason}")]
    #[non_exhaustive]
    Denied {
        /// The server's address.
        server: String,
        /// The server's reason.
        reason: String,
    },
    /// The server rejected a request.
    #[error("the server answers {status}: {reason}")]
    #[non_exhaustive]
    Refused {
        /// The HTTP status, or its equivalent for an MQTT response.
        status: u16,
        /// The server's error message.
        reason: String,
        /// The retry delay that the server requested.
        retry_after: Option<Duration>,
    },
    /// The server's response violates the protocol.
    #[error("the server's answer cannot be used: {reason}")]
    #[non_exhaustive]
    Protocol {
        /// The protocol violation.
        reason: String,
    },
    /// The call requires a connection, and the client is not connected.
    #[error("not connected: {reason}")]
    #[non_exhaustive]
    NotConnected {
        /// Why the client is not connected.
        reason: String,
    },
    /// The call timed out. The operation may still take effect.
    #[error("timed out waiting for {what}")]
    #[non_exhaustive]
    Timeout {
        /// The operation that timed out.
        what: String,
    },
}

impl Error {
    /// Whether a retry of the same call can succeed without any intervention.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused { status, .. } => matches!(status, 408 | 425 | 429 | 500..),
            Self::DiskFull { .. }
            | Self::QueueFull { .. }
            | Self::Database { .. }
            | Self::InUse { .. }
            | Self::Unreachable { .. }
            | Self::Protocol { .. }
            | Self::NotConnected { .. }
            | Self::Timeout { .. } => true,
            Self::Invalid { .. }
            | Self::File { .. }
            | Self::NotProvisioned { .. }
            | Self::Passphrase { .. }
            | Self::Untrusted { .. }
            | Self::Denied { .. } => false,
        }
    }

    pub(crate) fn invalid(subject: impl Display, reason: impl Display) -> Self {
        Self::Invalid {
            what: subject.to_string(),
            reason: reason.to_string(),
        }
    }

    pub(crate) fn file(path: &Path, error: io::Error) -> Self {
        let path = path.to_owned();
        if matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        ) {
            return Self::DiskFull { path };
        }
        Self::File { path, error }
    }

    pub(crate) fn protocol(reason: impl Display) -> Self {
        let reason = reason.to_string();
        Self::Protocol { reason }
    }

    pub(crate) fn passphrase(reason: impl Display) -> Self {
        let reason = reason.to_string();
        Self::Passphrase { reason }
    }

    pub(crate) fn refused(status: u16, reason: &str) -> Self {
        Self::Refused {
            status,
            reason: sanitize_line(reason),
            retry_after: None,
        }
    }

    pub(crate) fn timeout(operation: impl Display) -> Self {
        let operation = operation.to_string();
        Self::Timeout { what: operation }
    }

    /// Returns the status if the server rejected the request.
    pub(crate) fn status(&self) -> Option<u16> {
        let Self::Refused { status, .. } = self else {
            return None;
        };
        Some(*status)
    }

    /// Returns the retry delay that the server requested.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let Self::Refused { retry_after, .. } = self else {
            return None;
        };
        *retry_after
    }
}

/// Reduces untrusted text to one short line that is safe in a log and on a terminal.
pub(crate) fn sanitize_line(text: &str) -> String {
    const CHARACTERS_MAX: usize = 400;
    let characters = text.trim().chars().take(CHARACTERS_MAX);
    let printable_chars = characters.map(|c| if c.is_control() { ' ' } else { c });
    printable_chars.collect()
}
