//! The holder of an ID whose binding names none.
//!
//! A connect writes no binding, and neither did earlier releases. The record and the certificates of
//! such a device show that it holds its ID. The next event stores that.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Binding, BindingState, Holder};
use crate::{
    certificates::{Certificate, CertificateOrigin, Status},
    device::{DeviceRecord, UnattachedUse},
    time::Timestamp,
};

/// Earlier releases signed a certificate before they created its device.
const SIGNING_LEAD: Duration = Duration::from_secs(10);

/// The facts that the device's shard does not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderEvidence {
    /// The holder according to the ID's certificates. See [`Certificate::shows_holder`].
    pub certified: Option<Holder>,
    /// The claim certificate that sends the request, if it is connected under the ID. Its own
    /// connects do not take the ID.
    pub claim: Option<String>,
}

impl Binding {
    /// Returns the binding that is in force, given the stored one or the default.
    #[must_use]
    pub fn resolve(mut self, record: Option<&DeviceRecord>, evidence: &HolderEvidence) -> Self {
        if self.state != BindingState::Free {
            return self;
        }

        let is_used = record.is_some_and(|record| is_used(record, evidence.claim.as_deref()));
        let is_open = record.is_some_and(|record| record.attributes.may_enroll_again());
        let is_marked =
            !is_open && record.is_some_and(|record| record.attributes.marker().is_some());

        if is_used || is_marked || evidence.certified.is_some() {
            // A device in service may have had this key replaced or revoked.
            let unused = record.filter(|_| !is_used);
            let key = unused.and_then(|record| record.attributes.marker_key());
            self.holder = Some(evidence.certified.clone().unwrap_or_else(|| Holder {
                keys: key.map(str::to_owned).into_iter().collect(),
                ..Holder::default()
            }));
            self.state = BindingState::Held;
        }
        if is_open {
            self.state = BindingState::Open;
        }
        self
    }
}

fn is_used(record: &DeviceRecord, claim: Option<&str>) -> bool {
    let attributes = &record.attributes;
    let is_only_claim = claim.is_some()
        && record.listed
        && !attributes.is_in_service_elsewhere
        && attributes.unattached_use == claim.map(UnattachedUse::from_certificate_id);
    !is_only_claim && (record.version_number.is_some() || record.is_in_service_anywhere())
}

impl Certificate {
    /// Whether the certificate belongs to the ID's present device, and not to a deleted one.
    pub fn shows_holder(&self, record: Option<&DeviceRecord>, now: Timestamp) -> bool {
        let is_valid = match self.status {
            Status::Active | Status::Inactive => true,
            // Any holder of a manufacturer's certificate can create a pending record.
            Status::PendingActivation => self.origin == CertificateOrigin::Claim,
            // Even a revoked certificate shows that the device was provisioned on AWS.
            Status::Revoked => self.is_trusted_without_ca(),
        };
        if self.is_managed_by_aws_api() {
            return is_valid && record.is_some();
        }

        let is_of_record =
            record.is_some_and(|record| record.created_at <= self.made_at + SIGNING_LEAD);
        // An operator can record a certificate before its device exists.
        let awaits_device = self.last_used.is_none()
            && now < self.not_after
            && matches!(
                self.origin,
                CertificateOrigin::Ca
                    | CertificateOrigin::FirstConnect
                    | CertificateOrigin::Other(_)
            );
        is_valid && (is_of_record || awaits_device)
    }

    /// Whether a program issued, registered or imported the certificate, and manages its status.
    pub fn is_managed_by_aws_api(&self) -> bool {
        self.is_trusted_without_ca() || self.origin == CertificateOrigin::Aws
    }
}
