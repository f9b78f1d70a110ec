//! A node's cluster identity, stored in one file that `init` or `join` creates.
//!
//! It holds all that is needed to contact peers: the node's certificate and key, the CA and the
//! last known gossip keys. A single file makes updates atomic. Only its owner can read it.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use umbel_core::{
    cluster::{ClusterCa, ClusterId, ClusterMap, Init, Profile, Secret},
    ids::NodeId,
    time::Timestamp,
};

use super::certificates::{self, CertificateError};

/// Folder below the data directory.
const FOLDER: &str = "cluster";
const FILE: &str = "identity.json";
/// File with the private key of a node whose join is pending.
const PENDING_KEY_FILE: &str = "joining.key";
/// Format of the file.
const FORMAT: u8 = 1;

/// A failure to load or create the identity.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// The file could not be read or written.
    #[error("{path}")]
    File { path: PathBuf, source: io::Error },
    /// The file is malformed or from a newer release.
    #[error("{path}: {detail}")]
    Content { path: PathBuf, detail: String },
    /// The node belongs to a cluster already; that is never overwritten.
    #[error(
        "{path} exists: this node belongs to a cluster already, so start it instead. If it was removed from \
         its cluster, use an empty data directory"
    )]
    Exists { path: PathBuf },
    /// Key or certificate generation failed.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// A node's identity and credentials in its cluster. `Debug` redacts the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    pub shards: u16,
    /// The cluster CA certificate (DER).
    pub ca_certificate: Vec<u8>,
    /// This node's certificate (DER).
    pub certificate: Vec<u8>,
    /// This node's private key (PKCS #8 DER).
    pub key: Secret,
    /// The gossip keys, by number; 32 bytes each.
    pub gossip_keys: Vec<(u32, Secret)>,
    /// ID of the gossip key used for sending.
    pub active_key_id: u32,
    /// The last known peer addresses, used at startup.
    pub peers: Vec<(NodeId, SocketAddr)>,
    /// Bootstrap data. [`ClusterIdentity::update_from_map`] clears it once the cluster exists.
    pub bootstrap: Option<BootstrapData>,
}

/// Data that only the first node holds, until it is stored in the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapData {
    /// The CA's private key (PKCS #8 DER).
    pub ca_key: Secret,
    pub created_at: Timestamp,
}

impl ClusterIdentity {
    /// Creates the identity of a new cluster's first node. `node` is 1, or the node's ID in
    /// standalone mode.
    pub fn init(
        data_dir: &Path,
        node: NodeId,
        shard_count: u16,
        now: Timestamp,
    ) -> Result<Self, IdentityError> {
        let path = path(data_dir);
        if path.exists() {
            return Err(IdentityError::Exists { path });
        }

        let mut rng = rand::rng();
        let cluster = ClusterId(rng.random());
        let ca = certificates::generate_ca(cluster, now)?;
        let key = certificates::generate_key()?;
        let certificate = certificates::issue(&ca, cluster, node, &key.public, now)?;
        let gossip_key: [u8; 32] = rng.random();

        let identity = Self {
            cluster,
            node,
            shards: shard_count,
            ca_certificate: ca.certificate,
            certificate,
            key: key.secret,
            gossip_keys: vec![(1, Secret::new(gossip_key.to_vec()))],
            active_key_id: 1,
            peers: Vec::new(),
            bootstrap: Some(BootstrapData {
                ca_key: ca.key,
                created_at: now,
            }),
        };
        identity.save(data_dir)?;
        Ok(identity)
    }

