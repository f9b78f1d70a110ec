//! The certificate that all cameras share. It is made when the first of them asks, lies sealed in the cluster, and gets a
//! successor when it is revoked, is due, or its authority is trusted no more.

use std::{path::PathBuf, sync::Arc, time::Duration};

use ring::hmac;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, task::spawn_blocking};
use umbel_actors::{KvStore, Refused, ports::BoxFuture};
use umbel_core::{
    certificates::{Certificate, Expect, KeyKind},
    cluster::Secret,
    ids::DeviceId,
    time::Timestamp,
};
use umbel_pki::{NewKey, Period, certificate_id, load_certificates};

use crate::{
    catalog::Sealer,
    certificates::{CertificateIssuer, Vault, Wish, read},
};

/// The profile lets in who shows this.
const COMMON_NAME: &str = "camera_client";
/// A camera may ask once and never again.
const LIFE: Duration = Duration::from_hours(24 * 3650);
/// Its key among the values of the cluster, and the place that it is sealed for.
const PLACE: &str = "cameras/certificate";
/// What the key of the cluster signs to give that of upload addresses, and for nothing else.
const UPLOADS: &[u8] = b"umbel/camera-uploads";

/// The shared camera certificate, and the key that signs upload URLs.
pub struct CameraSecrets {
    issuer: Arc<CertificateIssuer>,
    vault: Arc<dyn Vault>,
    /// The file of those who cameras are to trust.
    ca: PathBuf,
    /// A thousand cameras may come at once, and one key is enough.
    making: Mutex<()>,
}

/// As it is sealed, in PEM.
#[derive(Serialize, Deserialize)]
struct Pair {
    certificate: String,
    key: String,
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unavailable(why: impl ToString) -> NoSecret {
    NoSecret::Unavailable(why.to_string())
}

impl CameraSecrets {
    pub fn new(issuer: Arc<CertificateIssuer>, vault: Arc<dyn Vault>, ca: PathBuf) -> Self {
        Self {
            issuer,
            vault,
            ca,
            making: Mutex::default(),
        }
    }

    async fn cluster_key(&self) -> Result<Secret, NoSecret> {
        match self.vault.known_sealing_key() {
            Some(key) => Ok(key),
            None => self.vault.sealing_key().await.map_err(unavailable),
        }
    }

    async fn pair(&self) -> Result<Pair, NoSecret> {
        let cipher = Sealer::new(&self.cluster_key().await?);
        let cipher = cipher.ok_or_else(|| unavailable("the sealing key cannot be used"))?;
        let values = self.issuer.router.kv().map_err(unavailable)?;
        let good = |sealed: Option<&str>| {
            let pair = serde_json::from_str(&cipher.open(PLACE, sealed?)?).ok();
            pair.filter(|pair| self.is_good(pair))
        };
        if let Some(pair) = good(values.get(PLACE).await.map_err(unavailable)?.as_deref()) {
            return Ok(pair);
        }
        let _alone = self.making.lock().await;
        let stored = values.get(PLACE).await.map_err(unavailable)?;
        if let Some(pair) = good(stored.as_deref()) {
            return Ok(pair);
        }
        let (pair, ends_at) = self.make().await?;
        let text = serde_json::to_string(&pair).map_err(unavailable)?;
        let sealed = cipher.seal(PLACE, &text);
        let sealed = sealed.ok_or_else(|| unavailable("the key cannot be encrypted"))?;
        // Another node may have been faster: then its certificate is the one.
        let kept = values.swap(PLACE, stored, sealed, ends_at).await;
        let kept = good(kept.map_err(unavailable)?.as_deref());
        kept.ok_or_else(|| unavailable("this node does not trust the CA that signed it"))
    }

    fn is_good(&self, pair: &Pair) -> bool {
        let Ok(der) = CertificateDer::from_pem_slice(pair.certificate.as_bytes()) else {
            return false;
        };
        let (access, now) = (&self.issuer.access, self.issuer.signers.now());
        Period::of(&der).is_ok_and(|period| now < period.renewal_due())
            && !access.has_revoked(&certificate_id(&der).to_string())
            && access.authorities().judge(&[der], now).is_ok()
    }

    /// A new one, and its end. It is on record before anybody has it, so that it can be found and revoked.
    async fn make(&self) -> Result<(Pair, Timestamp), NoSecret> {
        let name = DeviceId::parse(COMMON_NAME).map_err(unavailable)?;
        let key = spawn_blocking(|| NewKey::make(KeyKind::Rsa2048)).await;
        let key = key.map_err(unavailable)?.map_err(unavailable)?;
        let issued = self.issuer.signers.sign(&Wish {
            device: Some(&name),
            request: Some(&key.request().map_err(unavailable)?),
            authority: None,
            site: None,
            life: LIFE,
        });
        let issued = issued.map_err(|why| NoSecret::Missing(why.to_string()))?;
        let row = read(
            &issued.certificate.der,
            std::slice::from_ref(&issued.issuer),
        );
        let row = Certificate {
            device: Some(name),
            origin: "cameras".to_owned(),
            ..row.map_err(unavailable)?
        };
        let row = self
            .issuer
            .router
            .put_certificate(row, Expect::Anything)
            .await;
        let row = row.map_err(unavailable)?;
        tracing::info!(certificate = %row.id, authority = %issued.authority, "issued a new shared camera certificate");
        let pair = Pair {
            certificate: issued.certificate.pem,
            key: key.pem(),
        };
        Ok((pair, row.not_after))
    }

    /// What cameras connect with.
    pub fn credentials(&self) -> BoxFuture<'_, Result<Credentials, NoSecret>> {
        Box::pin(async move {
            let file = self.ca.clone();
            // Written anew from what was read: a key may lie in the same file.
            let ca = spawn_blocking(move || load_certificates(&file)).await;
            let ca = ca.map_err(unavailable)?.map_err(|error| {
                tracing::warn!(%error, "cannot read the CA file for cameras: check `cameras.ca` or `tls.ca`");
                NoSecret::Missing("the file of `cameras.ca` or `tls.ca` cannot be read".to_owned())
            })?;
            let Pair { certificate, key } = self.pair().await?;
            Ok(Credentials {
                certificate,
                key,
                ca: ca.iter().map(umbel_pki::pem).collect(),
            })
        })
    }

    /// Where it is noted which of them were used.
    pub fn used(&self) -> Result<KvStore, Refused> {
        self.issuer.router.kv()
    }

    /// What upload addresses are signed with.
    pub fn upload_key(&self) -> BoxFuture<'_, Result<hmac::Key, NoSecret>> {
        Box::pin(async move {
            let key = hmac::Key::new(hmac::HMAC_SHA256, self.cluster_key().await?.expose());
            let derived = hmac::sign(&key, UPLOADS);
            Ok(hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref()))
        })
    }
}

/// What a camera connects to MQTT with, in PEM. There is no `Debug`, because of the key.
pub struct Credentials {
    /// The certificate of all cameras.
    pub certificate: String,
    /// Its key.
    pub key: String,
    /// Who signed the broker's certificate.
    pub ca: String,
}

/// Why there are no secrets for cameras.
#[derive(Debug)]
pub enum NoSecret {
    /// Until an operator does what this says.
    Missing(String),
    /// For now.
    Unavailable(String),
}
