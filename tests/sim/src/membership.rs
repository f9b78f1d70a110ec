//! The operator, who forms the cluster and changes its members while faults happen.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, bail};
use rand::seq::IteratorRandom as _;
use strum::IntoEnumIterator as _;
use tokio::time::sleep;
use umbel_core::{
    cluster::{Command, Outcome},
    ids::{NodeId, ShardId},
};

use crate::{faults, node::profile, trace, world::World};

/// Includes the rest of the faults.
const TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Clone, Copy, strum::Display, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
enum Change {
    AddNode,
    RemoveNode,
    LoseDisk,
}

pub(crate) fn form(world: &mut World) -> Result<()> {
    world.stopped.insert(NodeId(1), Arc::default());
    world.start(NodeId(1));
    for id in 2..=world.settings.nodes {
        add(world, NodeId(id))?;
    }
    let count = world.settings.replicas;
    submit(world, Command::SetReplicas { count })?;
    world.run_until("the cluster has formed", TIMEOUT, is_stable)
}

/// Changes the members in some runs.
pub(crate) fn change(world: &mut World) -> Result<()> {
    let changes = Change::iter().inspect(|change| trace::count(format_args!("fault: {change}"), 0));
    let Some(change) = changes
        .sample(&mut rand::rng(), 1)
        .pop()
        .filter(|_| rand::random_bool(0.3))
    else {
        return Ok(());
    };
    let (node, successor) = (
        NodeId(rand::random_range(1..=world.settings.nodes)),
        NodeId(world.settings.nodes + 1),
    );
    let delay = trace::random_millis(0..8_000);
    world.run(
        "the change is due",
        TIMEOUT,
        async move { sleep(delay).await },
    )?;
    trace::count(format_args!("fault: {change}"), 1);
    // Replicas and owners move at any time from now on.
    faults::record(world, [node], TIMEOUT);
    match change {
        Change::AddNode => add(world, successor),
        Change::RemoveNode => {
            add(world, successor)?;
            submit(world, Command::Drain { node })?;
            submit(world, Command::Remove { node, force: false })?;
            // A simulated node has no history, media or spools to hand over first.
            submit(
                world,
                Command::HandedOver {
                    node,
                    heir: successor,
                },
            )?;
            destroy(world, node);
            Ok(())
        },
        Change::LoseDisk => {
            destroy(world, node);
            submit(world, Command::Remove { node, force: true })?;
            add(world, successor)
        },
    }
}

pub(crate) fn destroy(world: &mut World, node: NodeId) {
    trace::event(format_args!("FAULT node {node} and its disk are gone"));
    world.kill(node);
    world.stopped.remove(&node);
}

fn add(world: &mut World, id: NodeId) -> Result<()> {
    let admit = Command::AdmitNamed {
        name: format!("node-{id}"),
        key: rand::random(),
        profile: profile(id),
    };
    let Outcome::Admitted(id) = submit(world, admit)? else {
        bail!("node {id} got no ID")
    };
    world.stopped.insert(id, Arc::default());
    world.start(id);
    Ok(())
}

/// Retries a command on random nodes until it has taken effect.
fn submit(world: &mut World, command: Command) -> Result<Outcome> {
    let name = match &command {
        Command::AdmitNamed { name, .. } => format!("the admission of {name}"),
        other => format!("{other:?}"),
    };
    let (clients, goal) = (
        Arc::clone(&world.clients),
        format!("the cluster accepts {name}"),
    );
    let outcome = world.run(&goal, TIMEOUT, async move {
        loop {
            let command = command.clone();
            let attempt = clients.call(|node| {
                Box::pin(async move {
                    let meta = &node.member.meta;
                    match command {
                        Command::HandedOver { node, .. } if meta.map().is_removed(node) => {
                            Ok(Outcome::Done)
                        },
                        command => meta.command(command).await,
                    }
                })
            });
            match attempt.await {
                Some(Ok(outcome)) => return outcome,
                failure => tracing::debug!(?failure, "the operator retries"),
            }
            sleep(Duration::from_millis(200)).await;
        }
    })?;
    trace::event(goal);
    Ok(outcome)
}

/// Returns whether all nodes have the same map, and every shard has an owner and all its voters.
pub(crate) fn is_stable(world: &World) -> bool {
    let (mut stable_shards, mut revision) = (0, None);
    for machine in world.running.values() {
        let Some(node) = machine.process.node.get() else {
            return false;
        };
        let map = node.member.meta.map();
        if *revision.get_or_insert(map.counters.revision) != map.counters.revision {
            return false;
        }
        for status in machine.process.enter(|| node.shards.status()) {
            let Some(members) = status.term.and_then(|_| node.shards.members(status.shard)) else {
                continue;
            };
            let is_assigned = map
                .shards
                .get(&status.shard)
                .is_some_and(|row| row.voters() == members.voters);
            let is_moving =
                members.joint || status.shard != ShardId::META && !members.learners.is_empty();
            let voters_min = match world.running.len().min(world.settings.replicas.into()) {
                // The meta group keeps an odd number of voters.
                4 if status.shard == ShardId::META => 3,
                count => count,
            };
            let is_complete = members.voters.len() >= voters_min
                && members
                    .voters
                    .iter()
                    .all(|id| world.running.contains_key(id));
            stable_shards += u16::from(is_assigned && !is_moving && is_complete);
        }
    }
    stable_shards == world.settings.shards + 1
}
