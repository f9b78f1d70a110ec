//! `umbel cluster recover`: a new cluster of what this node holds, after most of the others are lost for good.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::{net::TcpStream, time::timeout};
use umbel_actors::ports::Clock as _;
use umbel_cluster::meta::{ClusterIdentity, refound};
use umbel_core::{
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_storage::Ledger;

use crate::{backup::versions, clock::SystemClock, compose::Store, config::Config, datadir};

/// How long another node may take to say that it is there.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Makes the new cluster and returns what to tell the user. `are_lost`: the operator says that the other nodes will never
/// run again.
pub(crate) async fn recover(config: &Config, are_lost: bool) -> Result<String> {
    let folder = &config.node.data_dir;
    let lost = ClusterIdentity::load(folder)?;
    let lost = lost.context("this node belongs to no cluster: there is nothing to recover")?;
    if lost.peers.is_empty() {
        // An earlier run may have ended a moment before it could say so.
        datadir::end_recovery(folder).with_context(|| folder.display().to_string())?;
        return Ok(format!(
            "this node is the only one of cluster {}: there is nothing to recover, start it",
            lost.cluster
        ));
    }
    ensure!(are_lost, "{}", warning(&lost));
    for (node, address) in &lost.peers {
        if answers(*address).await {
            bail!(
                "node {node} answers at {address}: a cluster with a quorum needs no recovery \
                 (`umbel ctl remove --force` removes lost nodes), and of a minority only one node \
                 may be recovered; stop the others first"
            );
        }
    }
    let (store, claimed) = Store::claim(config, &lost).await?;
    let damaged: Vec<_> = {
        let ledger = store.ledger();
        let shards = (0..lost.shards).map(ShardId);
        shards.filter(|id| ledger.term(*id).is_none()).collect()
    };
    let now = SystemClock::start().wall();
    let made = remake(&store.ledger(), &lost, now).await;
    store.close().await;
    let (identity, others, skipped) = made?;
    identity.save(folder)?;
    datadir::end_recovery(folder).with_context(|| folder.display().to_string())?;
    let mut told = vec![format!(
        "this node is the only one of the new cluster {} now, with {} shards. To reuse {} of the old cluster {}, empty the \
         data folder and join again",
        identity.cluster,
        identity.shards,
        list("node", others.iter().map(|node| node.0)),
        lost.cluster
    )];
    told.push(format!(
        "shadow versions and catalog revisions are raised by {skipped}: the other nodes may have used those in between"
    ));
    for (shards, what) in [
        (&claimed.missing, "without a replica here: empty now"),
        (&claimed.behind, "with a replica here that was not complete"),
        (&damaged, "damaged here: not served"),
    ] {
        if !shards.is_empty() {
            let shards = list("shard", shards.iter().map(|shard| u64::from(shard.0)));
            told.push(format!("LOST DATA: {shards}, {what}"));
        }
    }
    let reasons = claimed.damaged.iter();
    told.extend(reasons.map(|(shard, why)| format!("shard {shard}: {why}")));
    told.push("start it, then add other nodes with `umbel ctl token create`".to_owned());
    Ok(told.join("\n"))
}

/// Leaves out the versions that the others may have given, and writes the new map last: until then this can be done again.
async fn remake(
    ledger: &Arc<dyn Ledger>,
    lost: &ClusterIdentity,
    now: Timestamp,
) -> Result<(ClusterIdentity, Vec<NodeId>, u64)> {
    let skipped = versions::skip(ledger, versions::last_change(ledger)?, now).await?;
    let (identity, others) = refound(ledger.as_ref(), lost, now).await?;
    Ok((identity, others, skipped))
}

fn list(what: &str, numbers: impl Iterator<Item = u64>) -> String {
    let numbers: Vec<_> = numbers.map(|number| number.to_string()).collect();
    let plural = if numbers.len() == 1 { "" } else { "s" };
    format!("{what}{plural} {}", numbers.join(", "))
}

/// What the operator has to agree to.
fn warning(lost: &ClusterIdentity) -> String {
    let peers = lost.peers.iter();
    let others = list("node", peers.map(|(node, _): &(NodeId, SocketAddr)| node.0));
    format!(
        "nothing was changed. This makes a new cluster out of what node {} holds:\n\
         \x20 * What the others acknowledged and this node had not received yet is lost: the amount is unknown.\n\
         \x20 * Shards that have no replica here begin empty.\n\
         \x20 * For {others} of cluster {} there is no way back. If one of them still runs, clients see two clusters.\n\
         While a quorum of the nodes runs, or can be started, do that instead. With a backup that is newer than this node's data, use `umbel restore`.\n\
         To continue, keep a copy of the data folder and add --other-nodes-are-lost",
        lost.node, lost.cluster
    )
}

async fn answers(address: SocketAddr) -> bool {
    let connected = timeout(ANSWER_WITHIN, TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}
