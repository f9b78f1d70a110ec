//! Discovers unreachable peers through the seed addresses.
//!
//! A TLS handshake with a seed reveals which node is there. A cluster whose addresses all changed
//! can thus reconnect even if gossip is blocked.

use std::{collections::BTreeSet, io::ErrorKind, net::SocketAddr, sync::Arc, time::Duration};

use rand::RngExt;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpStream, lookup_host},
    time::{sleep, timeout},
};
use tokio_rustls::TlsConnector;
use tracing::{debug, info};
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::NodeId,
};
use umbel_storage::nodes::{Peer, Reachability};

use super::{
    connect::{CONNECT_TIMEOUT, RESOLVE_TIMEOUT},
    shared::{Phase, Shared},
};
use crate::link::tls;

/// Backoff between rounds while the same peers are missing. Each round costs one handshake per
/// unidentified seed. The first round runs within a second.
const ROUND_BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_secs(15),
    jitter: Jitter::Half,
};

/// Looks for peers through the seeds, until this node stops.
pub(super) async fn discover_peers(shared: Arc<Shared>, seeds: Vec<String>) {
    let mut phase = shared.phase();
    tokio::select! {
        () = run_rounds(&shared, &seeds) => {},
        _ = phase.wait_for(|phase| *phase != Phase::Running) => {},
    }
}

fn missing(peers: &[Peer]) -> BTreeSet<NodeId> {
    let missing = peers
        .iter()
        .filter(|peer| peer.reachability != Reachability::Connected);
    missing.map(|peer| peer.node).collect()
}

async fn run_rounds(shared: &Shared, seeds: &[String]) {
    let mut peers = shared.peers.subscribe();
    let mut last_missing = BTreeSet::new();
    let mut round = 0;
    loop {
        let now_missing = match peers.wait_for(|peers| !missing(peers).is_empty()).await {
            Ok(peers) => missing(&peers),
            Err(_closed) => return,
        };
        round = if now_missing == last_missing {
            round + 1
        } else {
            0
        };
        last_missing = now_missing;

        // Give the known addresses a chance first. A starting node connects to all peers in this
        // time.
        let pause = ROUND_BACKOFF.delay(round, rand::rng().random());
        sleep(pause).await;
        if missing(&peers.borrow()).is_empty() {
            last_missing.clear();
            continue;
        }

        for address in resolve(seeds).await {
            // Seeds often list all nodes. Skip connected ones, or one dead node would cause
            // all-to-all handshakes in every round.
            if shared
                .remotes
                .read()
                .values()
                .any(|peer| peer.is_linked_at_listed_address(address))
            {
                continue;
            }
            let result = timeout(
                shared.handshake_timeout,
                Box::pin(identify_node(shared, address)),
            )
            .await;
            match result {
                Ok(Ok(node)) => record_discovered_peer(shared, node, address),
                Ok(Err(error)) => debug!(socket = %address, %error, "no node answers at this seed"),
                Err(_elapsed) => debug!(socket = %address, "no answer at this seed in time"),
            }
        }
    }
}

/// Every address of every seed, once. A name that does not resolve is looked up again in the next round.
async fn resolve(seeds: &[String]) -> BTreeSet<SocketAddr> {
    let mut seed_addresses = BTreeSet::new();
    for seed in seeds {
        match timeout(RESOLVE_TIMEOUT, lookup_host(seed.as_str())).await {
            Ok(Ok(addresses)) => seed_addresses.extend(addresses),
            Ok(Err(error)) => debug!(seed, %error, "seed not resolved"),
            Err(_elapsed) => debug!(seed, "seed not resolved in time"),
        }
    }
    seed_addresses
}

/// Identifies the node at `address` from its certificate.
async fn identify_node(shared: &Shared, address: SocketAddr) -> std::io::Result<NodeId> {
    let invalid_data = |reason: String| std::io::Error::new(ErrorKind::InvalidData, reason);
    let time_limit = shared.timeout_scale.apply(CONNECT_TIMEOUT);
    let stream = timeout(time_limit, TcpStream::connect(address)).await??;
    let server_name = tls::role_server_name(&shared.cluster_id)
        .ok_or_else(|| invalid_data("no name".to_owned()))?;
    let connector = TlsConnector::from(Arc::clone(&shared.tls_configs().discovery));
    let mut stream = connector.connect(server_name, stream).await?;

    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let node = tls::extract_node_id(chain, &shared.cluster_id)
        .map_err(|error| invalid_data(error.to_string()))?;
    // A clean shutdown is best effort.
    drop(stream.shutdown().await);
    Ok(node)
}

fn record_discovered_peer(shared: &Shared, node: NodeId, address: SocketAddr) {
    if let Ok(remote) = shared.remote(node)
        && remote.add_discovered_address(address)
    {
        info!(peer = %node, socket = %address, "found peer through a seed address");
    }
}
