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
    certificates::{Certificate, CertificatePrecondition, KeyKind, Status},
    controllers::{CONTROLLER_TYPE, Change, IssuedCertificate, Key, Mac, Record},
    device::{self, Admission, Presence},
    ids::ShardId,
    time::Timestamp,
};
use umbel_pki::{ValidityPeriod, pem};

use super::{audit::ProvisioningLog, enrolment::EnrolmentError};
use crate::{
    Services,
    catalog::SecretCipher,
    certificates::{
        self, CertificateIssuer, EnrolmentMethod, IssuanceError, IssueRequest, SignError,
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
    pub authorities: String,
    pub expires_at: Timestamp,
}

/// Issues and stores the credentials of F2 controllers.
pub struct F2Issuer {
    issuer: Arc<CertificateIssuer>,
    journal: ProvisioningLog,
    valid_for: Duration,
    locks: Vec<Mutex<()>>,
}

impl F2Issuer {
    pub fn new(services: &Arc<Services>, valid_for: Duration) -> Self {
        Self {
            issuer: Arc::clone(&services.issuer),
            journal: ProvisioningLog::new(services),
            valid_for,
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
        }
    }

    /// Returns the credentials, and `true` if this request created them.
    async fn credentials(&self, mac: Mac) -> Result<(Credentials, bool), EnrolmentError> {
        let too_old = || {
            declined(
                503,
                "a node of the cluster runs release 0.1: update it first",
            )
        };
        let store = self.issuer.router.controllers().ok_or_else(too_old)?;
        let site = self.admit(&store, mac).await?;
        let sealer = self
            .issuer
            .signers
            .ensure_cipher()
            .await
            .map_err(|why| declined(503, why))?;
        let lock = self
            .locks
            .get(usize::from(ShardId::for_key(&mac.to_string(), LOCKS).0));
        let _turn = lock.expect("the stripe index is in range").lock().await;
        let (key, mut is_new) = (Key::Certificate(mac), false);
        for _ in 0..ATTEMPTS_MAX {
            let before = store.get(key).await.map_err(busy)?;
            if let Some(Record::Certificate(issued)) = &before
                && let Some(credentials) = self.valid_credentials(mac, issued, &sealer).await?
            {
                return Ok((credentials, is_new));
            }
            is_new = self
                .replace(&store, mac, before, site.as_deref(), &sealer)
                .await?;
        }
        Err(declined(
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
        if self.issuer.access.has_revoked_device(&device) {
            return Err(declined(
                403,
                "all certificates of this controller are revoked, until an operator readmits it",
            ));
        }
        let known = self.issuer.router.device(&device).await.map_err(busy)?;
        let is_listed = known.as_ref().is_some_and(|known| known.record.listed);
        if self.issuer.admission() == Admission::Listed && !is_listed {
            return Err(declined(
                403,
                "only registered devices are admitted: import the metadata of this controller first",
            ));
        }
        let Some(known) = known else {
            return Ok(None);
        };
        // Other devices may use a MAC address as their ID, and the key would grant their
        // permissions.
        let said = &known.record.attributes;
        let is_controller = match said
            .free
            .get(device::PROFILE_ATTRIBUTE)
            .or(said.device_type.as_ref())
        {
            Some(what) => what == CONTROLLER_TYPE,
            None if known.record.presence == Presence::Never => true,
            None => store
                .get(Key::Certificate(mac))
                .await
                .map_err(busy)?
                .is_some(),
        };
        if !is_controller {
            return Err(declined(
                403,
                "the device of this name is not known as a controller: its type or profile must be `f2`",
            ));
        }
        Ok(said.site.clone())
    }

    /// Returns `None` if the certificate must be replaced: it is expired or revoked, its CA is
    /// gone, or another cluster encrypted its key.
    async fn valid_credentials(
        &self,
        mac: Mac,
        stored: &IssuedCertificate,
        sealer: &SecretCipher,
    ) -> Result<Option<Credentials>, EnrolmentError> {
        let der = CertificateDer::from_pem_slice(stored.certificate.as_bytes())
            .map_err(|why| declined(500, why))?;
        let issuer = CertificateDer::from(stored.issuer.clone());
        let row = certificates::parse_certificate_record(&der, std::slice::from_ref(&issuer))
            .map_err(|why| declined(500, why))?;
        let end = ValidityPeriod::from_certificate(&der)
            .map_err(|why| declined(500, why))?
            .not_after;
        let expires_at = Timestamp::from_millis(u64::try_from(end).unwrap_or_default() * 1000);
        let mut trusted = self.issuer.authorities();
        let is_known = trusted.contains(&issuer)
            || self
                .issuer
                .signers
                .catalog_cas()
                .iter()
                .any(|one| one.certificate == issuer);
        let key = sealer.decrypt(&encryption_context(mac), &stored.sealed_key);
        let Some(key) = key.filter(|_| is_known && self.issuer.signers.now() < expires_at) else {
            return Ok(None);
        };
        match self.ensure_registered(mac, row).await? {
            Status::Active => {},
            Status::Revoked => return Ok(None),
            Status::Inactive | Status::PendingActivation => {
                return Err(declined(
                    403,
                    "the certificate of this controller is deactivated: activate it, or revoke it to get a new one",
                ));
            },
        }
        trusted.retain(|other| *other != issuer);
        Ok(Some(Credentials {
            certificate: stored.certificate.clone(),
            key,
            authorities: [issuer].iter().chain(&trusted).map(pem).collect(),
            expires_at,
        }))
    }

    /// Returns the certificate's status. Registers a new certificate before it is handed out, so
    /// that it can be found and revoked.
    async fn ensure_registered(
        &self,
        mac: Mac,
        row: Certificate,
    ) -> Result<Status, EnrolmentError> {
        let (router, id) = (&self.issuer.router, row.id);
        if let Some(known) = router.certificate(&id).await.map_err(busy)? {
            return Ok(known.status);
        }
        // The record was deleted, but the revocation remains.
        if self.issuer.access.has_revoked(&id.to_string()) {
            return Ok(Status::Revoked);
        }
        let row = Certificate {
            device: Some(mac.device()),
            origin: EnrolmentMethod::F2.as_str().to_owned(),
            ..row
        };
        match router
            .put_certificate(row, CertificatePrecondition::Nothing)
            .await
        {
            // Another node has just done the same.
            Ok(_) | Err(CertificateError::Conflict(_)) => Ok(Status::Active),
            Err(CertificateError::Refused(why)) => Err(busy(why)),
        }
    }

    /// Issues and stores new credentials. Returns `false` if another node won the race.
    async fn replace(
        &self,
        store: &ControllerStore,
        mac: Mac,
        before: Option<Record>,
        site: Option<&str>,
        sealer: &SecretCipher,
    ) -> Result<bool, EnrolmentError> {
        let key = self
            .issuer
            .keys
            .generate(KeyKind::Rsa2048)
            .await
            .map_err(map_signing_error)?;
        // A new cluster imports its first CA shortly after its ports open.
        let until = Instant::now() + CA_WAIT_TIMEOUT;
        while self.issuer.signers.catalog_cas().is_empty() && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
        let signed = key
            .signing_request()
            .map_err(SignError::from)
            .and_then(|request| {
                self.issuer.signers.sign(&IssueRequest {
                    device: Some(&mac.device()),
                    request: Some(&request),
                    authority: None,
                    site,
                    life: self.valid_for,
                })
            });
        let signed = signed.map_err(|why| declined(500, why))?;
        let sealed_key = sealer.encrypt(&encryption_context(mac), &key.pem());
        let issued = IssuedCertificate {
            certificate: signed.certificate.pem,
            sealed_key: sealed_key.ok_or_else(|| declined(500, "the key cannot be encrypted"))?,
            issuer: signed.issuer.to_vec(),
        };
        let (key, after) = (Key::Certificate(mac), Some(Record::Certificate(issued)));
        store
            .swap(Change { key, before, after })
            .await
            .map_err(busy)
    }

    /// Returns the credentials of a MAC address, issuing them if necessary.
    pub fn issue(
        &self,
        mac: Mac,
        from: Option<IpAddr>,
    ) -> BoxFuture<'_, Result<Credentials, EnrolmentError>> {
        Box::pin(async move {
            let issued = Box::pin(self.credentials(mac)).await;
            let outcome = issued.as_ref().map(|(_, is_new)| *is_new);
            self.journal
                .record_f2_request(Some(&mac.device()), from, outcome);
            issued.map(|(credentials, _)| credentials)
        })
    }

    /// Records a request without a valid MAC address.
    pub fn malformed(&self, why: &str, from: Option<IpAddr>) {
        self.journal
            .record_f2_request(None, from, Err(&declined(400, why)));
    }
}

/// Returns the context to which the encrypted key is bound.
fn encryption_context(mac: Mac) -> String {
    format!("controller/{mac}/key")
}

fn declined(status: u16, why: impl std::fmt::Display) -> EnrolmentError {
    let why = why.to_string();
    EnrolmentError { status, why }
}

fn busy(why: Refused) -> EnrolmentError {
    declined(503, format!("{why}: try again"))
}

fn map_signing_error(why: IssuanceError) -> EnrolmentError {
    match why {
        IssuanceError::Storage(refused) => busy(refused),
        IssuanceError::NoCa(_) | IssuanceError::UnknownCa(_) | IssuanceError::Failed(_) => {
            declined(500, why)
        },
    }
}
