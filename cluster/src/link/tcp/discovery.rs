//! Finding peers through the seeds, while no known address leads to them.
//!
//! Whoever answers at a seed is asked for nothing but its certificate, as by a node that joins. So a cluster whose
//! addresses all changed comes together again also where gossip does not get through.

use std::{collections::BTreeSet, io::ErrorKind, net::SocketAddr, sync::Arc, time::Duration};

use rand::Rng;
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
use umbel_storage::nodes::{Peer, Reach};

use super::{
    connect::{CONNECT, RESOLVE},
    shared::{Phase, Shared},
};
use crate::link::tls;

/// Between two rounds while the same peers are missing. One that is down for a day costs a handshake with each unknown seed in
/// that time, and a seed that is asked for the first time answers within a second.
const ROUNDS: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_secs(15),
    jitter: Jitter::Half,
};

/// Looks for peers through the seeds, until this node stops.
pub(super) async fn seek(shared: Arc<Shared>, seeds: Vec<String>) {
    let mut phase = shared.phase();
    tokio::select! {
        () = rounds(&shared, &seeds) => {},
        _ = phase.wait_for(|phase| *phase != Phase::Running) => {},
    }
}

fn missing(peers: &[Peer]) -> BTreeSet<NodeId> {
    let missing = peers.iter().filter(|peer| peer.reach != Reach::Connected);
    missing.map(|peer| peer.node).collect()
}

async fn rounds(shared: &Shared, seeds: &[String]) {
    let mut peers = shared.peers.subscribe();
    let (mut wanted, mut round) = (BTreeSet::new(), 0);
    loop {
        let now = match peers.wait_for(|peers| !missing(peers).is_empty()).await {
            Ok(peers) => missing(&peers),
            Err(_closed) => return,
        };
        round = if now == wanted { round + 1 } else { 0 };
        wanted = now;
        // What is known may still lead there: a node that starts connects to all others in this time.
        let pause = ROUNDS.delay(round, rand::rng().random());
        sleep(pause).await;
        if missing(&peers.borrow()).is_empty() {
            wanted.clear();
            continue;
        }
        for socket in resolve(seeds).await {
            // Seeds often name all nodes: one that is down would have each shake hands with every other, round after round.
            if shared
                .book
                .read()
                .values()
                .any(|peer| peer.occupies(socket))
            {
                continue;
            }
            let asked = timeout(shared.handshake, Box::pin(bearer(shared, socket))).await;
            match asked {
                Ok(Ok(node)) => found(shared, node, socket),
                Ok(Err(error)) => debug!(%socket, %error, "no node answers at this seed"),
                Err(_elapsed) => debug!(%socket, "no answer at this seed in time"),
            }
        }
    }
}

/// Every address of every seed, once. A name that does not resolve is looked up again in the next round.
async fn resolve(seeds: &[String]) -> BTreeSet<SocketAddr> {
    let mut sockets = BTreeSet::new();
    for seed in seeds {
        match timeout(RESOLVE, lookup_host(seed.as_str())).await {
            Ok(Ok(found)) => sockets.extend(found),
            Ok(Err(error)) => debug!(seed, %error, "seed not resolved"),
            Err(_elapsed) => debug!(seed, "seed not resolved in time"),
        }
    }
    sockets
}

/// Which node of this cluster answers there.
async fn bearer(shared: &Shared, socket: SocketAddr) -> std::io::Result<NodeId> {
    let other = |why: String| std::io::Error::new(ErrorKind::InvalidData, why);
    let stream = timeout(CONNECT, TcpStream::connect(socket)).await??;
    let name = tls::any_node(&shared.cluster_id).ok_or_else(|| other("no name".to_owned()))?;
    let connector = TlsConnector::from(Arc::clone(&shared.sides().seek));
    let mut stream = connector.connect(name, stream).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let node = tls::bearer(chain, &shared.cluster_id).map_err(|error| other(error.to_string()))?;
    // Whether it hears the farewell changes nothing.
    drop(stream.shutdown().await);
    Ok(node)
}

fn found(shared: &Shared, node: NodeId, socket: SocketAddr) {
    if let Ok(remote) = shared.remote(node)
        && remote.found_at(socket)
    {
        info!(peer = %node, %socket, "found peer through a seed address");
    }
}
