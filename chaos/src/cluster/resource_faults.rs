//! Resource faults: CPU starvation, full disks, clock jumps, network impairment, power cuts and
//! crash points.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use tokio::time::sleep;
use umbel_testbed::FREEZE_DELAY;

use super::{
    cpu_limit::CpuLimit,
    network_faults::{self, Impairment, clear_impairment},
    nodes::Nodes,
    schedule::Step,
};

/// CPU quota of a starved node, in thousandths of a core.
const STARVED_PERMILLE: u32 = 100;
const STROBE_INTERVAL: Duration = Duration::from_millis(50);
const HOUR: i64 = 3600;
const TEN_YEARS: i64 = 10 * 365 * 24 * HOUR;
/// Time for a node to reach a crash point after a trigger.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for a crashing node to exit on a busy machine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Crash points that are reached only while a replica is rebuilt from scratch.
const REBUILDING: &[&str] = &[
    "install.",
    "replica.",
    "snapshot.adopted",
    "snapshot.piece",
    "snapshot.received",
    "state.restore",
];

/// Cuts the power of all nodes: freezes them so that no system call is in flight, drops unsynced
/// data, kills them and restarts them.
pub(super) async fn cut_power(nodes: &mut Nodes, duration: Duration) -> Result<()> {
    for n in nodes.indices() {
        nodes.process(n)?.pause()?;
    }
    sleep(FREEZE_DELAY).await;
    for disk in &nodes.disks {
        disk.cut()?;
    }

    for n in nodes.indices() {
        nodes.take(n)?.kill()?;
    }
    sleep(duration).await;

    for disk in &nodes.disks {
        disk.restore()?;
    }
    for n in nodes.indices() {
        nodes.start_node(n)?;
    }
    Ok(())
}

/// Keeps the disks of `victims` full until `while_full` completes. Restarts no node.
pub(super) async fn fill_disks(
    nodes: &Nodes,
    victims: &[usize],
    while_full: impl Future<Output = Result<()>>,
) -> Result<()> {
    let disk_of = |victim: &usize| {
        nodes
            .disks
            .get(*victim)
            .context("the disk cannot be filled")
    };

    for victim in victims {
        disk_of(victim)?.fill()?;
    }
    let result = while_full.await;
    for victim in victims {
        disk_of(victim)?.make_room()?;
    }
    result
}

/// Applies the same impairment to all links between nodes.
pub(super) async fn impair_network(
    nodes: &Nodes,
    impairment: Impairment,
    step: &Step,
) -> Result<()> {
    let network = nodes.network.as_ref().context("there are no wires")?;
    println!("   {impairment}");
    let relays = network_faults::apply_impairment(network, impairment, step.selector as u64)?;
    sleep(step.duration).await;

    // Stop queuing new packets before releasing the delayed ones.
    clear_impairment(network)?;
    for (n, relay) in relays.into_iter().enumerate() {
        let counts = relay.finish()?;
        println!("   node {n}: {counts:?}");
        if counts.forwarded == 0 && nodes.spare_index != Some(n) {
            bail!("no packet of node {n} went through the weather");
        }
    }
    Ok(())
}

/// Limits a node to a tenth of a core.
pub(super) async fn starve(nodes: &Nodes, victim: usize, duration: Duration) -> Result<()> {
    let cpu_limit = CpuLimit::new(nodes.process(victim)?.id(), STARVED_PERMILLE)?;
    sleep(duration).await;
    drop(cpu_limit);
    Ok(())
}

/// Makes the wall clocks of `victims` jump. Restoring them at the end is another jump.
pub(super) async fn move_clocks(nodes: &Nodes, victims: &[usize], step: &Step) -> Result<()> {
    let jumps_secs: &[i64] = match step.selector % 5 {
        0 => &[HOUR],
        1 => &[-HOUR],
        2 => &[TEN_YEARS],
        3 => &[-TEN_YEARS],
        _ => &[HOUR, 0, -HOUR, 0],
    };
    println!("   clocks of {victims:?} jump by {jumps_secs:?} s");

    let deadline = Instant::now() + step.duration;
    let mut cycle = jumps_secs.iter().cycle();
    while Instant::now() < deadline {
        let jump = cycle.next().copied().unwrap_or_default();
        for victim in victims {
            nodes.clock(*victim)?.set(jump)?;
        }
        sleep(STROBE_INTERVAL).await;
    }

    for victim in victims {
        nodes.clock(*victim)?.set(0)?;
    }
    Ok(())
}

/// Crashes the first node that reaches `point`, and returns whether one did. Load alone reaches
/// most points. Otherwise a node is drained and undrained. Then another is killed, which causes
/// elections, failovers and replica catch-up, from scratch if the point requires it.
pub(super) async fn crash_at(
    nodes: &mut Nodes,
    point: &str,
    owner: usize,
    follower: usize,
    step: &Step,
) -> Result<bool> {
    // Vary which hit of the point crashes the node.
    let hit_number = 1 + step.selector / 400;
    nodes.arm_crash_point(point, hit_number)?;

    let needs_wipe = REBUILDING.iter().any(|prefix| point.starts_with(prefix));
    if !needs_wipe && !wait_for_crash(nodes, step.duration).await {
        nodes.request_node_action(owner, "drain").await;
        wait_for_crash(nodes, TRIGGER_TIMEOUT).await;
        nodes.request_node_action(owner, "undrain").await;
    }

    if !wait_for_crash(nodes, TRIGGER_TIMEOUT).await {
        nodes.take(follower)?.kill()?;
        if needs_wipe {
            nodes.wipe(follower)?;
        }
        wait_for_crash(nodes, step.duration).await;
        // The restarted node may crash before it reports its ports.
        let start_result = nodes.start_node(follower);
        if start_result.is_err() && !nodes.is_disarmed() {
            return start_result.map(|()| false);
        }
        wait_for_crash(nodes, TRIGGER_TIMEOUT).await;
    }

    let was_reached = nodes.disarm()?;
    println!(
        "   {point}, pass {hit_number}: {}",
        if was_reached {
            "reached"
        } else {
            "not reached"
        }
    );

    let started_at = Instant::now();
    // The node deletes the file shortly before it exits.
    while nodes.restart_crashed()? == 0 && was_reached {
        if started_at.elapsed() > EXIT_TIMEOUT {
            bail!("a node came to {point} and lives");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(was_reached)
}

/// Waits until a node reaches the crash point.
async fn wait_for_crash(nodes: &Nodes, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while !nodes.is_disarmed() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
