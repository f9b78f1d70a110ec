//! Stores firmware files, and serves them by signed URLs and MQTT file streams.

pub(crate) mod availability;
mod files;
pub(crate) mod replication;
mod signature;
pub(crate) mod status;
mod streams;
mod type_cache;
mod verification;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, OnceLock, Weak},
};

use ring::hmac;
use tokio::sync::watch;
use umbel_actors::ports::Clock;
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    artifacts::{
        Artifact,
        streams::Request,
        urls::{self, SignedPath},
    },
    catalog::{Catalog, Kind},
    ids::{ClientId, DeviceId, Name},
    rollouts::Availability,
    time::Timestamp,
};
use umbel_mqtt::broker::{Broker, extensions::Artifacts};

use self::signature::UrlSigner;
pub use self::{
    files::Files,
    replication::start,
    signature::{DeviceTag, VerifiedUrl},
    status::ArtifactStatus,
};
use crate::{certificates::Vault, identity::AccessControl};

pub struct ArtifactStore {
    pub files: Files,
    stream_requests: parking_lot::Mutex<streams::RequestQueues>,
    /// Looks up the types of devices.
    access: OnceLock<Weak<AccessControl>>,
    device_types: parking_lot::Mutex<type_cache::TypeCache>,
    fetch_lock: tokio::sync::Mutex<()>,
    availability: parking_lot::Mutex<Availability>,
    /// Signals an upload through this node. The upload of a lost file does not change the catalog.
    pub(crate) upload_signal: watch::Sender<()>,
    /// Weak, because the broker holds this store.
    catalog: Weak<CatalogStore>,
    broker: Weak<Broker>,
    clock: Arc<dyn Clock>,
}

impl ArtifactStore {
    pub fn new(
        data_dir: &Path,
        catalog: &Arc<CatalogStore>,
        broker: &Arc<Broker>,
        clock: &Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            files: Files::new(data_dir),
            access: OnceLock::new(),
            device_types: parking_lot::Mutex::default(),
            stream_requests: parking_lot::Mutex::new(streams::RequestQueues::new()),
            fetch_lock: tokio::sync::Mutex::default(),
            availability: parking_lot::Mutex::default(),
            upload_signal: watch::Sender::new(()),
            catalog: Arc::downgrade(catalog),
            broker: Arc::downgrade(broker),
            clock: Arc::clone(clock),
        })
    }

    fn catalog(&self) -> Catalog {
        self.catalog
            .upgrade()
            .map_or_default(|store| CatalogStore::read(&store, Catalog::clone))
    }

    fn all(&self) -> Vec<Artifact> {
        self.artifacts_by_name().into_values().collect()
    }

    pub(crate) fn artifacts_by_name(&self) -> BTreeMap<Name, Artifact> {
        let catalog = self.catalog();
        catalog
            .list(Kind::Artifact, None)
            .filter_map(|(name, _)| Some((name.clone(), catalog.artifact(name)?)))
            .collect()
    }

    /// Returns the last known obstacles to the downloads of rollouts.
    pub fn availability(&self) -> Availability {
        self.availability.lock().clone()
    }

    /// Whether this node has an intact replica.
    pub async fn has_intact_file(&self, artifact: &Artifact) -> bool {
        self.files.is_intact(&artifact.sha256, artifact.size).await
    }

    /// The signed text has the digest, so a URL is not valid for a later file of the same name.
    fn signer(&self, name: &Name, expires_at_seconds: u64) -> Option<UrlSigner> {
        let artifact = self.catalog().artifact(name)?;
        let secret = Vault::known_sealing_key(self.catalog.upgrade()?.as_ref())?;
        let digest = hex::encode(artifact.sha256);
        Some(UrlSigner {
            artifact,
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.expose()),
            string_to_sign: format!("artifact download {name} {digest} {expires_at_seconds}"),
        })
    }

    /// Returns the path and query of a download URL that names no device.
    pub fn sign(&self, name: &Name, expires_at: Timestamp) -> Option<String> {
        self.sign_for(name, expires_at, |_| None)
    }

    fn sign_for(
        &self,
        name: &Name,
        expires_at: Timestamp,
        device_tag: impl FnOnce(&UrlSigner) -> Option<DeviceTag>,
    ) -> Option<String> {
        let signer = self.signer(name, expires_at.seconds())?;
        let path = SignedPath {
            artifact: name.clone(),
            expires: expires_at.seconds(),
            signature: hex::encode(signer.sign(device_tag(&signer))),
        };
        Some(path.to_text())
    }

    /// Returns `None` unless the URL is valid now.
    pub fn verify(&self, path: &SignedPath) -> Option<VerifiedUrl> {
        self.verify_signature(path)
            .filter(|_| self.clock.shared().seconds() < path.expires)
    }

    fn verify_signature(&self, path: &SignedPath) -> Option<VerifiedUrl> {
        self.signer(&path.artifact, path.expires)?
            .verify(&hex::decode(&path.signature).ok()?)
    }
}

impl Artifacts for ArtifactStore {
    fn stream(self: Arc<Self>, client: ClientId, request: Request) {
        // Without artifacts, an application can serve these topics itself.
        if self.catalog().snapshot(Kind::Artifact).is_empty() {
            return;
        }
        self.enqueue(client, request);
    }

    fn fill_urls(&self, document: &str, device: &DeviceId) -> Option<String> {
        urls::fill_placeholders(document, |name, lifetime| {
            self.sign_for(name, self.clock.shared() + lifetime, |signer| {
                signer.tag(device)
            })
        })
    }

    fn renew_urls(&self, document: &str, signed_at: Timestamp) -> String {
        urls::renew_signed_paths(document, |path| {
            // The signature covers the digest, so a renewed URL never leads to another file.
            let url = self.verify_signature(path)?;
            let expiry = Timestamp::from_millis(path.expires.saturating_mul(1_000));
            self.sign_for(
                &path.artifact,
                expiry + self.clock.shared().since(signed_at),
                |_| url.device,
            )
        })
    }
}
