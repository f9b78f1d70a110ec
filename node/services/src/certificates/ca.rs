//! CAs whose private keys are stored in the catalog, so that every node can sign with them.
//!
//! A key is imported once, over the API or from the directory of a new cluster's first node, and is
//! encrypted before it is stored or replicated ([`SecretCipher`]). The CAs' catalog entries
//! determine which CA signs a certificate ([`select_ca`]).

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use thiserror::Error;
use umbel_actors::ports::{BoxFuture, Clock};
use umbel_cluster::meta::{CatalogError, CatalogStore};
use umbel_core::{
    catalog::{Catalog, Kind},
    certificates::KeyKind,
    cluster::Secret,
    ids::{DeviceId, Name},
    provisioning::CaSpec,
    time::Timestamp,
};
use umbel_pki::{SignedCertificate, Signer, SignerError, SigningRequest, has_signed};

use super::ca_selection::{CatalogCa, select_bootstrap_ca, select_ca};
use crate::{catalog::SecretCipher, identity::ClientCaStore, users::CatalogAccess};

/// Access to the catalog and the cluster's sealing key.
pub trait Vault: CatalogAccess {
    /// Returns the sealing key, which encrypts secrets, if it exists.
    fn known_sealing_key(&self) -> Option<Secret>;
    /// Returns the sealing key, creating it if necessary.
    fn sealing_key(&self) -> BoxFuture<'_, Result<Secret, CatalogError>>;
}

impl Vault for CatalogStore {
    fn known_sealing_key(&self) -> Option<Secret> {
        Self::local_encryption_key(self)
    }

    fn sealing_key(&self) -> BoxFuture<'_, Result<Secret, CatalogError>> {
        Box::pin(Self::encryption_key(self))
    }
}

/// The parameters of a device certificate to issue.
#[derive(Debug)]
pub struct IssueRequest<'a> {
    /// The subject, or `None` if the certificate is assigned to a device later.
    pub device: Option<&'a DeviceId>,
    /// The device's CSR. If `None`, a key is generated.
    pub request: Option<&'a SigningRequest>,
    /// The issuing CA. If `None`, it is chosen by site.
    pub authority: Option<&'a Name>,
    /// The device's site.
    pub site: Option<&'a str>,
    /// The validity period.
    pub life: Duration,
}

/// An issued device certificate. Does not implement `Debug`, because it may hold a private key.
pub struct IssuedCertificate {
    pub certificate: SignedCertificate,
    /// The private key, if it was generated here. It is returned once and never stored.
    pub key: Option<String>,
    /// The name of the issuing CA.
    pub authority: Name,
    /// The certificate of the issuing CA.
    pub issuer: CertificateDer<'static>,
}

#[derive(Debug, Error)]
pub enum SignError {
    /// No CA is eligible to sign.
    #[error(
        "no CA in the catalog can sign for {0}: create one with `umbel ca create NAME`, or import one with `umbel ca import NAME`"
    )]
    NoEligibleCa(String),
    /// The requested CA cannot sign.
    #[error("the CA `{0}` is not in the catalog, has no key there, or has expired")]
    UnusableCa(Name),
    /// No CA can sign bootstrap certificates.
    #[error(
        "no bootstrap CA has its key in the catalog: `umbel ca create NAME --bootstrap` creates one"
    )]
    NoBootstrap,
    /// The CA's key was encrypted by another cluster.
    #[error(
        "the key of the CA `{0}` was encrypted by another cluster, as after a restore from a \
         backup without a passphrase: import it again with `umbel ca import {0}`"
    )]
    UndecryptableKey(Name),
    #[error(transparent)]
    Signer(#[from] SignerError),
}

/// Signs certificates with the CAs in the catalog.
pub struct Signers {
    pub(super) vault: Arc<dyn Vault>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) trusted: ClientCaStore,
    known: Mutex<Arc<Vec<CatalogCa>>>,
}

impl Signers {
    /// `trusted` holds the CAs that are trusted for device authentication.
    pub fn new(vault: Arc<dyn Vault>, clock: Arc<dyn Clock>, trusted: ClientCaStore) -> Self {
        Self {
            vault,
            clock,
            trusted,
            known: Mutex::default(),
        }
    }

    /// Whether a CA can sign for devices without a site.
    pub(crate) fn can_sign(&self) -> bool {
        self.check_ca(None).is_ok()
    }

    /// Checks that a CA can sign for the devices of a site.
    pub(crate) fn check_ca(&self, site: Option<&str>) -> Result<(), SignError> {
        let trusts = |certificate: &CertificateDer<'_>| self.trusted.contains(certificate);
        match select_ca(&self.catalog_cas(), None, site, (self.now(), &trusts)) {
            Some(_) => Ok(()),
            None => Err(no_eligible_ca(site)),
        }
    }

    /// Signs a certificate for a device.
    pub fn sign(&self, wish: &IssueRequest<'_>) -> Result<IssuedCertificate, SignError> {
        let now = self.clock.wall();
        let all = self.catalog_cas();
        let trusts = |certificate: &CertificateDer<'_>| self.trusted.contains(certificate);
        let chosen = select_ca(&all, wish.authority, wish.site, (now, &trusts));
        let chosen = chosen.ok_or_else(|| match wish.authority {
            Some(name) => SignError::UnusableCa(name.clone()),
            None => no_eligible_ca(wish.site),
        })?;
        let signer = self.signer(chosen)?;
        let (certificate, key) = match (wish.device, wish.request) {
            (Some(device), Some(request)) => {
                let made = signer.sign_device(device, request, wish.life, now)?;
                (made, None)
            },
            (None, Some(request)) => (signer.sign_unnamed(request, wish.life, now)?, None),
            (Some(device), None) => {
                let (made, key) = signer.issue_device(device, wish.life, now)?;
                (made, Some(key))
            },
            (None, None) => {
                let (made, key) = signer.issue_unnamed(wish.life, now)?;
                (made, Some(key))
            },
        };
        Ok(IssuedCertificate {
            certificate,
            key,
            authority: chosen.name.clone(),
            issuer: chosen.certificate.clone(),
        })
    }

