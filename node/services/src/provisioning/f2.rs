//! Certificate service for F2 controllers. A request with a MAC address returns the same
//! certificate and key for as long as they are valid.
//!
//! One record stores the certificate and the encrypted key. If two nodes race, only one write
//! succeeds, and both return its result.

use std::{net::IpAddr, sync::Arc, time::Duration};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use umbel_actors::{CertificateError, ControllerStore, Refused, ports::BoxFuture};
use umbel_core::{
    certificates::{Certificate, CertificateOrigin, CertificatePrecondition, KeyKind, Status},
    controllers::{CONTROLLER_TYPE, Change, IssuedCertificate, Key, Mac, Record},
    device::{self, Admission},
    ids::ShardId,
    time::Timestamp,
};
use umbel_pki::{ValidityPeriod, pem};

use super::{audit::ProvisioningLog, enrolment::EnrolmentError};
use crate::{
    Services,
    catalog::SecretCipher,
    certificates::{
        self, CertificateIssuer, CertificateService, IssuanceError, IssueRequest, SignError,
    },
};

/// Number of lock stripes. Requests for one MAC address are serialized, so that only one key is
/// generated.
const LOCKS: u16 = 1_024;
/// A node that loses a race retries and reads the winner's record.
const ATTEMPTS_MAX: usize = 3;
const CA_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A controller's credentials in PEM. Not `Debug`, because of the key.
pub struct Credentials {
    pub certificate: String,
    pub key: String,
    /// The CAs that the controller should trust.
    pub ca_bundle: String,
    pub expires_at: Timestamp,
}

/// Issues and stores the credentials of F2 controllers.
pub struct F2Issuer {
    issuer: Arc<CertificateIssuer>,
    certificates: CertificateService,
    audit_log: ProvisioningLog,
    validity: Duration,
    locks: Vec<Mutex<()>>,
}

impl F2Issuer {
    pub fn new(services: &Arc<Services>, validity: Duration) -> Self {
        Self {
            issuer: Arc::clone(&services.issuer),
            certificates: services.certificates.clone(),
            audit_log: ProvisioningLog::new(services),
            validity,
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
        }
    }

    /// Returns the credentials, and `true` if this request created them.
    async fn credentials(&self, mac: Mac) -> Result<(Credentials, bool), EnrolmentError> {
        let store = self.issuer.router.controllers();
        let site = self.admit(&store, mac).await?;
        let cipher = self
            .issuer
            .signers
            .ensure_cipher()
            .await
            .map_err(|error| enrolment_error(503, error))?;

        let lock = self
            .locks
            .get(usize::from(ShardId::for_key(&mac.to_string(), LOCKS).0));
        let _guard = lock.expect("the stripe index is in range").lock().await;

        let key = Key::Certificate(mac);
        let mut is_new = false;
        for _ in 0..ATTEMPTS_MAX {
            let stored = store.get(key).await.map_err(busy)?;
            if let Some(Record::Certificate(issued)) = &stored
                && let Some(credentials) = self.valid_credentials(mac, issued, &cipher).await?
            {
                return Ok((credentials, is_new));
            }
            is_new = self
                .replace(&store, mac, stored, site.as_deref(), &cipher)
                .await?;
        }

        Err(enrolment_error(
            500,
            "a newly issued certificate is not valid: check whether its CA has expired",
        ))
    }

    /// Checks admission and returns the device's site.
    async fn admit(
        &self,
        store: &ControllerStore,
        mac: Mac,
    ) -> Result<Option<String>, EnrolmentError> {
        let device = mac.device();
        if self.issuer.access.is_device_revoked(&device) {
            return Err(enrolment_error(
                403,
                "all certificates of this controller are revoked, until an operator readmits it",
            ));
        }

        let binding = self.issuer.router.binding(&device).await.map_err(busy)?;
        binding
            .check_not_moved()
            .map_err(|error| enrolment_error(403, error))?;

        let view = self.issuer.router.device(&device).await.map_err(busy)?;
        let is_listed = view.as_ref().is_some_and(|view| view.record.listed);
        if self.issuer.admission() == Admission::Listed && !is_listed {
            return Err(enrolment_error(
                403,
                "only registered devices are admitted: import the metadata of this controller first",
            ));
        }
        let Some(view) = view else {
            return Ok(None);
        };

        // Other devices may use a MAC address as their ID, and the key would grant their
        // permissions.
        let attributes = &view.record.attributes;
        let is_controller = match attributes
            .free_form
            .get(device::PROFILE_ATTRIBUTE)
            .or(attributes.device_type.as_ref())
        {
            Some(profile) => profile == CONTROLLER_TYPE,
            None if !view.record.is_in_service_anywhere() => true,
            None => store
                .get(Key::Certificate(mac))
                .await
                .map_err(busy)?
                .is_some(),
        };
        if !is_controller {
            return Err(enrolment_error(
                403,
                "the device of this name is not known as a controller: its type or profile must be `f2`",
            ));
        }
        Ok(attributes.site.clone())
    }

