//! Checks suspected links over the authenticated transport.
//!
//! Gossip names the links to check, and never decides (F29). A node fetches the reports of both ends,
//! through a third node if necessary. Without a suspicion, it sends nothing.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use metrics::gauge;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};
use umbel_core::{
    ids::{NodeId, ShardId},
    placement::{Link, LinkCheck, LinkReport, LinkStatus, LinkTracker},
    supervision::critical,
};
use umbel_storage::{Peer, PeerError, Reachability};

use super::service::{Inner, Meta};
use crate::{
    clock::BootInstant,
    control::{Control, Kind},
    link::{BoxFuture, Handler, Service},
    metrics::{CUT_LINKS, PARTITIONED},
    wire,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a report for each hop.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Gossip may be blocked, so a node also suspects its own broken links once in this many checks.
const FALLBACK_CHECKS: usize = 5;
/// Nodes that are asked for the report of an unreachable node in one check.
const RELAYS_MAX: usize = 8;

/// The response to a request for a report. Part of the wire format.
#[derive(Debug, Serialize, Deserialize)]
enum Probe {
    NoLink,
    Report(LinkReport),
    NoResponse,
}

#[derive(Default)]
pub(super) struct Links {
    pub(super) status: watch::Sender<LinkStatus>,
    unreachable_peers: watch::Sender<BTreeSet<NodeId>>,
    suspected: Mutex<BTreeSet<Link>>,
    /// The links across which this node has relayed a report since the last check.
    relayed: Mutex<BTreeSet<Link>>,
}

impl Meta {
    /// Checks links until [`Self::shutdown`].
    pub fn start_link_checks(&self, control: &Control) {
        control.register(
            Kind::Links,
            Arc::new(Responder(Arc::downgrade(&self.inner))),
        );
        self.spawn(critical("link_checks", run(Arc::clone(&self.inner))));
    }

    pub fn links(&self) -> watch::Receiver<LinkStatus> {
        self.inner.links.status.subscribe()
    }

    /// The peers that gossip should announce as unreachable.
    pub fn unreachable_peers(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.inner.links.unreachable_peers.subscribe()
    }

    /// Replaces the links that gossip suspects.
    pub fn set_suspect_links(&self, links: BTreeSet<Link>) {
        *self.inner.links.suspected.lock() = links;
    }
}

async fn run(inner: Arc<Inner>) {
    let mut tracker = LinkTracker::default();
    for round in 0..=usize::MAX {
        sleep(inner.transport.timeout_scale().apply(CHECK_INTERVAL)).await;
        let map = inner.map_cache.map();
        let mut check = LinkCheck {
            slowdown_factor: inner
                .transport
                .local_health()
                .multiplier(BootInstant::now()),
            ..LinkCheck::default()
        };

        let mut nodes = suspects(&inner, &tracker, round);
        nodes.retain(|node| *node != inner.node_id && map.nodes.contains_key(node));
        let reports = join_all(nodes.iter().map(|node| find_report(&inner, *node, round))).await;
        for (node, report) in nodes.into_iter().zip(reports) {
            match report {
                Probe::Report(report) => {
                    check.reports.insert(node, report);
                },
                Probe::NoLink => {
                    check.down.insert(node);
                },
                Probe::NoResponse => {},
            }
        }

        let own_report = local_report(&inner);
        check.silent.clone_from(&own_report.unreachable);
        check
            .silent
            .retain(|node| !inner.transport.has_stopped(*node));
        check
            .reachable_groups
            .extend(map.shards.keys().filter(|shard| {
                let owner = inner.nodes.owner(**shard);
                owner.is_some_and(|owner| !own_report.unreachable.contains(&owner.node))
            }));
        check.reports.insert(inner.node_id, own_report);

        publish(&inner.links, tracker.record(inner.node_id, &map, &check));
    }
}

/// Passes this node's broken links to gossip, and returns the ends of all suspected links.
fn suspects(inner: &Inner, tracker: &LinkTracker, round: usize) -> BTreeSet<NodeId> {
    let unreachable = local_report(inner).unreachable;
    if *inner.links.unreachable_peers.borrow() != unreachable {
        inner
            .links
            .unreachable_peers
            .send_replace(unreachable.clone());
    }

    let mut links = std::mem::take(&mut *inner.links.relayed.lock());
    links.extend(inner.links.suspected.lock().iter());
    links.extend(tracker.suspects());
    let mut nodes: BTreeSet<NodeId> = links.into_iter().flat_map(Link::endpoints).collect();
    if round.is_multiple_of(FALLBACK_CHECKS) {
        nodes.extend(unreachable);
    }
    nodes
}

fn is_linked(inner: &Inner, peer: &Peer) -> bool {
    peer.reachability == Reachability::Connected || inner.transport.has_control_lane(peer.node)
}

fn local_report(inner: &Inner) -> LinkReport {
    let peers = inner.nodes.peers().into_iter();
    let unreachable = peers.filter(|peer| !is_linked(inner, peer));
    let owns_shard =
        |shard: &ShardId| *shard != ShardId::META && inner.groups.term(*shard).is_some();
    LinkReport {
        unreachable: unreachable.map(|peer| peer.node).collect(),
        owns_shards: inner.groups.hosted().iter().any(owns_shard),
    }
}

/// Fetches a node's report directly, or else through other nodes.
async fn find_report(inner: &Inner, node: NodeId, round: usize) -> Probe {
    let peers = inner.nodes.peers().into_iter();
    let mut relays: Vec<NodeId> = peers
        .filter(|peer| is_linked(inner, peer))
        .map(|peer| peer.node)
        .collect();
    if relays.contains(&node) {
        return request_report(inner, node, node).await;
    }

    let start_index = round % relays.len().max(1);
    relays.rotate_left(start_index);
    let requests = relays.into_iter().take(RELAYS_MAX);
    let reports = join_all(requests.map(|relay| request_report(inner, relay, node))).await;

    let best = reports.into_iter().min_by_key(|probe| match probe {
        Probe::Report(_) => 0,
        Probe::NoResponse => 1,
        Probe::NoLink => 2,
    });
    best.unwrap_or(Probe::NoResponse)
}

/// The request is the ID of the node whose report is wanted.
async fn request_report(inner: &Inner, to: NodeId, subject: NodeId) -> Probe {
    let hops = if to == subject { 1 } else { 2 };
    let frame = Control::frame(Kind::Links, &wire::encode(&subject));
    let response = inner
        .transport
        .request(to, Service::Control, frame, REPORT_TIMEOUT * hops);
    match response.await {
        Ok(bytes) => wire::decode(&bytes).unwrap_or(Probe::NoResponse),
        Err(PeerError::NotConnected(_)) if to == subject => Probe::NoLink,
        Err(_) => Probe::NoResponse,
    }
}

fn publish(links: &Links, status: LinkStatus) {
    gauge!(CUT_LINKS).set(u32::try_from(status.cuts.len()).unwrap_or(u32::MAX));
    gauge!(PARTITIONED).set(u8::from(status.partition.is_some()));

    let previous = links.status.borrow().clone();
    for [node, peer] in status
        .cuts
        .difference(&previous.cuts)
        .map(|link| link.endpoints())
    {
        tracing::warn!(%node, %peer, "the link between two running nodes is cut: check firewalls and routes");
    }
    for [node, peer] in previous
        .cuts
        .difference(&status.cuts)
        .map(|link| link.endpoints())
    {
        tracing::info!(%node, %peer, "a link no longer counts as cut");
    }

    if status != previous {
        links.status.send_replace(status);
    }
}

struct Responder(Weak<Inner>);

impl Handler for Responder {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let inner = self.0.upgrade();
        Box::pin(async move {
            let inner = inner.ok_or_else(|| "the node is stopping".to_owned())?;
            let subject: NodeId = wire::decode(&body).map_err(|error| error.to_string())?;
            if subject == inner.node_id {
                return Ok(wire::encode(&Probe::Report(local_report(&inner))));
            }

            let report = request_report(&inner, subject, subject).await;
            if matches!(report, Probe::Report(_)) {
                inner.links.relayed.lock().insert(Link::new(from, subject));
            }
            Ok(wire::encode(&report))
        })
    }

    fn notice(&self, _from: NodeId, _body: Bytes) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::golden::assert_golden;

    #[test]
    fn link_report_wire_format_is_stable() {
        let report = LinkReport {
            unreachable: [NodeId(3)].into(),
            owns_shards: true,
        };
        assert_golden(&Probe::Report(report), "01010301");
    }
}