    /// Renews a server certificate. Returns `None` if the catalog does not hold its issuer's key.
    pub fn renew_server(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Option<Result<SignedCertificate, SignError>> {
        let all = self.catalog_cas();
        let mut able = all.iter().filter(|one| one.authority.key.is_some());
        let signer = able.find(|one| has_signed(&one.certificate, certificate))?;
        let signer = self.signer(signer);
        Some(signer.and_then(|signer| Ok(signer.renew_server(certificate, self.now())?)))
    }

    /// The type of key to generate for a device of this site.
    pub(crate) fn device_keys(&self, site: Option<&str>) -> KeyKind {
        let all = self.catalog_cas();
        let trusts = |certificate: &CertificateDer<'_>| self.trusted.contains(certificate);
        let chosen = select_ca(&all, None, site, (self.now(), &trusts));
        chosen.map_or_else(KeyKind::default, |chosen| chosen.authority.device_keys)
    }

    /// Issues a claim certificate for one provisioning template, and returns it with its private
    /// key.
    pub fn issue_claim(
        &self,
        template: &Name,
        life: Duration,
    ) -> Result<(SignedCertificate, String), SignError> {
        let now = self.clock.wall();
        let all = self.catalog_cas();
        let chosen = select_bootstrap_ca(&all, now).ok_or(SignError::NoBootstrap)?;
        let signer = self.signer(chosen)?;
        Ok(signer.issue_claim(template.as_str(), life, now)?)
    }

    /// Returns the CAs currently in the catalog. Unchanged CAs keep their cached decrypted key.
    pub fn catalog_cas(&self) -> Arc<Vec<CatalogCa>> {
        let mut known = self.known.lock();
        let mut fresh = None;
        self.vault.read(&mut |catalog| {
            let all = || catalog.list(Kind::Authority, None);
            let is_same = all().count() == known.len()
                && all()
                    .zip(known.iter())
                    .all(|((name, resource), known)| known.is_revision(name, resource.revision));
            if !is_same {
                fresh = Some(read(catalog, &known));
            }
        });
        if let Some(fresh) = fresh {
            *known = Arc::new(fresh);
        }
        Arc::clone(&known)
    }

    pub(super) fn signer(&self, known: &CatalogCa) -> Result<Arc<Signer>, SignError> {
        if let Some(signer) = known.signer.get() {
            return Ok(Arc::clone(signer));
        }
        let sealed = || SignError::UndecryptableKey(known.name.clone());
        let key = known.authority.key.as_deref().unwrap_or_default();
        let key = self.decrypt_key(&known.name, key).ok_or_else(sealed)?;
        let signer = Arc::new(Signer::read(&known.authority.certificate, &key)?);
        Ok(Arc::clone(known.signer.get_or_init(|| signer)))
    }

    /// Returns the wall-clock time used for certificate validity.
    pub fn now(&self) -> Timestamp {
        self.clock.wall()
    }

    /// Runs `read` on the catalog.
    pub fn read_catalog<T>(&self, read: impl FnOnce(&Catalog) -> Option<T>) -> Option<T> {
        let (mut read, mut found) = (Some(read), None);
        self.vault.read(&mut |catalog| {
            found = read.take().and_then(|read| read(catalog));
        });
        found
    }

    pub(crate) fn vault(&self) -> Arc<dyn Vault> {
        Arc::clone(&self.vault)
    }

    /// Returns the cipher for cluster-wide secrets, if the sealing key exists.
    pub(crate) fn cipher(&self) -> Option<SecretCipher> {
        SecretCipher::new(&self.vault.known_sealing_key()?)
    }

    /// Returns the cipher for cluster-wide secrets, creating the sealing key if necessary.
    pub(crate) async fn ensure_cipher(&self) -> Result<SecretCipher, String> {
        let key = self
            .vault
            .sealing_key()
            .await
            .map_err(|why| why.to_string())?;
        SecretCipher::new(&key).ok_or_else(|| "the cluster's sealing key is invalid".to_owned())
    }

    pub(super) fn decrypt_key(&self, name: &Name, sealed: &str) -> Option<String> {
        let key = self.vault.known_sealing_key()?;
        SecretCipher::new(&key)?.decrypt(&key_aad(name), sealed)
    }
}

fn no_eligible_ca(site: Option<&str>) -> SignError {
    SignError::NoEligibleCa(match site {
        Some(site) => format!("devices of {site}"),
        None => "devices without a site".to_owned(),
    })
}

fn read(catalog: &Catalog, before: &[CatalogCa]) -> Vec<CatalogCa> {
    let all = catalog.list(Kind::Authority, None);
    all.filter_map(|(name, resource)| {
        let same = before
            .iter()
            .find(|one| one.is_revision(name, resource.revision));
        same.cloned().or_else(|| {
            let authority = CaSpec::from_resource(resource)?;
            CatalogCa::new(name.clone(), resource.revision, authority)
        })
    })
    .collect()
}

/// Returns the associated data with which a CA's key is encrypted.
pub(super) fn key_aad(name: &Name) -> String {
    format!("authority/{name}/key")
}
