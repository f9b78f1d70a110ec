//! Samples the CPU, memory, disk and message rates of this node, for `GET /api/v1/cluster/usage`.

use std::{
    path::PathBuf,
    sync::{Arc, Weak},
    thread::available_parallelism,
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::PrometheusHandle;
use rustix::{
    fs::statvfs,
    time::{ClockId, clock_gettime},
};
use tokio::task::spawn_blocking;
use umbel_actors::tasks::{Next, Task, TaskResult};
use umbel_core::time::Timestamp;
use umbel_mqtt::broker::metrics::{DELIVERED, DROPPED, PUBLISHED};
use umbel_services::cluster::{ClusterService, LocalNode, Usage, UsageLog};

use super::{process, sys_topics::sums};
use crate::config::Config;

/// Samples until the node ends. All nodes sample at the same times, so that their rates can be added.
pub(super) fn start(operations: &ClusterService, metrics: PrometheusHandle, config: &Config) {
    let sampler = Sampler {
        metrics,
        data_dir: config.node.data_dir.clone(),
        memory_limit: config.memory.limit,
        previous: (Instant::now(), [None; 4]),
    };
    let state = (Arc::downgrade(&operations.0), sampler);
    Task::new("usage_sampling")
        .every(Duration::from_millis(UsageLog::INTERVAL_MILLIS))
        .spawn(state, |(node, sampler)| Box::pin(record(node, sampler)))
        .detach();
}

async fn record(node: &Weak<LocalNode>, sampler: &mut Sampler) -> TaskResult {
    const STEP: u64 = UsageLog::INTERVAL_MILLIS;
    let mut next = sampler.clone();
    let (mut usage, next) = spawn_blocking(move || (next.sample(), next)).await?;
    *sampler = next;
    let Some(node) = node.upgrade() else {
        return Ok(Next::Stop);
    };
    let now = node.clock.shared().millis();
    let at = (now + STEP / 2) / STEP * STEP;
    usage.connections = Some(node.broker.connected() as u64);
    node.usage.push(Timestamp::from_millis(at), usage);
    Ok(Next::After(Duration::from_millis(at + STEP - now)))
}

#[derive(Clone)]
struct Sampler {
    metrics: PrometheusHandle,
    data_dir: PathBuf,
    memory_limit: Option<u64>,
    /// The last result of [`Self::counters`], and its time.
    previous: (Instant, [Option<f64>; 4]),
}

impl Sampler {
    /// CPU seconds, and the messages received, sent and dropped.
    fn counters(&self) -> [Option<f64>; 4] {
        let sums = sums(&self.metrics.render());
        let sum = |name: &str| sums.get(name).copied();
        let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok();
        [
            cpu.map(|time| time.as_secs_f64()),
            sum(PUBLISHED),
            sum(DELIVERED),
            sum(DROPPED),
        ]
    }

    /// Blocks. The first sample has no rates.
    fn sample(&mut self) -> Usage {
        let (now, counters) = (Instant::now(), self.counters());
        let (then, before) = std::mem::replace(&mut self.previous, (now, counters));
        let seconds = now.duration_since(then).as_secs_f64();
        let [cpu, received, sent, dropped] = std::array::from_fn(|at| {
            let rate = ((*counters.get(at)?)? - (*before.get(at)?)?) / seconds;
            Some((rate * 1000.0).round() / 1000.0)
        });
        let disk = statvfs(&self.data_dir).ok();
        Usage {
            cpu_cores_used: cpu,
            cpu_cores: available_parallelism().ok().map(|cores| cores.get() as u64),
            memory_bytes: process::resident_bytes(),
            memory_total_bytes: process::memory_limit_bytes(self.memory_limit),
            disk_free_bytes: disk
                .as_ref()
                .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            disk_total_bytes: disk
                .as_ref()
                .map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize)),
            connections: None,
            received_per_second: received,
            sent_per_second: sent,
            dropped_per_second: dropped,
        }
    }
}
