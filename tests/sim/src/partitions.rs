//! A network fault that lasts until shards and clients have moved (F9), while the load continues.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use rand::{random, random_bool, rng, seq::SliceRandom as _};
use umbel_core::{
    cluster::Node,
    ids::NodeId,
    placement::{Link, LinkStatus, Partition},
};

use crate::{clients, faults, membership, trace, world::World};

const LENGTH: Duration = Duration::from_secs(45);
const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn run(world: &mut World) -> Result<()> {
    if !random_bool(0.12) {
        return Ok(());
    }
    world.run_until("the cluster is whole", TIMEOUT, is_whole)?;
    let mut nodes: Vec<NodeId> = world.running.keys().copied().collect();
    nodes.shuffle(&mut rng());
    let [first, second, ..] = nodes[..] else {
        return Ok(());
    };
    let link = Link::new(first, second);
    let [serving_node, cut_off_node] = link.endpoints();
    let idle = clients::connect_idle(Arc::clone(&world.clients), cut_off_node);
    let idle = world.run("an idle client connects", TIMEOUT, idle)?;
    if random() {
        spread_false_gossip(world);
    }

    let is_isolated = random_bool(0.3);
    trace::count("fault: lasting isolation", is_isolated.into());
    trace::count("fault: lasting cut link", (!is_isolated).into());
    nodes.retain(|node| *node == serving_node || is_isolated && *node != cut_off_node);
    let routes = nodes
        .iter()
        .flat_map(|node| [(*node, cut_off_node), (cut_off_node, *node)]);
    faults::cut(world, routes.collect(), LENGTH);
    world.run_until("the fault ends", TIMEOUT, |world| {
        world.network.lock().cuts.is_empty()
    })?;

    let reason = if is_isolated {
        Partition::Isolated
    } else {
        Partition::CutFrom(serving_node)
    };
    for (node, status) in statuses(world) {
        let expected = LinkStatus {
            cuts: (!is_isolated).then_some(link).into_iter().collect(),
            partition: (node == cut_off_node).then_some(reason),
        };
        ensure!(
            status == expected,
            "F9: node {node} has {status:?} instead of {expected:?}"
        );
    }
    for (shard, (_, owner)) in &world.invariants.owners {
        ensure!(
            *owner != cut_off_node && (is_isolated || *owner != serving_node),
            "F9: node {owner} keeps shard {shard} behind a cut link"
        );
    }
    ensure!(
        idle.is_finished(),
        "F9: node {cut_off_node} keeps an idle client"
    );
    world.run_until("the partition is over on all nodes", TIMEOUT, is_whole)
}

/// F29: suspects every link. Without this, the nodes have no gossip at all.
fn spread_false_gossip(world: &World) {
    let nodes = || world.running.keys().copied();
    let all_links: BTreeSet<Link> = nodes()
        .flat_map(|from| nodes().map(move |to| Link::new(from, to)))
        .collect();
    for node in world
        .running
        .values()
        .filter_map(|machine| machine.process.node.get())
    {
        node.member.meta.set_suspect_links(all_links.clone());
    }
}

fn statuses(world: &World) -> impl Iterator<Item = (NodeId, LinkStatus)> {
    world.running.iter().filter_map(|(id, machine)| {
        let links = machine.process.node.get()?.member.meta.links();
        let status = links.borrow().clone();
        Some((*id, status))
    })
}

fn is_whole(world: &World) -> bool {
    let are_active = world.running.iter().all(|(id, machine)| {
        let map = machine
            .process
            .node
            .get()
            .map(|node| node.member.meta.map());
        map.is_some_and(|map| map.nodes.get(id).is_some_and(Node::is_active))
    });
    are_active
        && membership::is_stable(world)
        && statuses(world).all(|(_, status)| status == LinkStatus::default())
}
