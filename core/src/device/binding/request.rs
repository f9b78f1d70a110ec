//! A change of a binding. Any node plans it, and the device's actor verifies and commits it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    Binding, BindingEvent, BindingState, ENROLLMENT_ALLOWED, ENROLLMENT_ATTRIBUTE,
    EnrollmentDeniedError, HolderEvidence, enrollment_marker, marker::claim_detail,
};
use crate::{
    certificates::CertificateId,
    device::{Attributes, DeviceRecord},
    time::Timestamp,
};

/// Part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindRequest {
    event: BindingEvent,
    evidence: HolderEvidence,
    /// The binding on which the plan is based.
    expected: Binding,
    /// The revision of the record on which the plan is based. `None` if there is no record.
    pub revision: Option<u64>,
    /// The merge patch to commit with the binding. It creates a missing record.
    pub patch: Option<Bytes>,
    now: Timestamp,
}

impl BindRequest {
    /// Decides an event. Returns the request and its expected result. `patch` must be a JSON object.
    pub fn plan(
        stored: Binding,
        record: Option<&DeviceRecord>,
        evidence: HolderEvidence,
        event: BindingEvent,
        patch: Option<Bytes>,
        certificates: &[CertificateId],
        now: Timestamp,
    ) -> Result<(Self, Binding), EnrollmentDeniedError> {
        let expected = stored.resolve(record, &evidence);
        let next = expected.decide(&event, certificates, now)?;
        let mut request = Self {
            event,
            evidence,
            expected,
            revision: record.map(|record| record.revision),
            patch,
            now,
        };

        if record.is_some() || request.patch.is_some() {
            let empty = Attributes::default();
            let attributes = record.map_or(&empty, |record| &record.attributes);
            if let Some(marker) = request.marker(&next, attributes) {
                request.add_marker(marker, attributes);
            }
        }
        Ok((request, next))
    }

    /// Whether the request would write neither the binding nor the record.
    pub fn is_redundant(&self, next: &Binding) -> bool {
        self.patch.is_none() && self.expected == *next
    }

    /// Decides the event again. Returns `None` if the binding or the record has changed since the plan.
    pub fn verify(
        &self,
        stored: Binding,
        record: Option<&DeviceRecord>,
        certificates: &[CertificateId],
    ) -> Option<Binding> {
        let current = stored.resolve(record, &self.evidence);
        if current != self.expected || record.map(|record| record.revision) != self.revision {
            return None;
        }
        current.decide(&self.event, certificates, self.now).ok()
    }

    /// Returns the new value of the attribute `enrolment`, if it changes. Null removes it.
    fn marker(&self, next: &Binding, attributes: &Attributes) -> Option<Value> {
        let was_open = self.expected.state == BindingState::Open;
        let is_due = match &self.event {
            BindingEvent::Allow => return Some(ENROLLMENT_ALLOWED.into()),
            BindingEvent::Close if was_open && next.holder.is_none() => return Some(Value::Null),
            BindingEvent::Enroll { .. } | BindingEvent::Issue(_) => {
                was_open
                    || next.generation != self.expected.generation
                    || attributes.marker().is_none()
            },
            BindingEvent::Renew { .. } => self.expected.state == BindingState::Free,
            BindingEvent::Close | BindingEvent::FirstUse(_) => was_open,
            BindingEvent::Record(_)
            | BindingEvent::Withdraw(_)
            | BindingEvent::Adopt { .. }
            | BindingEvent::Release
            | BindingEvent::Move(_)
            | BindingEvent::Return
            | BindingEvent::Retired => false,
        };

        // A key makes the other side of a site link retire all other keys.
        let claim = self.evidence.claim.as_deref().filter(|_| was_open);
        let key = || self.event.applicant()?.key.clone();
        let detail = claim.map(claim_detail).or_else(key);
        let detail = detail.filter(|_| next.generation != self.expected.generation);
        is_due.then(|| enrollment_marker(self.now, &detail.unwrap_or_default()).into())
    }

    /// Omits the marker if the device has no room for another attribute.
    fn add_marker(&mut self, marker: Value, attributes: &Attributes) {
        let patch = self.patch.as_ref();
        let patch = patch.and_then(|patch| serde_json::from_slice(patch).ok());
        let mut fields: serde_json::Map<String, Value> = patch.unwrap_or_default();
        if let Value::Object(entries) = fields.entry("attributes").or_insert_with(|| json!({})) {
            entries.insert(ENROLLMENT_ATTRIBUTE.to_owned(), marker);
        }

        let extended_patch = Bytes::from(Value::Object(fields).to_string());
        if attributes.patched(&extended_patch).is_ok() {
            self.patch = Some(extended_patch);
        }
    }
}
