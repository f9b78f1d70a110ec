//! One run: form a cluster, inject faults under load, heal, and check the history.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Result;
use rustix::time::{ClockId, clock_gettime};
use umbel_chaos::oracle;
use umbel_cluster::ShardStatus;

use crate::{
    clients::{self, follower::Follower},
    faults, membership,
    settings::{GRACE, Settings},
    trace::{self, Report},
    world::World,
};

const FAULT_PHASE: Duration = Duration::from_secs(28);
/// The bound for each kind of progress after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn run(seed: u64) -> Report {
    let settings = Settings::choose();
    trace::event(format_args!("{settings:?}"));
    // The process ends after the run. Destructors of nodes would only add noise.
    let world = World::new(settings).map(|world| Box::leak(Box::new(world)));
    if let Err(error) = world.and_then(play)
        && !trace::has_failed()
    {
        trace::violation(format_args!("{error:#}"));
    }
    let cpu = clock_gettime(ClockId::ProcessCPUTime)
        .try_into()
        .unwrap_or_default();
    Report {
        seed,
        cpu,
        ..trace::finish()
    }
}

fn play(world: &mut World) -> Result<()> {
    membership::form(world)?;
    faults::record(world, [], Duration::ZERO);
    let clients = Arc::clone(&world.clients);
    let load = world.run(
        "the subscribers are ready",
        RECOVERY_TIMEOUT,
        clients::start(Arc::clone(&clients), world.settings),
    )?;

    let follower = Follower::run(Arc::clone(&clients), world.settings.small_change_log);
    let follower = world.outside.spawn(follower);

    faults::plan(&mut world.schedule, FAULT_PHASE);
    membership::change(world)?;
    world.run_until("the faults end", FAULT_PHASE * 2, |world| {
        world.schedule.is_empty()
    })?;
    crate::partitions::run(world)?;
    trace::event("all faults have ended");

    clients.stopping.send_replace(true);
    world.run_until(
        "every shard is served and replicated",
        RECOVERY_TIMEOUT,
        membership::is_stable,
    )?;
    world.run("every client is served", RECOVERY_TIMEOUT, load.join_all())?;
    let verdict = world.run("the history is checked", RECOVERY_TIMEOUT * 2, async move {
        if rand::random_bool(0.25) {
            // A timer that a fault has left behind must not end a healthy session.
            tokio::time::sleep(GRACE).await;
        }
        // Messages, wills and presence may take a while, so only a lasting violation counts.
        let deadline = trace::now() + RECOVERY_TIMEOUT;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            clients::read_presence(&clients).await;
            let verdict = clients.history.edit(|events| oracle::check_history(events));
            if verdict.violations.is_empty() || trace::now() > deadline {
                return verdict;
            }
        }
    })?;
    for (label, count) in [
        ("acknowledged updates", verdict.acknowledged),
        ("updates with unknown outcome", verdict.unknown),
        ("reads", verdict.reads),
        ("version conflicts", verdict.conflicts),
        ("session epochs", verdict.epochs),
        ("queued messages", verdict.queued),
    ]
    .into_iter()
    .chain(verdict.rules)
    {
        trace::count(format_args!("checked: {label}"), count);
    }
    verdict.violations.iter().for_each(trace::violation);
    let clients = Arc::clone(&world.clients);
    world.run("the follower has caught up", RECOVERY_TIMEOUT, async move {
        follower.await?.verify(&clients).await;
        anyhow::Ok(())
    })??;
    world.run_until(
        "all replicas have caught up",
        RECOVERY_TIMEOUT,
        have_replicas_converged,
    )?;
    crate::repair::run(world)
}

/// The invariants have compared the replicas that have the same index.
pub(crate) fn have_replicas_converged(world: &World) -> bool {
    let mut indexes = BTreeMap::new();
    world.running.values().all(|machine| {
        let status = machine
            .process
            .node
            .get()
            .map(|node| machine.process.enter(|| node.shards.status()));
        let is_current = |status: &ShardStatus| {
            *indexes.entry(status.shard).or_insert(status.applied) == status.applied
        };
        status.is_some_and(|status| status.iter().all(is_current))
    })
}
