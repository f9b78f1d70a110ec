//! What can go wrong beside a device, and what to do about it.

use std::{io, path::PathBuf};

use thiserror::Error;
use umbel_pki::PkiError;

/// Why a device has no certificate yet. Each text ends with what helps.
#[derive(Debug, Error)]
pub(super) enum Trouble {
    /// The arguments cannot be meant.
    #[error("{0}")]
    Usage(String),
    /// A file of the device, or one that was named.
    #[error(transparent)]
    File(#[from] PkiError),
    /// The same, of the system.
    #[error("{path}: {source}")]
    System {
        /// Which file or folder.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Nobody has registered here.
    #[error(
        "there is no device in {0}: specify its folder with --dir, or create one with `umbel device register`"
    )]
    Nobody(PathBuf),
    /// A part of the folder is missing.
    #[error("{0}: copy the whole folder as its owner, or run `umbel device register` again")]
    Incomplete(String),
    /// Two commands would make two identities.
    #[error("another command is using {0}: wait for it")]
    InUse(PathBuf),
    /// The name of the server leads nowhere.
    #[error(
        "cannot resolve {host} ({why}): is the name right, and is this machine on the network?"
    )]
    Nameless {
        /// The name.
        host: String,
        /// What the system said.
        why: String,
    },
    /// Nobody listens there, or nobody lets us through.
    #[error(
        "cannot connect to {server} ({why}): is the port that of [api], and does a firewall let this machine through?"
    )]
    Unreached {
        /// Where.
        server: String,
        /// What happened.
        why: String,
    },
    /// The server may be anybody.
    #[error("the certificate of {0} is not signed by a trusted CA: specify the CA with --ca FILE")]
    Untrusted(String),
    /// The server is somebody else.
    #[error("the certificate of {0} is for other names: use a host name that it contains")]
    OtherName(String),
    /// One of two clocks is wrong, or the server's certificate has ended.
    #[error(
        "the certificate of {server} is not valid at {now}, the time on this machine: set the \
         clock, or have the server's certificate renewed"
    )]
    Time {
        /// Who showed it.
        server: String,
        /// Now, as this machine sees it.
        now: String,
    },
    /// The certificate that was shown opens nothing.
    #[error(
        "{server} refuses the certificate of the client ({why}): it has expired, or its CA is not \
         trusted; `umbel ca import FOLDER --bootstrap` adds a manufacturer's CA"
    )]
    Shut {
        /// Who refuses it.
        server: String,
        /// The alert of TLS.
        why: String,
    },
    /// Nobody knows whether the server did it.
    #[error(
        "{server}: {why}: run the same command again, the device stays the same; if that does not help, is the port that of [api]?"
    )]
    Silent {
        /// Who was asked.
        server: String,
        /// What happened.
        why: String,
    },
    /// The server said no.
    #[error("{detail} ({status})")]
    Refused {
        /// HTTP status.
        status: u16,
        /// The server's words, which say what to do.
        detail: String,
    },
    /// The certificate of the device has ended.
    #[error(
        "the certificate of {device} expired at {end}: have its attribute `enrolment` set to `allowed`, then register it again"
    )]
    Ended {
        /// Whose it is.
        device: String,
        /// When.
        end: String,
    },
    /// Standard output is gone.
    #[error("{0}")]
    Output(String),
}

impl Trouble {
    /// As of `umbel ctl`: 1 may be better later, 2 it was asked wrongly, 3 the device is not in the state for it.
    pub(super) const fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Untrusted(_) | Self::OtherName(_) | Self::Shut { .. } => 2,
            Self::Ended { .. } | Self::Nobody(_) | Self::Incomplete(_) => 3,
            Self::Refused { status, .. } => match status {
                404 | 409 | 412 => 3,
                400 | 401 | 403 | 413 | 415 => 2,
                _ => 1,
            },
            Self::File(_)
            | Self::System { .. }
            | Self::InUse(_)
            | Self::Nameless { .. }
            | Self::Unreached { .. }
            | Self::Time { .. }
            | Self::Silent { .. }
            | Self::Output(_) => 1,
        }
    }
}
