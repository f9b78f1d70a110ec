//! The last phase of a run with five nodes: two are lost, and the operator repairs the cluster while
//! survivors crash. It follows the oracle, because a repair may lose acknowledged writes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rand::{random_range, rng, seq::IteratorRandom as _};
use serde_json::Value;
use tokio::time::sleep;
use umbel_actors::changes::FeedError;
use umbel_core::{
    changes::Cursor,
    cluster::Command,
    ids::{NodeId, ShardId},
    shadow::{Reply, Verb},
};
use umbel_storage::versions::VersionFloor;

use crate::{
    clients::{call_shadow, follower},
    faults,
    machine::EPOCH,
    membership,
    scenario::have_replicas_converged,
    trace,
    world::World,
};

const TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const DEVICE: &str = "device-repaired";

pub(crate) fn run(world: &mut World) -> Result<()> {
    for fault in ["repair", "two of five replicas lost", "crash in a rebuild"] {
        trace::count(format_args!("fault: {fault}"), 0);
    }
    if world.running.len() < 5 {
        return Ok(());
    }
    let shard = ShardId::for_key(DEVICE, world.settings.shards);
    call(world, "old", Verb::Update)?;
    world.run_until("the shadow is replicated", TIMEOUT, |world| {
        membership::is_stable(world) && have_replicas_converged(world)
    })?;

    // One survivor misses the last writes.
    let node = world
        .running
        .values()
        .find_map(|machine| machine.process.node.get());
    let map = node.context("no node runs")?.member.meta.map();
    let voters = map.shards.get(&shard).context("no such shard")?.voters();
    let lost: BTreeSet<_> = voters
        .iter()
        .copied()
        .sample(&mut rng(), 2)
        .into_iter()
        .collect();
    let survivor = *voters
        .difference(&lost)
        .next()
        .context("no replica survives")?;
    world.kill(survivor);
    let old_version = call(world, "old", Verb::Update)?;
    let new_version = call(world, "new", Verb::Update)?;
    let cursor = take_cursor(world)?;
    for node in &lost {
        membership::destroy(world, *node);
    }
    world.invariants.forget_states();
    world.start(survivor);

    repair(world, &lost)?;
    crash_survivors(world, survivor)?;
    world.run_until("the repair is complete", TIMEOUT, |world| {
        world.schedule.is_empty() && membership::is_stable(world) && have_replicas_converged(world)
    })?;
    check_versions(world, old_version, new_version)?;
    check_cursor(world, cursor)
}

fn take_cursor(world: &mut World) -> Result<Cursor> {
    let clients = Arc::clone(&world.clients);
    world.run("the export succeeds", TIMEOUT, async move {
        loop {
            if let Some((_, cursor)) = follower::export(&clients).await {
                return cursor;
            }
            sleep(RETRY_DELAY).await;
        }
    })
}

/// A repair has undone changes that a follower has seen. Five replicas lose nothing.
fn check_cursor(world: &mut World, cursor: Cursor) -> Result<()> {
    if world.settings.small_change_log {
        return Ok(());
    }
    let clients = Arc::clone(&world.clients);
    let is_valid = world.run("the change feed responds", TIMEOUT, async move {
        loop {
            match follower::read(&clients, cursor.clone()).await {
                Some(Ok(page)) if page.unavailable.is_empty() => return true,
                Some(Err(FeedError::Foreign)) => return false,
                _ => sleep(RETRY_DELAY).await,
            }
        }
    })?;
    ensure!(
        is_valid == (world.settings.replicas == 5),
        "G14: after the repair, the validity of an old cursor is {is_valid}"
    );
    Ok(())
}

/// The arguments are the last versions that clients saw of the shadows `old` and `new`.
fn check_versions(world: &mut World, old_version: u64, new_version: u64) -> Result<()> {
    let version = call(world, "old", Verb::Get)?;
    if world.settings.replicas == 5 {
        trace::count("fault: two of five replicas lost", 1);
        ensure!(
            version == old_version,
            "G1: five replicas have version {version} after {old_version}"
        );
    } else {
        trace::count("fault: repair", 1);
        // A clock jump adds far less than a second increase would.
        ensure!(
            version < VersionFloor::at(EPOCH + Duration::from_hours(24)).value(),
            "the repair raised a version beyond the floor, to {version}"
        );
        ensure!(
            version > old_version,
            "G3: the repair went from version {old_version} to {version}"
        );
    }
    let version = call(world, "new", Verb::Update)?;
    ensure!(
        version > new_version,
        "G3: the repair reused version {version} of a lost shadow"
    );
    Ok(())
}

fn repair(world: &mut World, lost: &BTreeSet<NodeId>) -> Result<()> {
    let clients = Arc::clone(&world.clients);
    let lost = lost.clone();
    world.run("the cluster accepts the repair", TIMEOUT, async move {
        loop {
            let lost = lost.clone();
            let attempt = clients.call(|node| {
                Box::pin(async move {
                    let plan = node.member.meta.plan_repair(&lost, false).await.ok()?;
                    trace::event(format_args!("{plan:?}"));
                    node.member
                        .meta
                        .command(Command::Repair(Box::new(plan)))
                        .await
                        .ok()
                })
            });
            if attempt.await.flatten().is_some() {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    })
}

/// Kills the source while it rebuilds a shard, or any node at a random time.
fn crash_survivors(world: &mut World, source: NodeId) -> Result<()> {
    let shard = ShardId::for_key(DEVICE, world.settings.shards);
    for _ in 0..random_range(0..4) {
        let deadline = trace::now() + trace::random_millis(0..4_000);
        world.run_until("a crash is due", TIMEOUT, |world| {
            let node = world
                .running
                .get(&source)
                .and_then(|machine| machine.process.node.get());
            let is_rebuilding = node.is_some_and(|node| !node.shards.hosted().contains(&shard));
            trace::now() >= deadline || (is_rebuilding && rand::random_bool(0.3))
        })?;
        let is_early = trace::now() < deadline;
        trace::count("fault: crash in a rebuild", is_early.into());
        let other = world
            .running
            .keys()
            .copied()
            .choose(&mut rng())
            .filter(|_| !is_early);
        faults::kill_for(
            world,
            other.unwrap_or(source),
            trace::random_millis(10..1_500),
        );
    }
    Ok(())
}

/// Retries a request until it is accepted, and returns the shadow's version.
fn call(world: &mut World, shadow: &'static str, verb: Verb) -> Result<u64> {
    let clients = Arc::clone(&world.clients);
    let body = world.run(
        &format!("the shadow `{shadow}` is served"),
        TIMEOUT,
        async move {
            loop {
                if let Some(Reply::Accepted(body)) =
                    call_shadow(&clients, DEVICE, shadow, verb).await
                {
                    return body;
                }
                sleep(RETRY_DELAY).await;
            }
        },
    )?;
    let document: Value = serde_json::from_slice(&body)?;
    document
        .get("version")
        .and_then(Value::as_u64)
        .context("the response has no version")
}
