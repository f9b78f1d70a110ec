//! Measurements, run by hand: `cargo test --test cluster measurements -- --ignored --nocapture`.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use umbel_cluster::link::{Limits, Timing, memory::MemoryNet};
use umbel_core::ids::ShardId;

use super::fixture::{SHARD, TestCluster, node, until};

const KILLS: usize = 60;
const SHARDS: u16 = 16;

fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let at = (sorted.len() * percent / 100).min(sorted.len() - 1);
    sorted[at]
}

async fn spread(world: &TestCluster) {
    for shard in (0..world.shards).map(ShardId) {
        let (owner, _) = world.wait_for_owner(shard).await;
        let to = u64::from(shard.0) % 3 + 1;
        if owner != to {
            drop(world.at(owner).shards.transfer(shard, node(to)).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of minutes"]
async fn failover() {
    let net = MemoryNet::with_config(Limits::default(), Timing::default());
    let mut world = TestCluster::over(net, 3, SHARDS, |_| {}).await;
    let mut durations = Vec::new();
    for kill in 0..KILLS {
        spread(&world).await;
        world.put(SHARD, "a", &kill.to_string()).await;
        let (owner, _) = world.wait_for_owner(SHARD).await;
        let shards: Vec<ShardId> = (0..SHARDS)
            .map(ShardId)
            .filter(|shard| {
                world
                    .current_owner(*shard)
                    .is_some_and(|(id, _)| id == owner)
            })
            .collect();
        let started_at = Instant::now();
        world.kill(owner).await;
        for shard in shards {
            world.put(shard, "after", &kill.to_string()).await;
            durations.push(started_at.elapsed());
        }
        world.boot(owner).await;
        world
            .wait_for_value(owner, SHARD, "after", &kill.to_string())
            .await;
    }
    durations.sort_unstable();
    println!(
        "{} failovers in {KILLS} kills: p50 {:?} p90 {:?} p99 {:?} max {:?}",
        durations.len(),
        percentile(&durations, 50),
        percentile(&durations, 90),
        percentile(&durations, 99),
        durations.last()
    );
}

/// User and system CPU time of this process, at 10 ms resolution.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("readable");
    let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
    let ticks: u64 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .map(|field| field.parse::<u64>().expect("a number"))
        .sum();
    Duration::from_millis(ticks * 10)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement of minutes"]
async fn idle() {
    for shards in [16, 64, 256] {
        let net = MemoryNet::with_config(Limits::default(), Timing::default());
        let world = TestCluster::over(net, 3, shards, |_| {}).await;
        spread(&world).await;
        sleep(Duration::from_secs(3)).await;
        let (cpu_before, started_at) = (cpu(), Instant::now());
        sleep(Duration::from_secs(15)).await;
        let cpu_used = cpu().saturating_sub(cpu_before);
        let percent = cpu_used.as_secs_f64() / started_at.elapsed().as_secs_f64() * 100.0;
        println!(
            "{shards} shards, three nodes in one process, idle: {percent:.2} % of a core in all"
        );
        let transfers = {
            let mut gaps = Vec::new();
            for round in 0..30_u64 {
                let (owner, _) = world.wait_for_owner(SHARD).await;
                let to = (owner + round) % 3 + 1;
                if to == owner {
                    continue;
                }
                let started_at = Instant::now();
                drop(world.at(owner).shards.transfer(SHARD, node(to)).await);
                until("served", || {
                    world.current_owner(SHARD).filter(|(id, _)| *id == to)
                })
                .await;
                gaps.push(started_at.elapsed());
            }
            gaps.sort_unstable();
            gaps
        };
        println!(
            "transfers: p50 {:?} max {:?}",
            percentile(&transfers, 50),
            transfers.last()
        );
    }
}
