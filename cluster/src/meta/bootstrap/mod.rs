//! Automatic cluster formation. A node without data probes its seeds until it can join or found a
//! cluster, and responds to the probes of other nodes meanwhile. [`Formation`] makes the decisions.
//!
//! A probe uses TLS without a known CA, and the bootstrap secret authenticates both directions. A
//! member's response names its CA. The join request then pins that CA, as it does with a token.

mod handler;
mod messages;

use std::{future::ready, io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::{
    net::lookup_host,
    time::{sleep, timeout},
};
use umbel_core::{
    cluster::{ClusterId, Formation, FormationStep, Profile, Secret, SeedStatus},
    time::Timestamp,
};

use self::messages::{BootstrapKey, BootstrapRequest};
use super::{
    certificates::{self, CertificateError},
    identity::{self, ClusterIdentity, IdentityError},
    join::{self, JoinGrant, SEED_TIMEOUT},
};
use crate::{
    link::{self, join::JoinCallback},
    wire,
};

/// Interval between rounds of probes. Founding takes two rounds, and joining one more.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a DNS lookup or a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a rejected join, which costs the meta leader a decision.
const REJECTED_DELAY: Duration = Duration::from_secs(1);
/// Takes the place of a token's hash in the file of the pending key.
const NO_TOKEN: [u8; 32] = [0; 32];

/// The settings of automatic cluster formation. `Debug` redacts the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapConfig {
    pub secret: Secret,
    /// Unique in the cluster, and unchanged when the node loses its disk.
    pub name: String,
    /// `None` if the node must never found a cluster.
    pub expected_nodes: Option<usize>,
}

/// A local failure. Failures of other nodes are retried.
#[derive(Debug, Error)]
pub enum BootstrapError {
    #[error("cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// The search of a node without data for its cluster.
pub struct Bootstrap<'a> {
    pub config: &'a BootstrapConfig,
    /// The data directory. The caller holds its lock.
    pub data_dir: &'a Path,
    /// The address of the cluster port.
    pub bind: SocketAddr,
    pub seeds: &'a [String],
    pub profile: Profile,
    /// Receives the reason after each round without a result.
    pub on_wait: &'a (dyn Fn(String) + Sync),
}

impl Bootstrap<'_> {
    /// Returns the saved identity after a join, or `None` if this node must found the cluster. The
    /// cluster port is free again afterward.
    pub async fn run(&self, now: Timestamp) -> Result<Option<ClusterIdentity>, BootstrapError> {
        let key = BootstrapKey::new(&self.config.secret);
        let name = self.config.name.clone();
        let formation = Formation::new(rand::random(), name, self.config.expected_nodes);
        let formation = Arc::new(Mutex::new(formation));

        // TLS needs a certificate, although no prober verifies it.
        let temporary_ca = certificates::generate_ca(ClusterId(0), now)?;
        let handler = probe_handler(key.clone(), Arc::clone(&formation));
        let address = self.bind;
        let listener = link::join::listen(address, &temporary_ca, handler);

        tokio::select! {
            // The port must be open before this node probes its own address.
            biased;
            Err(source) = listener => Err(BootstrapError::Listen { address, source }),
            result = Box::pin(self.search(&key, &formation)) => result,
        }
    }

    async fn search(
        &self,
        key: &BootstrapKey,
        formation: &Mutex<Formation>,
    ) -> Result<Option<ClusterIdentity>, BootstrapError> {
        loop {
            let probes = self.seeds.iter().map(|seed| probe_seed(key, seed));
            let mut statuses = Vec::new();
            let mut members = Vec::new();
            let mut errors = Vec::new();
            for result in join_all(probes).await.into_iter().flatten() {
                match result {
                    Ok((address, status)) => {
                        if matches!(status, SeedStatus::Member(_)) {
                            members.push(address);
                        }
                        statuses.push(Some(status));
                    },
                    Err(error) => {
                        errors.push(error);
                        statuses.push(None);
                    },
                }
            }

            let step = formation.lock().step(&statuses);
            match step {
                FormationStep::CreateCluster => return Ok(None),
                FormationStep::Join(ca_sha256) => {
                    if let Some(identity) = self.join(key, &members, ca_sha256).await? {
                        return Ok(Some(identity));
                    }
                    sleep(REJECTED_DELAY).await;
                },
                FormationStep::Wait(reason) => {
                    errors.insert(0, reason.to_string());
                    (self.on_wait)(errors.join("; "));
                    sleep(PROBE_INTERVAL).await;
                },
            }
        }
    }

    /// Tries each member in turn. Returns `None` if none admits this node.
    async fn join(
        &self,
        key: &BootstrapKey,
        members: &[SocketAddr],
        ca_sha256: [u8; 32],
    ) -> Result<Option<ClusterIdentity>, BootstrapError> {
        // The key is stored first, so that a retry after a crash gets the same node ID.
        let private_key = identity::pending_join_key(self.data_dir, &NO_TOKEN)?;
        let request = key.sign_request(&BootstrapRequest::Join {
            name: self.config.name.clone(),
            public: certificates::derive_public_key(&private_key)?,
            profile: self.profile.clone(),
        });

        for member in members {
            let address = member.to_string();
            let response = link::join::request(&address, ca_sha256, request.clone(), SEED_TIMEOUT);
            let grant = match response.await {
                Ok(response) => {
                    wire::decode::<JoinGrant>(&response).map_err(|error| error.to_string())
                },
                Err(error) => Err(error.to_string()),
            };
            match grant {
                Ok(grant) => {
                    return Ok(Some(join::save_identity(
                        self.data_dir,
                        grant,
                        private_key,
                    )?));
                },
                Err(error) => (self.on_wait)(format!("cannot join through {member}: {error}")),
            }
        }
        Ok(None)
    }
}

fn probe_handler(key: BootstrapKey, formation: Arc<Mutex<Formation>>) -> JoinCallback {
    Arc::new(move |_, body| {
        let response = key.verify_request(&body).and_then(|request| match request {
            BootstrapRequest::Probe(nonce) => {
                Ok(key.sign_status(&nonce, &formation.lock().status()))
            },
            BootstrapRequest::Join { .. } => {
                Err("this node is not a member of a cluster yet".to_owned())
            },
        });
        Box::pin(ready(response))
    })
}

/// Probes every address of a seed. A name that does not resolve yields one error.
async fn probe_seed(
    key: &BootstrapKey,
    seed: &str,
) -> Vec<Result<(SocketAddr, SeedStatus), String>> {
    let addresses: Vec<SocketAddr> = match timeout(PROBE_TIMEOUT, lookup_host(seed)).await {
        Ok(Ok(addresses)) => addresses.collect(),
        Ok(Err(error)) => return vec![Err(format!("cannot resolve {seed}: {error}"))],
        Err(_elapsed) => return vec![Err(format!("the DNS lookup of {seed} timed out"))],
    };
    join_all(addresses.into_iter().map(|address| probe(key, address))).await
}

async fn probe(
    key: &BootstrapKey,
    address: SocketAddr,
) -> Result<(SocketAddr, SeedStatus), String> {
    let nonce = rand::random();
    let request = key.sign_request(&BootstrapRequest::Probe(nonce));
    let status = match link::join::probe(&address.to_string(), request, PROBE_TIMEOUT).await {
        Ok(response) => key.verify_status(&nonce, &response),
        Err(link::join::JoinError::Refused(reason)) => Err(reason),
        // These errors include the address.
        Err(error) => return Err(error.to_string()),
    };

    match status {
        Ok(status) => Ok((address, status)),
        Err(reason) => Err(format!("{address}: {reason}")),
    }
}
