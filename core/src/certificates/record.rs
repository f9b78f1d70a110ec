//! What is known of a certificate, and how that changes.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{CertificateId, Status, Within};
use crate::{
    ids::{DeviceId, Name},
    time::Timestamp,
};

/// Longest certificate, as PEM.
pub const PEM_BYTES_MAX: usize = 4 << 10;
/// Most policies that are attached to one.
pub const POLICIES_MAX: usize = 10;
/// Longest of the other texts.
const TEXT_BYTES_MAX: usize = 256;

/// The beginning of the hour in which a time lies: so exactly is it noted when a certificate was used.
pub const fn hour(at: Timestamp) -> Timestamp {
    const HOUR: u64 = 3_600_000;
    Timestamp::from_millis(at.millis() - at.millis() % HOUR)
}

/// What is known of one certificate. Its form is part of what is stored and of what nodes say to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Which.
    pub id: CertificateId,
    /// What it is worth.
    pub status: Status,
    /// The certificate of the authority that signed it, if that is known.
    pub issuer: Option<CertificateId>,
    /// Its serial number in hex; empty if nobody has shown it.
    pub serial: String,
    /// The common name of its subject; empty if nobody has shown it.
    pub common_name: String,
    /// Not good before this.
    pub not_before: Timestamp,
    /// Not good after this.
    pub not_after: Timestamp,
    /// The device that it speaks for.
    pub device: Option<DeviceId>,
    /// Policies that are attached to it.
    pub policies: Vec<Name>,
    /// Through which door it came: `ca`, `api`, `claim` …
    pub origin: String,
    /// Since when it is known.
    pub made_at: Timestamp,
    /// When anything of this was said last.
    pub changed_at: Timestamp,
    /// The hour in which its device came with it last: connected, or asked something.
    pub last_used: Option<Timestamp>,
    /// Rises with each change.
    pub revision: u64,
    /// Itself, as PEM; empty if nobody has shown it.
    pub pem: String,
    /// What was told already of its end.
    pub warned: Option<Within>,
    /// The one that it takes the place of: that is over once its device came with this one.
    pub replaces: Option<CertificateId>,
}

/// What has to be there for a change to be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// Whatever it is.
    Anything,
    /// Nothing: the certificate is new.
    Nothing,
    /// This revision.
    Revision(u64),
}

/// Why what is known of a certificate did not change. The order is part of the format between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Conflict {
    /// It is not what was expected.
    #[error("{}", match .revision {
        Some(revision) => format!("the certificate is already registered, with revision {revision}"),
        None => "the certificate is not registered".to_owned(),
    })]
    Revision {
        /// The one it has, if it is known.
        revision: Option<u64>,
    },
    /// There is no way between the two.
    #[error("a certificate that is {from} cannot become {to}")]
    Status {
        /// What it is.
        from: Status,
        /// What it was to be.
        to: Status,
    },
    /// More than there may be.
    #[error("the certificate is too large: {0}")]
    TooLarge(std::borrow::Cow<'static, str>),
    /// It lets its device in: one has to say first that it is not to.
    #[error("the certificate is active: make it inactive or revoke it before you delete it")]
    Active,
}

/// What a change comes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kept {
    /// It is so already.
    As(Box<Certificate>),
    /// This is to be stored.
    New(Box<Certificate>),
}

/// Decides what is to be known of a certificate. The same again is no change, so whoever does not know whether it was made may
/// ask again.
pub fn keep(
    current: Option<&Certificate>,
    wanted: Certificate,
    expect: Expect,
    now: Timestamp,
) -> Result<Kept, Conflict> {
    wanted.check()?;
    let wanted = Certificate {
        revision: current.map_or(1, |current| current.revision + 1),
        made_at: current.map_or(now, |current| current.made_at),
        last_used: current.map_or(wanted.last_used, |current| current.last_used),
        warned: current.and_then(|current| current.warned),
        changed_at: now,
        ..wanted
    };
    if let Some(current) = current {
        let same = Certificate {
            revision: current.revision,
            changed_at: current.changed_at,
            ..wanted.clone()
        };
        if same == *current {
            return Ok(Kept::As(Box::new(same)));
        }
    }
    let revision = current.map(|current| current.revision);
    let is_expected = match expect {
        Expect::Anything => true,
        Expect::Nothing => revision.is_none(),
        Expect::Revision(expected) => revision == Some(expected),
    };
    if !is_expected {
        return Err(Conflict::Revision { revision });
    }
    if let Some(from) = current.map(|current| current.status)
        && !from.may_become(wanted.status)
    {
        let to = wanted.status;
        return Err(Conflict::Status { from, to });
    }
    Ok(Kept::New(Box::new(wanted)))
}

/// The last second that the revocation list can hold.
pub const UNKNOWN_END: Timestamp = Timestamp::from_millis(u32::MAX as u64 * 1000);

impl Certificate {
    /// What is to be known once its device came with it; nothing new if it came in the same hour before. That is no change
    /// that anybody has to be told.
    pub fn used(&self, at: Timestamp) -> Option<Self> {
        let hour = Some(hour(at));
        (self.last_used < hour).then(|| Self {
            last_used: hour,
            ..self.clone()
        })
    }

    /// One of which only the name is known.
    pub fn unseen(id: CertificateId, status: Status) -> Self {
        Self {
            id,
            status,
            issuer: None,
            serial: String::new(),
            common_name: String::new(),
            not_before: Timestamp::default(),
            // Whoever does not know its end must not let it in too early.
            not_after: UNKNOWN_END,
            device: None,
            policies: Vec::new(),
            origin: String::new(),
            made_at: Timestamp::default(),
            changed_at: Timestamp::default(),
            last_used: None,
            revision: 0,
            pem: String::new(),
            warned: None,
            replaces: None,
        }
    }

    /// Whether anybody has seen when it ends.
    pub fn has_known_end(&self) -> bool {
        self.not_after < UNKNOWN_END
    }

    fn check(&self) -> Result<(), Conflict> {
        let too_large = |what: &'static str| Err(Conflict::TooLarge(what.into()));
        if self.pem.len() > PEM_BYTES_MAX {
            return too_large("its PEM text can have at most 4 KiB");
        }
        if self.policies.len() > POLICIES_MAX {
            return too_large("at most 10 policies can be attached to it");
        }
        let texts = [&self.serial, &self.common_name, &self.origin];
        if texts.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            return too_large("its names can have at most 256 bytes");
        }
        Ok(())
    }
}
