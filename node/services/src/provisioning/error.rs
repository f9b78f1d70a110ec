//! Why a device gets nothing, in the words of AWS.

use serde_json::{Value, json};
use umbel_actors::Refused;

use super::enrolment::Declined;
use crate::{catalog, certificates::Unsigned};

/// A refusal. The text has the cause, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) code: &'static str,
    pub(super) why: String,
}

impl Refusal {
    pub(super) fn new(status: u16, code: &'static str, why: impl Into<String>) -> Self {
        let why = why.into();
        Self { status, code, why }
    }

    pub(super) fn bad_payload(why: &str) -> Self {
        let why = format!("the payload cannot be read: {why}");
        Self::new(400, "InvalidPayload", why)
    }

    pub(super) fn bad_token(why: &str) -> Self {
        let why = format!("{why}: start again with a new certificate");
        Self::new(400, "InvalidCertificateOwnershipToken", why)
    }

    fn ours(why: impl Into<String>) -> Self {
        Self::new(500, "InternalError", why)
    }

    /// What the device is told.
    pub(super) fn body(&self) -> Value {
        json!({ "statusCode": self.status, "errorCode": self.code, "errorMessage": self.why })
    }
}

impl From<Refused> for Refusal {
    fn from(refused: Refused) -> Self {
        Self::ours(format!("{refused}; try again"))
    }
}

impl From<catalog::Refused> for Refusal {
    fn from(refused: catalog::Refused) -> Self {
        if let catalog::Refused::Rejected(why) = refused {
            return Self::new(400, "InvalidParameters", why.to_string());
        }
        Self::ours(format!("{refused}; try again"))
    }
}

impl From<Unsigned> for Refusal {
    fn from(unsigned: Unsigned) -> Self {
        match unsigned {
            Unsigned::Unwritten(refused) => refused.into(),
            Unsigned::Nobody(_) | Unsigned::Unknown(_) | Unsigned::Failed(_) => {
                Self::ours(unsigned.to_string())
            },
        }
    }
}

impl From<Declined> for Refusal {
    fn from(declined: Declined) -> Self {
        Self::new(declined.status.min(500), declined.code(), declined.why)
    }
}
