//! The door for F2 controllers: who names a MAC address gets its certificate and key, and the same ones as long as they are good.
//!
//! Both lie in one record, the key sealed. Of two nodes that make one at the same time only one gets it written, and both tell that.

use std::{net::IpAddr, sync::Arc, time::Duration};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use umbel_actors::{CertificateError, ControllerStore, Refused, ports::BoxFuture};
use umbel_core::{
    certificates::{Certificate, Expect, KeyKind, Status},
    controllers::{CONTROLLER_TYPE, Change, IssuedCertificate, Key, Mac, Record},
    device::{self, Admission, Presence},
    ids::ShardId,
    time::Timestamp,
};
use umbel_pki::{Period, pem};

use super::{audit::Journal, enrolment::Declined};
use crate::{
    Services,
    catalog::Sealer,
    certificates::{self, CertificateIssuer, Door, SignError, Unsigned, Wish},
};

/// Requests for one address take turns, so that one key is made for them. So do the few that share a lock by chance.
const LOCKS: u16 = 1_024;
/// Who loses against another node reads what that one wrote.
const ATTEMPTS_MAX: usize = 3;
const AUTHORITY_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What a controller needs to connect, in PEM. There is no `Debug`, because of the key.
pub struct Credentials {
    /// Its certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
    /// Whom it is to trust.
    pub authorities: String,
    /// When the certificate ends.
    pub expires_at: Timestamp,
}

/// See the module.
pub struct F2Issuer {
    issuer: Arc<CertificateIssuer>,
    journal: Journal,
    valid_for: Duration,
    locks: Vec<Mutex<()>>,
}

impl F2Issuer {
    pub fn new(services: &Arc<Services>, valid_for: Duration) -> Self {
        Self {
            issuer: Arc::clone(&services.issuer),
            journal: Journal::new(services),
            valid_for,
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
        }
    }

    /// Also tells whether they were made for this request.
    async fn credentials(&self, mac: Mac) -> Result<(Credentials, bool), Declined> {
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
            .made_sealer()
            .await
            .map_err(|why| declined(503, why))?;
        let lock = self
            .locks
            .get(usize::from(ShardId::of(&mac.to_string(), LOCKS).0));
        let _turn = lock.expect("there is one for each number").lock().await;
        let (key, mut is_new) = (Key::Certificate(mac), false);
        for _ in 0..ATTEMPTS_MAX {
            let before = store.get(key).await.map_err(busy)?;
            if let Some(Record::Certificate(issued)) = &before
                && let Some(credentials) = self.if_good(mac, issued, &sealer).await?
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

    /// Refuses a device that is not to come in; tells the site of another.
    async fn admit(&self, store: &ControllerStore, mac: Mac) -> Result<Option<String>, Declined> {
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
        // Many devices are named by their address, and the key would open all that such a one may do.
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

    /// `None` if it has to be replaced: it has ended or is revoked, its authority is gone, or another cluster sealed its key.
    async fn if_good(
        &self,
        mac: Mac,
        stored: &IssuedCertificate,
        sealer: &Sealer,
    ) -> Result<Option<Credentials>, Declined> {
        let der = CertificateDer::from_pem_slice(stored.certificate.as_bytes())
            .map_err(|why| declined(500, why))?;
        let issuer = CertificateDer::from(stored.issuer.clone());
        let row = certificates::read(&der, std::slice::from_ref(&issuer))
            .map_err(|why| declined(500, why))?;
        let end = Period::of(&der)
            .map_err(|why| declined(500, why))?
            .not_after;
        let expires_at = Timestamp::from_millis(u64::try_from(end).unwrap_or_default() * 1000);
        let mut trusted = self.issuer.authorities();
        let is_known = trusted.contains(&issuer)
            || self
                .issuer
                .signers
                .authorities()
                .iter()
                .any(|one| one.certificate == issuer);
        let key = sealer.open(&place(mac), &stored.sealed_key);
        let Some(key) = key.filter(|_| is_known && self.issuer.signers.now() < expires_at) else {
            return Ok(None);
        };
        match self.status(mac, row).await? {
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

    /// Puts a certificate on record before anybody gets it, so that it can be found and revoked.
    async fn status(&self, mac: Mac, row: Certificate) -> Result<Status, Declined> {
        let (router, id) = (&self.issuer.router, row.id);
        if let Some(known) = router.certificate(&id).await.map_err(busy)? {
            return Ok(known.status);
        }
        // Its row was deleted, and that it is refused was not.
        if self.issuer.access.has_revoked(&id.to_string()) {
            return Ok(Status::Revoked);
        }
        let row = Certificate {
            device: Some(mac.device()),
            origin: Door::F2.word().to_owned(),
            ..row
        };
        match router.put_certificate(row, Expect::Nothing).await {
            // Another node has just done the same.
            Ok(_) | Err(CertificateError::Conflict(_)) => Ok(Status::Active),
            Err(CertificateError::Refused(why)) => Err(busy(why)),
        }
    }

    /// `false` if another node was quicker.
    async fn replace(
        &self,
        store: &ControllerStore,
        mac: Mac,
        before: Option<Record>,
        site: Option<&str>,
        sealer: &Sealer,
    ) -> Result<bool, Declined> {
        let key = self
            .issuer
            .keys
            .make(KeyKind::Rsa2048)
            .await
            .map_err(unsigned)?;
        // A new cluster takes its first authority into the catalog a moment after its ports open.
        let until = Instant::now() + AUTHORITY_WITHIN;
        while self.issuer.signers.authorities().is_empty() && Instant::now() < until {
            sleep(LOOK_EVERY).await;
        }
        let signed = key.request().map_err(SignError::from).and_then(|request| {
            self.issuer.signers.sign(&Wish {
                device: Some(&mac.device()),
                request: Some(&request),
                authority: None,
                site,
                life: self.valid_for,
            })
        });
        let signed = signed.map_err(|why| declined(500, why))?;
        let sealed_key = sealer.seal(&place(mac), &key.pem());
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

    /// What an address has, or else something new.
    pub fn issue(
        &self,
        mac: Mac,
        from: Option<IpAddr>,
    ) -> BoxFuture<'_, Result<Credentials, Declined>> {
        Box::pin(async move {
            let issued = Box::pin(self.credentials(mac)).await;
            let outcome = issued.as_ref().map(|(_, is_new)| *is_new);
            self.journal
                .of_controller(Some(&mac.device()), from, outcome);
            issued.map(|(credentials, _)| credentials)
        })
    }

    /// Notes a request that names no address.
    pub fn malformed(&self, why: &str, from: Option<IpAddr>) {
        self.journal
            .of_controller(None, from, Err(&declined(400, why)));
    }
}

/// Where a key is sealed for.
fn place(mac: Mac) -> String {
    format!("controller/{mac}/key")
}

fn declined(status: u16, why: impl std::fmt::Display) -> Declined {
    let why = why.to_string();
    Declined { status, why }
}

fn busy(why: Refused) -> Declined {
    declined(503, format!("{why}: try again"))
}

fn unsigned(why: Unsigned) -> Declined {
    match why {
        Unsigned::Unwritten(refused) => busy(refused),
        Unsigned::Nobody(_) | Unsigned::Unknown(_) | Unsigned::Failed(_) => declined(500, why),
    }
}
