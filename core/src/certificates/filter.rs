//! Certificate filters and expiry months.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Certificate, CertificateId, Status};
use crate::{
    ids::{DeviceId, Name},
    time::Timestamp,
};

/// All given conditions must match. The default matches every certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// An empty list matches all statuses.
    pub statuses: Vec<Status>,
    pub issuer: Option<CertificateId>,
    pub device: Option<DeviceId>,
    /// Expires at or after this time.
    #[serde(rename = "ends_from")]
    pub expires_from: Option<Timestamp>,
    /// Expires before this time.
    #[serde(rename = "ends_before")]
    pub expires_before: Option<Timestamp>,
    /// Has this policy.
    pub policy: Option<Name>,
}

impl Filter {
    pub fn matches(&self, certificate: &Certificate) -> bool {
        let expires_at = certificate.not_after;
        (self.statuses.is_empty() || self.statuses.contains(&certificate.status))
            && (self.issuer.is_none() || self.issuer == certificate.issuer)
            && (self.device.as_ref()).is_none_or(|device| certificate.is_attached_to(device))
            && self.expires_from.is_none_or(|from| expires_at >= from)
            && self.expires_before.is_none_or(|before| expires_at < before)
            && (self.policy.as_ref()).is_none_or(|policy| certificate.policies.contains(policy))
    }
}

/// A month of the calendar, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Month {
    year: i32,
    month: u8,
}

impl Month {
    pub fn containing(at: Timestamp) -> Self {
        let seconds = i64::try_from(at.seconds()).unwrap_or(i64::MAX);
        // No certificate expires after the year 9999.
        let datetime = time::OffsetDateTime::from_unix_timestamp(seconds).ok();
        datetime.map_or(
            Self {
                year: 9999,
                month: 12,
            },
            |datetime| Self {
                year: datetime.year(),
                month: datetime.month().into(),
            },
        )
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}", self.year, self.month)
    }
}
