//! Certificate status.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The AWS IoT certificate states, except those for transfers between accounts. The variant order
/// is part of the storage and wire formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Status {
    /// Issued or seen, but not activated yet.
    PendingActivation,
    Active,
    /// Rejected until it is reactivated.
    Inactive,
    /// Rejected permanently.
    Revoked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the certificate status must be `active`, `inactive`, `revoked` or `pending_activation`")]
pub struct StatusError;

impl Status {
    pub const ALL: [Self; 4] = [
        Self::PendingActivation,
        Self::Active,
        Self::Inactive,
        Self::Revoked,
    ];

    /// Returns the name used in the API. AWS uses upper case.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::PendingActivation => "pending_activation",
            Self::Active => "active",
            Self::Inactive => "inactive",
            Self::Revoked => "revoked",
        }
    }

    /// Returns whether the transition is allowed. Revocation is final, and a certificate never
    /// returns to pending activation.
    pub fn may_become(self, next: Self) -> bool {
        self == next || (self != Self::Revoked && next != Self::PendingActivation)
    }

    /// Returns whether the certificate belongs on the revocation list, because nodes may accept it
    /// without reading its record.
    pub const fn is_refused(self) -> bool {
        matches!(self, Self::Inactive | Self::Revoked)
    }
}

impl FromStr for Status {
    type Err = StatusError;

    fn from_str(text: &str) -> Result<Self, StatusError> {
        // The name that early AWS clients use.
        if text.eq_ignore_ascii_case("register_inactive") {
            return Ok(Self::Inactive);
        }
        let mut statuses = Self::ALL.into_iter();
        let matching_status = statuses.find(|status| status.as_str().eq_ignore_ascii_case(text));
        matching_status.ok_or(StatusError)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
