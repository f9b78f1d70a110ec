//! Stores firmware files, and serves them by signed URLs and MQTT file streams.

pub(crate) mod availability;
mod files;
pub(crate) mod replication;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Weak},
};

use ring::hmac;
use tokio::sync::{Semaphore, watch};
use umbel_actors::ports::Clock;
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    artifacts::{
        Artifact,
        streams::{Rejection, Request, Response},
        urls::{self, SignedPath},
    },
    catalog::{Catalog, Kind},
    ids::{ClientId, Name},
    message::{Message, Qos},
    rollouts::Availability,
    time::Timestamp,
};
use umbel_mqtt::broker::{Broker, extensions::Artifacts};

pub use self::{files::Files, replication::start};
use crate::certificates::Vault;

/// File stream requests that wait for the disk. They hold no data yet.
const STREAM_REQUESTS_MAX: usize = 4_096;
/// Concurrent HTTPS downloads. They leave most connections of the listener to the API.
const DOWNLOADS_MAX: usize = 256;
const UNAVAILABLE: Rejection = (
    "InternalError",
    "this node does not have the file yet: retry",
);

pub struct ArtifactStore {
    pub files: Files,
    pub downloads: Arc<Semaphore>,
    stream_requests: Arc<Semaphore>,
    fetching: tokio::sync::Mutex<()>,
    availability: parking_lot::Mutex<Availability>,
    /// Signals an upload through this node. The upload of a lost file does not change the catalog.
    pub(crate) uploads: watch::Sender<()>,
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
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            stream_requests: Arc::new(Semaphore::new(STREAM_REQUESTS_MAX)),
            fetching: tokio::sync::Mutex::default(),
            availability: parking_lot::Mutex::default(),
            uploads: watch::Sender::new(()),
            catalog: Arc::downgrade(catalog),
            broker: Arc::downgrade(broker),
            clock: Arc::clone(clock),
        })
    }

    fn catalog(&self) -> Catalog {
        self.catalog
            .upgrade()
            .map(|store| CatalogStore::read(&store, Catalog::clone))
            .unwrap_or_default()
    }

    fn all(&self) -> Vec<Artifact> {
        self.named().into_values().collect()
    }

    pub(crate) fn named(&self) -> BTreeMap<Name, Artifact> {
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

    /// Whether the file is on this node's disk.
    pub async fn has(&self, artifact: &Artifact) -> bool {
        self.files.size(&artifact.sha256).await == Some(artifact.size)
    }

    /// Returns an artifact, and the key and text of its URL's signature. A URL is not valid for a later file of the same name.
    fn signing_input(&self, name: &Name, expires: u64) -> Option<(Artifact, hmac::Key, String)> {
        let (artifact, secret) = (
            self.catalog().artifact(name)?,
            Vault::known_sealing_key(self.catalog.upgrade()?.as_ref())?,
        );
        let text = format!(
            "artifact download {name} {} {expires}",
            hex::encode(artifact.sha256)
        );
        Some((
            artifact,
            hmac::Key::new(hmac::HMAC_SHA256, secret.expose()),
            text,
        ))
    }

    /// Returns the path and query of a download URL.
    pub fn sign(&self, name: &Name, until: Timestamp) -> Option<String> {
        let expires = until.seconds();
        let (_, key, text) = self.signing_input(name, expires)?;
        let path = SignedPath {
            artifact: name.clone(),
            expires,
            signature: hex::encode(hmac::sign(&key, text.as_bytes())),
        };
        Some(path.to_text())
    }

    /// Returns the artifact of a URL that is valid now.
    pub fn verify(&self, name: &Name, expires: &str, signature: &str) -> Option<Artifact> {
        let expires = expires
            .parse()
            .ok()
            .filter(|expires| self.clock.shared().seconds() < *expires)?;
        self.verify_signature(name, expires, signature)
    }

    fn verify_signature(&self, name: &Name, expires: u64, signature: &str) -> Option<Artifact> {
        let (artifact, key, text) = self.signing_input(name, expires)?;
        hmac::verify(&key, text.as_bytes(), &hex::decode(signature).ok()?)
            .ok()
            .map(|()| artifact)
    }

    async fn serve(&self, request: &Request) -> Result<Vec<Response>, Rejection> {
        let artifact = request
            .stream
            .parse()
            .ok()
            .and_then(|name| self.catalog().artifact(&name));
        let artifact = artifact.ok_or((
            "ResourceNotFound",
            "there is no artifact with the name of this stream",
        ))?;
        if request.is_describe {
            return Ok(vec![request.description(&artifact)]);
        }
        let (indexes, ranges): (Vec<_>, _) = request.blocks(artifact.size)?.into_iter().unzip();
        let blocks = self
            .files
            .read(&artifact.sha256, ranges)
            .await
            .map_err(|_missing| UNAVAILABLE)?;
        Ok(indexes
            .into_iter()
            .zip(blocks)
            .map(|(index, block)| request.data(index, &block))
            .collect())
    }

    fn respond(&self, client: &ClientId, (topic, payload): Response) {
        if let Some(broker) = self.broker.upgrade() {
            broker.send_direct(
                client,
                Message::from_cluster(topic, payload, Qos::AtMostOnce, self.clock.shared()),
            );
        }
    }
}

impl Artifacts for ArtifactStore {
    fn stream(self: Arc<Self>, client: ClientId, request: Request) {
        // Without artifacts, an application can serve these topics itself.
        if self.catalog().snapshot(Kind::Artifact).is_empty() {
            return;
        }
        let Ok(permit) = Arc::clone(&self.stream_requests).try_acquire_owned() else {
            return self.respond(
                &client,
                request.rejected(("RequestThrottled", "too many downloads: retry")),
            );
        };
        tokio::spawn(async move {
            for response in self
                .serve(&request)
                .await
                .unwrap_or_else(|rejection| vec![request.rejected(rejection)])
            {
                self.respond(&client, response);
            }
            drop(permit);
        });
    }

    fn fill_urls(&self, document: &str) -> Option<String> {
        urls::fill(document, |name, lifetime| {
            self.sign(name, self.clock.shared() + lifetime)
        })
    }

    fn renew_urls(&self, document: &str, signed_at: Timestamp) -> String {
        urls::renew(document, |path| {
            // The signature covers the digest, so a renewed URL never leads to another file.
            self.verify_signature(&path.artifact, path.expires, &path.signature)?;
            let expiry = Timestamp::from_millis(path.expires.saturating_mul(1_000));
            self.sign(
                &path.artifact,
                expiry + self.clock.shared().since(signed_at),
            )
        })
    }
}
