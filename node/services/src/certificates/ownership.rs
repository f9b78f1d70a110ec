//! Reads everything that decides who holds a device ID.

use bytes::Bytes;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use umbel_actors::{DeviceView, Refused};
use umbel_core::{
    certificates::{Certificate, CertificateId, CertificateOrigin, PresentedCertificate, Status},
    device::{
        Applicant, BindRequest, Binding, BindingEvent, BindingState, DeviceRecord,
        EnrollmentDeniedError, HOLDER_KEYS_MAX, Holder, HolderEvidence,
    },
    ids::DeviceId,
    time::Timestamp,
};
use umbel_pki::SigningRequest;

use super::CertificateService;

/// The state of a device ID at one moment.
pub struct Ownership {
    pub view: Option<DeviceView>,
    /// The start of the block that is in force.
    pub(crate) blocked_at: Option<Timestamp>,
    pub(super) certificates: Vec<KnownCertificate>,
    stored: Binding,
    evidence: HolderEvidence,
    now: Timestamp,
}

pub(super) struct KnownCertificate {
    pub(super) record: Certificate,
    pub(super) key: Option<String>,
    /// The record's status, but `Inactive` if a block rejects an active certificate.
    status: Status,
}

pub(crate) fn to_der(certificate: &Certificate) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(certificate.pem.as_bytes()).ok()
}

/// Returns the hash of a certificate's public key.
pub(crate) fn key_id(certificate: &CertificateDer<'_>) -> Option<String> {
    let request = SigningRequest::from_certificate(certificate).ok()?;
    Some(request.key_id())
}

impl CertificateService {
    /// Ignores scopes. The route must have authorized the device.
    pub async fn ownership(&self, device: &DeviceId) -> Result<Ownership, Refused> {
        self.ownership_without(device, None).await
    }

    /// Leaves out a certificate that has a record, but does not hold the ID yet.
    pub(super) async fn ownership_without(
        &self,
        device: &DeviceId,
        ignored: Option<CertificateId>,
    ) -> Result<Ownership, Refused> {
        // The certificates come last. A concurrent enrollment then fails the revision check.
        let view = Box::pin(self.router.device(device)).await?;
        let stored = Box::pin(self.router.binding(device)).await?;
        let records = Box::pin(self.router.certificates_of(device)).await?;

        let now = self.clock.wall();
        let certificates: Vec<_> = records
            .into_iter()
            .filter(|record| Some(record.id) != ignored && !self.is_bootstrap(record))
            .map(|record| self.describe(device, record, now))
            .collect();
        let record = view.as_ref().map(|view| view.record.as_ref());
        let evidence = HolderEvidence {
            certified: certified_holder(&certificates, &stored, record, now),
            claim: None,
        };

        let ban = self.revocations.read(|revoked| revoked.ban(device));
        Ok(Ownership {
            view,
            blocked_at: ban.and_then(|(start, end)| (now < end).then_some(start)),
            certificates,
            stored,
            evidence,
            now,
        })
    }

    /// A bootstrap certificate can name an ID, but never holds it.
    pub(super) fn is_bootstrap(&self, certificate: &Certificate) -> bool {
        !certificate.is_from_enrollment()
            && to_der(certificate).is_some_and(|der| self.cluster.0.access.is_bootstrap(&[der]))
    }

    fn describe(&self, device: &DeviceId, record: Certificate, now: Timestamp) -> KnownCertificate {
        let presented = PresentedCertificate {
            id: record.id,
            not_before: record.not_before,
            device,
        };
        let rejection = self
            .revocations
            .read(|revoked| revoked.rejection_reason(presented, now));
        let is_suspended = record.status == Status::Active && rejection.is_some();

        KnownCertificate {
            key: to_der(&record).as_ref().and_then(key_id),
            status: if is_suspended {
                Status::Inactive
            } else {
                record.status
            },
            record,
        }
    }
}

fn certified_holder(
    certificates: &[KnownCertificate],
    stored: &Binding,
    record: Option<&DeviceRecord>,
    now: Timestamp,
) -> Option<Holder> {
    // After a deletion, a certificate belongs to the former holder until it connects again. A
    // program of the AWS API keeps its attachments for the thing that it creates again.
    let mut held: Vec<_> = certificates
        .iter()
        .filter(|known| stored.generation == 0 || known.record.is_managed_by_aws_api())
        .filter(|known| known.record.shows_holder(record, now))
        .collect();
    held.sort_by_key(|known| (known.status == Status::Active, known.record.made_at));
    let (newest, older) = held.split_last()?;

    let key_of =
        |known: &&KnownCertificate| known.key.clone().filter(|_| known.status == Status::Active);
    let local = older
        .iter()
        .rev()
        .filter(|known| known.record.origin != CertificateOrigin::SiteLink);
    Some(Holder {
        keys: key_of(newest).into_iter().collect(),
        added_keys: local.filter_map(key_of).take(HOLDER_KEYS_MAX).collect(),
        certificate: Some(newest.record.id),
        since: held.iter().map(|known| known.record.made_at).min(),
    })
}

