//! Authorities of the catalog whose keys are in it: every node signs with them.
//!
//! A key comes in once, over the API or from the folder of a new cluster's first node, and is sealed before it goes anywhere
//! ([`Sealer`]). Which authority signs for whom follows from what the catalog says of them ([`choose`]).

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
    provisioning::Authority,
    time::Timestamp,
};
use umbel_pki::{Signed, Signer, SignerError, SigningRequest, has_signed};

use super::ca_selection::{Known, choose, for_bootstrap};
use crate::{catalog::Sealer, identity::Authorities, users::Records};

/// What authorities need of the cluster.
pub trait Vault: Records {
    /// The key that seals secrets, if there is one.
    fn known_sealing_key(&self) -> Option<Secret>;
    /// The key that seals secrets, made if there is none.
    fn sealing_key(&self) -> BoxFuture<'_, Result<Secret, CatalogError>>;
}

impl Vault for CatalogStore {
    fn known_sealing_key(&self) -> Option<Secret> {
        Self::known_sealing_key(self)
    }

    fn sealing_key(&self) -> BoxFuture<'_, Result<Secret, CatalogError>> {
        Box::pin(Self::sealing_key(self))
    }
}

/// What is to be signed.
#[derive(Debug)]
pub struct Wish<'a> {
    /// Whose certificate it will be; none if the device gets its name later.
    pub device: Option<&'a DeviceId>,
    /// The key that the device has; without one a key is made.
    pub request: Option<&'a SigningRequest>,
    /// Who is to sign; without a name it follows from the site.
    pub authority: Option<&'a Name>,
    /// Where the device is.
    pub site: Option<&'a str>,
    /// For how long it is to be good.
    pub life: Duration,
}

/// A certificate for a device. There is no `Debug`, because of the key.
pub struct Issued {
    /// The certificate.
    pub certificate: Signed,
    /// The key, if it was made here. It is told once and kept nowhere.
    pub key: Option<String>,
    /// Who signed.
    pub authority: Name,
    /// The certificate of who signed.
    pub issuer: CertificateDer<'static>,
}

/// Why nothing was signed.
#[derive(Debug, Error)]
pub enum SignError {
    /// Nobody can sign this.
    #[error(
        "no CA in the catalog can sign for {0}: create one with `umbel ca create NAME`, or import one with `umbel ca import NAME`"
    )]
    Nobody(String),
    /// The named one cannot.
    #[error("the CA `{0}` is not in the catalog, has no key there, or has expired")]
    Cannot(Name),
    /// Nobody can sign certificates for bootstrap.
    #[error(
        "no bootstrap CA has its key in the catalog: `umbel ca create NAME --bootstrap` creates one"
    )]
    NoBootstrap,
    /// Its key was sealed in another cluster.
    #[error(
        "the key of the CA `{0}` was encrypted by another cluster, as after a restore from a \
         backup without a passphrase: import it again with `umbel ca import {0}`"
    )]
    Sealed(Name),
    /// The authority did not.
    #[error(transparent)]
    Signer(#[from] SignerError),
}

/// Signs with the authorities of the catalog.
pub struct Signers {
    pub(super) vault: Arc<dyn Vault>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) trusted: Authorities,
    known: Mutex<Arc<Vec<Known>>>,
}

impl Signers {
    /// `trusted` are those whose devices are let in.
    pub fn new(vault: Arc<dyn Vault>, clock: Arc<dyn Clock>, trusted: Authorities) -> Self {
        Self {
            vault,
            clock,
            trusted,
            known: Mutex::default(),
        }
    }

