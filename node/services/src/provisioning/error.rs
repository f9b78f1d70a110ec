//! Provisioning errors with AWS error codes.

use serde_json::{Value, json};
use umbel_actors::Refused;

use super::enrolment::EnrolmentError;
use crate::{catalog, certificates::IssuanceError};

/// A rejected request. The message states the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProvisioningError {
    pub(super) status: u16,
    pub(super) code: &'static str,
    pub(super) why: String,
}

impl ProvisioningError {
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

    fn internal(why: impl Into<String>) -> Self {
        Self::new(500, "InternalError", why)
    }

    /// Returns the error payload for the device.
    pub(super) fn body(&self) -> Value {
        json!({ "statusCode": self.status, "errorCode": self.code, "errorMessage": self.why })
    }
}

impl From<Refused> for ProvisioningError {
    fn from(refused: Refused) -> Self {
        Self::internal(format!("{refused}; try again"))
    }
}

impl From<catalog::Refused> for ProvisioningError {
    fn from(refused: catalog::Refused) -> Self {
        if let catalog::Refused::Rejected(why) = refused {
            return Self::new(400, "InvalidParameters", why.to_string());
        }
        Self::internal(format!("{refused}; try again"))
    }
}

impl From<IssuanceError> for ProvisioningError {
    fn from(unsigned: IssuanceError) -> Self {
        match unsigned {
            IssuanceError::Storage(refused) => refused.into(),
            IssuanceError::NoCa(_) | IssuanceError::UnknownCa(_) | IssuanceError::Failed(_) => {
                Self::internal(unsigned.to_string())
            },
        }
    }
}

impl From<EnrolmentError> for ProvisioningError {
    fn from(declined: EnrolmentError) -> Self {
        Self::new(declined.status.min(500), declined.code(), declined.why)
    }
}