    /// The identity in a data directory; `None` if its node belongs to no cluster.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = path(data_dir);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(IdentityError::File { path, source }),
        };
        let identity = parse(&bytes).map_err(|detail| IdentityError::Content { path, detail })?;
        Ok(Some(identity))
    }

    /// Saves the identity atomically.
    pub fn save(&self, data_dir: &Path) -> Result<(), IdentityError> {
        let path = path(data_dir);
        let content = Stored::from(self);
        let text = serde_json::to_vec_pretty(&content).map_err(|error| IdentityError::Content {
            path: path.clone(),
            detail: error.to_string(),
        })?;
        write_atomically(&path, &text).map_err(|source| IdentityError::File { path, source })
    }

    /// Deletes an identity whose cluster was never initialized.
    pub fn undo_init(&self, data_dir: &Path) -> Result<(), IdentityError> {
        if self.bootstrap.is_none() {
            return Err(IdentityError::exists(data_dir));
        }
        let path = path(data_dir);
        fs::remove_file(&path).map_err(|source| IdentityError::File { path, source })
    }

    /// Returns the command that initializes the cluster, if that is still pending.
    pub fn init_command(&self, profile: &Profile) -> Option<Init> {
        let bootstrap = self.bootstrap.as_ref()?;
        let (_, gossip_key) = self.gossip_keys.first()?;
        Some(Init {
            cluster: self.cluster,
            shards: self.shards,
            ca: ClusterCa {
                certificate: self.ca_certificate.clone(),
                key: bootstrap.ca_key.clone(),
            },
            gossip_key: gossip_key.clone(),
            node: self.node,
            profile: profile.clone(),
            created_at: bootstrap.created_at,
        })
    }

    /// Copies the gossip keys and peers from the map. Also clears the bootstrap data, so that a
    /// first node that lost its disk cannot initialize the cluster twice. Returns `true` if the
    /// identity must be saved.
    pub fn update_from_map(&mut self, map: &ClusterMap, now: Timestamp) -> bool {
        if map.identity.map(|identity| identity.cluster) != Some(self.cluster) {
            return false;
        }

        let before = self.clone();
        self.bootstrap = None;
        let keys = map.gossip_keys.iter();
        self.gossip_keys = keys.map(|(id, key)| (*id, key.key.clone())).collect();
        self.active_key_id = map.active_gossip_key(now).unwrap_or(self.active_key_id);
        let others = map.members().filter(|(id, _)| *id != self.node);
        self.peers = others
            .map(|(id, node)| (id, node.profile.addresses.link))
            .collect();
        *self != before
    }

    /// Renews the node certificate after two thirds of its validity. Each node signs its own,
    /// because the map holds the CA key. Returns `true` if the identity must be saved.
    pub fn renew_certificate(
        &mut self,
        map: &ClusterMap,
        now: Timestamp,
    ) -> Result<bool, CertificateError> {
        let is_same_cluster = map.identity.map(|identity| identity.cluster) == Some(self.cluster);
        let Some(ca) = map.ca.as_ref().filter(|_| is_same_cluster) else {
            return Ok(false);
        };
        if now < certificates::renewal_due(&self.certificate)? {
            return Ok(false);
        }

        let public_key = certificates::derive_public_key(&self.key)?;
        let certificate = certificates::issue(ca, self.cluster, self.node, &public_key, now)?;
        self.certificate = certificate;
        Ok(true)
    }
}

impl IdentityError {
    pub(super) fn exists(data_dir: &Path) -> Self {
        Self::Exists {
            path: path(data_dir),
        }
    }
}

/// Returns the key of an earlier join attempt with this token, or generates and stores a new one.
pub(super) fn pending_join_key(
    data_dir: &Path,
    token_hash: &[u8; 32],
) -> Result<Secret, IdentityError> {
    let path = data_dir.join(FOLDER).join(PENDING_KEY_FILE);
    let file_error = |source| IdentityError::File {
        path: path.clone(),
        source,
    };

    let stored = match fs::read(&path) {
        Ok(stored) => stored,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(file_error(error)),
    };
    if let Some(key) = stored.strip_prefix(token_hash)
        && !key.is_empty()
    {
        return Ok(Secret::new(key.to_vec()));
    }

    let key = certificates::generate_key()?.secret;
    let content = [token_hash.as_slice(), key.expose()].concat();
    write_atomically(&path, &content).map_err(file_error)?;
    Ok(key)
}

