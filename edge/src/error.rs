//! What can go wrong, by cause.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The result of a call of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed. The text is for people, and holds no secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument, or a file that one names, cannot be used.
    #[error("{what}: {reason}")]
    #[non_exhaustive]
    Invalid {
        /// Which.
        what: String,
        /// Why not.
        reason: String,
    },
    /// The system refused something.
    #[error("{}: {error}", path.display())]
    #[non_exhaustive]
    File {
        /// The file or folder.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// There is no room on the disk. Nothing was changed.
    #[error("{}: the disk is full", path.display())]
    #[non_exhaustive]
    DiskFull {
        /// What was to be written.
        path: PathBuf,
    },
    /// The [`Limits`](crate::Limits) of the queue leave no room. Nothing was queued.
    #[error("the queue has no room within its limits")]
    #[non_exhaustive]
    QueueFull {},
    /// The queue can neither be used nor repaired at the moment.
    #[error("{}: {reason}", path.display())]
    #[non_exhaustive]
    Database {
        /// Its file.
        path: PathBuf,
        /// What SQLite said.
        reason: String,
    },
    /// The folder is not that of a device yet.
    #[error("{} is not provisioned: {reason}", dir.display())]
    #[non_exhaustive]
    NotProvisioned {
        /// The folder.
        dir: PathBuf,
        /// What is missing.
        reason: String,
    },
    /// Another client, or a provisioning, works in the folder.
    #[error("{} is in use by another client; stop that first", dir.display())]
    #[non_exhaustive]
    InUse {
        /// The folder.
        dir: PathBuf,
    },
    /// The [`Secret`](crate::Secret) is missing, cannot be had, or does not open the key.
    #[error("passphrase: {reason}")]
    #[non_exhaustive]
    Passphrase {
        /// Which of these.
        reason: String,
    },
    /// No connection came about, or it broke.
    #[error("{server} cannot be reached: {reason}")]
    #[non_exhaustive]
    Unreachable {
        /// Its address.
        server: String,
        /// What happened.
        reason: String,
    },
    /// The device does not believe the server.
    #[error("{server} is not trusted: {reason}")]
    #[non_exhaustive]
    Untrusted {
        /// Its address.
        server: String,
        /// What is wrong with its certificate.
        reason: String,
    },
    /// The server does not let the device connect.
    #[error("{server} does not let this device in: {reason}")]
    #[non_exhaustive]
    Denied {
        /// Its address.
        server: String,
        /// What it said.
        reason: String,
    },
    /// The server said no to a request.
    #[error("the server answers {status}: {reason}")]
    #[non_exhaustive]
    Refused {
        /// The HTTP status, or the one that means the same as the answer over MQTT.
        status: u16,
        /// Its words.
        reason: String,
        /// When it wants to be asked again.
        retry_after: Option<Duration>,
    },
    /// The server's answer is not what the protocol says.
    #[error("the server's answer cannot be used: {reason}")]
    #[non_exhaustive]
    Protocol {
        /// What is wrong with it.
        reason: String,
    },
    /// The call needs a connection, and there is none.
    #[error("not connected: {reason}")]
    #[non_exhaustive]
    NotConnected {
        /// Why not.
        reason: String,
    },
    /// Time ran out. What was asked for may still happen.
    #[error("timed out waiting for {what}")]
    #[non_exhaustive]
    Timeout {
        /// What did not come.
        what: String,
    },
}

impl Error {
    /// Whether the same call may succeed later without anybody changing anything.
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

    pub(crate) fn invalid(what: impl Display, reason: impl Display) -> Self {
        Self::Invalid {
            what: what.to_string(),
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
            reason: line(reason),
            retry_after: None,
        }
    }

    pub(crate) fn timeout(what: impl Display) -> Self {
        let what = what.to_string();
        Self::Timeout { what }
    }

    /// The status, if the server refused.
    pub(crate) fn status(&self) -> Option<u16> {
        let Self::Refused { status, .. } = self else {
            return None;
        };
        Some(*status)
    }

    /// The rest that the server asked for.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let Self::Refused { retry_after, .. } = self else {
            return None;
        };
        *retry_after
    }
}

/// Somebody else's text as one short line, which is safe in a log and on a terminal.
pub(crate) fn line(text: &str) -> String {
    const CHARACTERS_MAX: usize = 400;
    let characters = text.trim().chars().take(CHARACTERS_MAX);
    let plain = characters.map(|c| if c.is_control() { ' ' } else { c });
    plain.collect()
}