impl Ownership {
    /// Returns the binding that is in force.
    pub fn binding(&self) -> Binding {
        self.stored.clone().resolve(self.record(), &self.evidence)
    }

    /// Whether a block is in force, and no replacement is allowed or enrolled.
    pub fn is_blocked(&self) -> bool {
        self.blocked_at.is_some()
            && self.binding().state != BindingState::Open
            && self.active_certificates().next().is_none()
    }

    pub(crate) fn record(&self) -> Option<&DeviceRecord> {
        self.view.as_ref().map(|view| view.record.as_ref())
    }

    /// See [`HolderEvidence::claim`].
    pub(crate) fn set_claim(&mut self, claim: Option<String>) {
        self.evidence.claim = claim;
    }

    /// Returns the certificates that can authenticate, with their keys. They may have expired.
    pub(crate) fn active_certificates(
        &self,
    ) -> impl Iterator<Item = (&Certificate, Option<&String>)> {
        let active = self.certificates.iter();
        active
            .filter(|known| known.status == Status::Active)
            .map(|known| (&known.record, known.key.as_ref()))
    }

    /// Whether a certificate that has authenticated has lost its validity since.
    pub(crate) fn is_superseded(&self, id: CertificateId) -> bool {
        self.certificates.iter().any(|known| {
            let is_retiring = !known.record.is_managed_by_aws_api()
                && self.stored.must_retire(id, known.key.as_ref());
            known.record.id == id && (known.status.is_refused() || is_retiring)
        })
    }

    /// Whether only the stored binding keeps the ID from being free.
    pub(super) fn has_no_evidence(&self) -> bool {
        let binding = Binding::default().resolve(self.record(), &self.evidence);
        binding.state == BindingState::Free
    }

    /// Whether an operator has revoked a certificate of the ID, by itself or with a block.
    pub(super) fn has_revoked_certificate(&self) -> bool {
        self.certificates
            .iter()
            .any(|known| known.status == Status::Revoked)
    }

    pub(crate) fn applicant(
        &self,
        certificate: CertificateId,
        key: Option<String>,
        predecessor: Option<CertificateId>,
    ) -> Applicant {
        // An expired certificate of another key may belong to hardware that was replaced before bindings.
        let holder = self.binding().holder.unwrap_or_default();
        let is_holders_key = key.as_ref().is_some_and(|key| holder.keys.contains(key));
        let is_expired = |known: &KnownCertificate| {
            known.status == Status::Active && known.record.not_after <= self.now
        };
        let same_key: Vec<_> = self
            .certificates
            .iter()
            .filter(|known| is_holders_key || !is_expired(known))
            .filter(|known| known.record.id == certificate || key.is_some() && known.key == key)
            .map(|known| (known.record.id, known.status))
            .collect();
        Applicant {
            certificate,
            key_status: self.stored.key_status(key.as_ref(), &same_key),
            key,
            predecessor,
        }
    }

    /// See [`BindRequest::plan`].
    pub(crate) fn plan(
        &self,
        event: BindingEvent,
        patch: Option<Bytes>,
    ) -> Result<(BindRequest, Binding), EnrollmentDeniedError> {
        let ids: Vec<_> = self
            .certificates
            .iter()
            .map(|known| known.record.id)
            .collect();
        let stored = self.stored.clone();
        let evidence = self.evidence.clone();
        BindRequest::plan(
            stored,
            self.record(),
            evidence,
            event,
            patch,
            &ids,
            self.now,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use umbel_core::device::Kind;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn only_the_newest_hardware_of_an_id_without_a_binding_returns_with_an_expired_certificate() {
        let start = Timestamp::from_millis(1_790_000_000_000);
        let now = start + 400 * DAY;
        let certificates =
            [(1, "replaced"), (2, "current")].map(|(number, key)| KnownCertificate {
                record: Certificate {
                    origin: CertificateOrigin::Register,
                    made_at: start + u32::from(number) * DAY,
                    not_after: start + 365 * DAY,
                    ..Certificate::from_id(CertificateId::new([number; 32]), Status::Active)
                },
                key: Some(key.to_owned()),
                status: Status::Active,
            });
        let stored = Binding::default();
        let record = DeviceRecord::new(Kind::Device, start);
        let ownership = Ownership {
            view: None,
            blocked_at: None,
            evidence: HolderEvidence {
                certified: certified_holder(&certificates, &stored, Some(&record), now),
                claim: None,
            },
            certificates: certificates.into(),
            stored,
            now,
        };

        for (key, may_return) in [("replaced", false), ("current", true)] {
            let id = CertificateId::new([3; 32]);
            let event = BindingEvent::Enroll {
                applicant: ownership.applicant(id, Some(key.to_owned()), None),
                blocked_at: None,
                may_take_over: false,
            };
            assert_eq!(ownership.plan(event, None).is_ok(), may_return, "{key}");
        }
    }
}
