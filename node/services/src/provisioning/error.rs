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
    pub(super) reason: String,
}

impl ProvisioningError {
    pub(super) fn new(status: u16, code: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self {
            status,
            code,
            reason,
        }
    }

    pub(super) fn bad_payload(reason: &str) -> Self {
        let reason = format!("the payload cannot be read: {reason}");
        Self::new(400, "InvalidPayload", reason)
    }

    pub(super) fn bad_token(reason: &str) -> Self {
        let reason = format!("{reason}: start again with a new certificate");
        Self::new(400, "InvalidCertificateOwnershipToken", reason)
    }

    fn internal(reason: impl Into<String>) -> Self {
        Self::new(500, "InternalError", reason)
    }

    /// Returns the error payload for the device.
    pub(super) fn body(&self) -> Value {
        json!({ "statusCode": self.status, "errorCode": self.code, "errorMessage": self.reason })
    }
}

impl From<Refused> for ProvisioningError {
    fn from(error: Refused) -> Self {
        Self::internal(format!("{error}; try again"))
    }
}

impl From<catalog::Refused> for ProvisioningError {
    fn from(error: catalog::Refused) -> Self {
        if let catalog::Refused::Rejected(reason) = error {
            return Self::new(400, "InvalidParameters", reason.to_string());
        }
        Self::internal(format!("{error}; try again"))
    }
}

impl From<IssuanceError> for ProvisioningError {
    fn from(error: IssuanceError) -> Self {
        match error {
            IssuanceError::Storage(cause) => cause.into(),
            IssuanceError::NoCa(_) | IssuanceError::UnknownCa(_) | IssuanceError::Failed(_) => {
                Self::internal(error.to_string())
            },
        }
    }
}

impl From<EnrolmentError> for ProvisioningError {
    fn from(error: EnrolmentError) -> Self {
        Self::new(error.status.min(500), error.code(), error.reason)
    }
}
