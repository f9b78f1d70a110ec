//! What a certificate is worth.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The states of AWS IoT that a certificate can be in here: it does not travel between accounts. The order is part of the format
/// on disk and between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Status {
    /// Issued or seen, and nobody has said yet that it is good.
    PendingActivation,
    /// Lets its device in.
    Active,
    /// Does not, until somebody says otherwise.
    Inactive,
    /// Never will again.
    Revoked,
}

/// The word is no status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the certificate status must be `active`, `inactive`, `revoked` or `pending_activation`")]
pub struct StatusError;

impl Status {
    /// Every status.
    pub const ALL: [Self; 4] = [
        Self::PendingActivation,
        Self::Active,
        Self::Inactive,
        Self::Revoked,
    ];

    /// The word for it. AWS writes it in capitals.
    pub const fn word(self) -> &'static str {
        match self {
            Self::PendingActivation => "pending_activation",
            Self::Active => "active",
            Self::Inactive => "inactive",
            Self::Revoked => "revoked",
        }
    }

    /// Whether somebody may say that it is this from now on. What is revoked stays so, and nothing waits for its activation a
    /// second time.
    pub fn may_become(self, next: Self) -> bool {
        self == next || (self != Self::Revoked && next != Self::PendingActivation)
    }

    /// Whether every node has to know that it is refused, because it might let its device in without a row.
    pub const fn is_refused(self) -> bool {
        matches!(self, Self::Inactive | Self::Revoked)
    }
}

impl FromStr for Status {
    type Err = StatusError;

    fn from_str(text: &str) -> Result<Self, StatusError> {
        // What AWS's first clients said for it.
        if text.eq_ignore_ascii_case("register_inactive") {
            return Ok(Self::Inactive);
        }
        let mut all = Self::ALL.into_iter();
        let same = all.find(|status| status.word().eq_ignore_ascii_case(text));
        same.ok_or(StatusError)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}