/// Deletes the pending key once it is part of the identity.
pub(super) fn remove_pending_join_key(data_dir: &Path) -> Result<(), IdentityError> {
    let path = data_dir.join(FOLDER).join(PENDING_KEY_FILE);
    fs::remove_file(&path).map_err(|source| IdentityError::File { path, source })
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FOLDER).join(FILE)
}

fn write_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap_or_else(|| Path::new("."));
    fs::create_dir_all(folder)?;
    // The folder may be new itself.
    if let Some(parent) = folder.parent() {
        fs::File::open(parent)?.sync_all()?;
    }

    let temp_path = path.with_extension("draft");
    // A temporary file left by a crash may have other permissions.
    match fs::remove_file(&temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {},
    }

    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(&temp_path)?;
    file.write_all(content)?;
    file.sync_all()?;

    fs::rename(&temp_path, path)?;
    fs::File::open(folder)?.sync_all()
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    format: u8,
    cluster: String,
    node: u64,
    shards: u16,
    authority: String,
    certificate: String,
    key: String,
    gossip_keys: Vec<StoredKey>,
    spoken_key: u32,
    peers: Vec<StoredPeer>,
    founding: Option<StoredFounding>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredKey {
    id: u32,
    key: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredPeer {
    node: u64,
    link: SocketAddr,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredFounding {
    authority_key: String,
    created_at_ms: u64,
}

impl From<&ClusterIdentity> for Stored {
    fn from(identity: &ClusterIdentity) -> Self {
        let keys = identity.gossip_keys.iter();
        let peers = identity.peers.iter();
        let bootstrap = identity.bootstrap.as_ref();

        Self {
            format: FORMAT,
            cluster: identity.cluster.to_string(),
            node: identity.node.0,
            shards: identity.shards,
            authority: BASE64.encode(&identity.ca_certificate),
            certificate: BASE64.encode(&identity.certificate),
            key: BASE64.encode(identity.key.expose()),
            gossip_keys: keys
                .map(|(id, key)| StoredKey {
                    id: *id,
                    key: BASE64.encode(key.expose()),
                })
                .collect(),
            spoken_key: identity.active_key_id,
            peers: peers
                .map(|(node, link)| StoredPeer {
                    node: node.0,
                    link: *link,
                })
                .collect(),
            founding: bootstrap.map(|bootstrap| StoredFounding {
                authority_key: BASE64.encode(bootstrap.ca_key.expose()),
                created_at_ms: bootstrap.created_at.millis(),
            }),
        }
    }
}

fn parse(bytes: &[u8]) -> Result<ClusterIdentity, String> {
    let stored: Stored = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if stored.format != FORMAT {
        return Err(format!("has format {}, not {FORMAT}", stored.format));
    }

    let bytes = |field: &str, text: &str| {
        BASE64
            .decode(text)
            .map_err(|error| format!("{field}: {error}"))
    };
    let cluster = stored.cluster.parse::<ClusterId>();
    let mut gossip_keys = Vec::with_capacity(stored.gossip_keys.len());
    for key in &stored.gossip_keys {
        gossip_keys.push((key.id, Secret::new(bytes("gossip key", &key.key)?)));
    }
    let bootstrap = match &stored.founding {
        Some(bootstrap) => Some(BootstrapData {
            ca_key: Secret::new(bytes("CA key", &bootstrap.authority_key)?),
            created_at: Timestamp::from_millis(bootstrap.created_at_ms),
        }),
        None => None,
    };

    let peers = stored.peers.iter();
    Ok(ClusterIdentity {
        cluster: cluster.map_err(|error| error.to_string())?,
        node: NodeId(stored.node),
        shards: stored.shards,
        ca_certificate: bytes("authority", &stored.authority)?,
        certificate: bytes("certificate", &stored.certificate)?,
        key: Secret::new(bytes("key", &stored.key)?),
        gossip_keys,
        active_key_id: stored.spoken_key,
        peers: peers.map(|peer| (NodeId(peer.node), peer.link)).collect(),
        bootstrap,
    })
}

#[cfg(test)]
mod tests;