    /// Returns `None` if the certificate must be replaced: it is expired or revoked, its CA is
    /// gone, or another cluster encrypted its key.
    async fn valid_credentials(
        &self,
        mac: Mac,
        stored: &IssuedCertificate,
        cipher: &SecretCipher,
    ) -> Result<Option<Credentials>, EnrolmentError> {
        let der = CertificateDer::from_pem_slice(stored.certificate.as_bytes())
            .map_err(|error| enrolment_error(500, error))?;
        let issuer = CertificateDer::from(stored.issuer.clone());
        let record = certificates::parse_certificate_record(&der, std::slice::from_ref(&issuer))
            .map_err(|error| enrolment_error(500, error))?;
        let not_after = ValidityPeriod::from_certificate(&der)
            .map_err(|error| enrolment_error(500, error))?
            .not_after;
        let expires_at =
            Timestamp::from_millis(u64::try_from(not_after).unwrap_or_default() * 1000);

        let mut trusted_cas = self.issuer.ca_certificates();
        let is_issuer_known = trusted_cas.contains(&issuer)
            || self
                .issuer
                .signers
                .catalog_cas()
                .iter()
                .any(|ca| ca.certificate == issuer);
        let key = cipher.decrypt(&encryption_context(mac), &stored.encrypted_key);
        let Some(key) = key.filter(|_| is_issuer_known && self.issuer.signers.now() < expires_at)
        else {
            return Ok(None);
        };

        match self.ensure_registered(mac, record).await? {
            Status::Active => {},
            Status::Revoked => return Ok(None),
            Status::Inactive | Status::PendingActivation => {
                return Err(enrolment_error(
                    403,
                    "the certificate of this controller is deactivated: activate it, or revoke it to get a new one",
                ));
            },
        }

        trusted_cas.retain(|other| *other != issuer);
        Ok(Some(Credentials {
            certificate: stored.certificate.clone(),
            key,
            ca_bundle: [issuer].iter().chain(&trusted_cas).map(pem).collect(),
            expires_at,
        }))
    }

    /// Returns the certificate's status. Registers a new certificate before it is handed out, so
    /// that it can be found and revoked.
    async fn ensure_registered(
        &self,
        mac: Mac,
        record: Certificate,
    ) -> Result<Status, EnrolmentError> {
        let router = &self.issuer.router;
        let id = record.id;
        if let Some(existing) = router.certificate(&id).await.map_err(busy)? {
            return Ok(existing.status);
        }
        // The record was deleted, but the revocation remains.
        if self.issuer.access.is_certificate_revoked(&id.to_string()) {
            return Ok(Status::Revoked);
        }

        let record = Certificate {
            device: Some(mac.device()),
            origin: CertificateOrigin::F2,
            ..record
        };
        match router
            .put_certificate(record, CertificatePrecondition::Absent)
            .await
        {
            Ok(stored) => {
                let binding = Box::pin(self.certificates.update_bindings(None, stored)).await;
                binding.map_err(|error| enrolment_error(503, error))?;
                Ok(Status::Active)
            },
            // Another node has just done the same.
            Err(CertificateError::Conflict(_)) => Ok(Status::Active),
            Err(CertificateError::Refused(error)) => Err(busy(error)),
        }
    }

    /// Issues and stores new credentials. Returns `false` if another node won the race.
    async fn replace(
        &self,
        store: &ControllerStore,
        mac: Mac,
        before: Option<Record>,
        site: Option<&str>,
        cipher: &SecretCipher,
    ) -> Result<bool, EnrolmentError> {
        let key = self
            .issuer
            .key_generator
            .generate(KeyKind::Rsa2048)
            .await
            .map_err(map_signing_error)?;

        // A new cluster imports its first CA shortly after its ports open.
        let deadline = Instant::now() + CA_WAIT_TIMEOUT;
        while self.issuer.signers.catalog_cas().is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }

        let signed = key
            .signing_request()
            .map_err(SignError::from)
            .and_then(|csr| {
                self.issuer.signers.sign(&IssueRequest {
                    device: Some(&mac.device()),
                    csr: Some(&csr),
                    ca: None,
                    site,
                    validity: self.validity,
                })
            });
        let signed = signed.map_err(|error| enrolment_error(500, error))?;

        let encrypted_key = cipher.encrypt(&encryption_context(mac), &key.pem());
        let issued = IssuedCertificate {
            certificate: signed.certificate.pem,
            encrypted_key: encrypted_key
                .ok_or_else(|| enrolment_error(500, "the key cannot be encrypted"))?,
            issuer: signed.issuer.to_vec(),
        };
        let key = Key::Certificate(mac);
        let after = Some(Record::Certificate(issued));
        store
            .compare_and_swap(Change { key, before, after })
            .await
            .map_err(busy)
    }

    /// Returns the credentials of a MAC address, issuing them if necessary.
    pub fn issue(
        &self,
        mac: Mac,
        address: Option<IpAddr>,
    ) -> BoxFuture<'_, Result<Credentials, EnrolmentError>> {
        Box::pin(async move {
            let result = Box::pin(self.credentials(mac)).await;
            let outcome = result.as_ref().map(|(_, is_new)| *is_new);
            self.audit_log
                .record_f2_request(Some(&mac.device()), address, outcome);
            result.map(|(credentials, _)| credentials)
        })
    }

    /// Records a request without a valid MAC address.
    pub fn record_malformed(&self, reason: &str, address: Option<IpAddr>) {
        self.audit_log
            .record_f2_request(None, address, Err(&enrolment_error(400, reason)));
    }
}

/// Returns the context to which the encrypted key is bound.
fn encryption_context(mac: Mac) -> String {
    format!("controller/{mac}/key")
}

fn enrolment_error(status: u16, reason: impl std::fmt::Display) -> EnrolmentError {
    let reason = reason.to_string();
    EnrolmentError { status, reason }
}

fn busy(error: Refused) -> EnrolmentError {
    enrolment_error(503, format!("{error}: try again"))
}

fn map_signing_error(error: IssuanceError) -> EnrolmentError {
    match error {
        IssuanceError::Storage(cause) => busy(cause),
        IssuanceError::NoCa(_) | IssuanceError::UnknownCa(_) | IssuanceError::Failed(_) => {
            enrolment_error(500, error)
        },
    }
}