    /// Signs a certificate for a device.
    pub fn sign(&self, wish: &Wish<'_>) -> Result<Issued, SignError> {
        let now = self.clock.wall();
        let all = self.authorities();
        let trusts = |certificate: &CertificateDer<'_>| self.trusted.has(certificate);
        let chosen = choose(&all, wish.authority, wish.site, (now, &trusts));
        let chosen = chosen.ok_or_else(|| match (wish.authority, wish.site) {
            (Some(name), _) => SignError::Cannot(name.clone()),
            (None, Some(site)) => SignError::Nobody(format!("devices of {site}")),
            (None, None) => SignError::Nobody("devices without a site".to_owned()),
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
        Ok(Issued {
            certificate,
            key,
            authority: chosen.name.clone(),
            issuer: chosen.certificate.clone(),
        })
    }

    /// Renews the certificate of a server. `None` if it was signed by nobody whose key is here.
    pub fn renew_server(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Option<Result<Signed, SignError>> {
        let all = self.authorities();
        let mut able = all.iter().filter(|one| one.authority.key.is_some());
        let signer = able.find(|one| has_signed(&one.certificate, certificate))?;
        let signer = self.signer(signer);
        Some(signer.and_then(|signer| Ok(signer.renew_server(certificate, self.now())?)))
    }

    /// The type of key to generate for a device of this site.
    pub(crate) fn device_keys(&self, site: Option<&str>) -> KeyKind {
        let all = self.authorities();
        let trusts = |certificate: &CertificateDer<'_>| self.trusted.has(certificate);
        let chosen = choose(&all, None, site, (self.now(), &trusts));
        chosen.map_or_else(KeyKind::default, |chosen| chosen.authority.device_keys)
    }

    /// Signs a certificate that asks for identities by one template, for so long; with it comes its key.
    pub fn claim(&self, template: &Name, life: Duration) -> Result<(Signed, String), SignError> {
        let now = self.clock.wall();
        let all = self.authorities();
        let chosen = for_bootstrap(&all, now).ok_or(SignError::NoBootstrap)?;
        let signer = self.signer(chosen)?;
        Ok(signer.issue_claim(template.as_str(), life, now)?)
    }

    /// The authorities as the catalog has them now. What did not change keeps its key opened.
    pub fn authorities(&self) -> Arc<Vec<Known>> {
        let mut known = self.known.lock();
        let mut fresh = None;
        self.vault.read(&mut |catalog| {
            let all = || catalog.list(Kind::Authority, None);
            let is_same = all().count() == known.len()
                && all()
                    .zip(known.iter())
                    .all(|((name, resource), known)| known.is(name, resource.revision));
            if !is_same {
                fresh = Some(read(catalog, &known));
            }
        });
        if let Some(fresh) = fresh {
            *known = Arc::new(fresh);
        }
        Arc::clone(&known)
    }

    pub(super) fn signer(&self, known: &Known) -> Result<Arc<Signer>, SignError> {
        if let Some(signer) = known.signer.get() {
            return Ok(Arc::clone(signer));
        }
        let sealed = || SignError::Sealed(known.name.clone());
        let key = known.authority.key.as_deref().unwrap_or_default();
        let key = self.open(&known.name, key).ok_or_else(sealed)?;
        let signer = Arc::new(Signer::read(&known.authority.certificate, &key)?);
        Ok(Arc::clone(known.signer.get_or_init(|| signer)))
    }

    /// Now, as certificates have it.
    pub fn now(&self) -> Timestamp {
        self.clock.wall()
    }

    /// Shows what people defined.
    pub fn read<T>(&self, read: impl FnOnce(&Catalog) -> Option<T>) -> Option<T> {
        let (mut read, mut found) = (Some(read), None);
        self.vault.read(&mut |catalog| {
            found = read.take().and_then(|read| read(catalog));
        });
        found
    }

    /// Where the key of the cluster is.
    pub(crate) fn vault(&self) -> Arc<dyn Vault> {
        Arc::clone(&self.vault)
    }

    /// What seals texts for all nodes, if there is a key for it.
    pub(crate) fn sealer(&self) -> Option<Sealer> {
        Sealer::new(&self.vault.known_sealing_key()?)
    }

    /// The same; the key is made if there is none.
    pub(crate) async fn made_sealer(&self) -> Result<Sealer, String> {
        let key = self
            .vault
            .sealing_key()
            .await
            .map_err(|why| why.to_string())?;
        Sealer::new(&key).ok_or_else(|| "the cluster's sealing key is invalid".to_owned())
    }

    pub(super) fn open(&self, name: &Name, sealed: &str) -> Option<String> {
        let key = self.vault.known_sealing_key()?;
        Sealer::new(&key)?.open(&place(name), sealed)
    }
}

fn read(catalog: &Catalog, before: &[Known]) -> Vec<Known> {
    let all = catalog.list(Kind::Authority, None);
    all.filter_map(|(name, resource)| {
        let same = before.iter().find(|one| one.is(name, resource.revision));
        same.cloned().or_else(|| {
            let authority = Authority::of(resource)?;
            Known::new(name.clone(), resource.revision, authority)
        })
    })
    .collect()
}

/// Where a key is sealed for.
pub(super) fn place(name: &Name) -> String {
    format!("authority/{name}/key")
}
