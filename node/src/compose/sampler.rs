//! Samples the CPU, memory, disk and message rates of this node, for `GET /api/v1/cluster/usage`.

use std::{
    collections::HashMap,
    fs::File,
    os::unix::fs::OpenOptionsExt as _,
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
use crate::config::{Config, Storage, VOLUME_LIMITS_FILE};

/// Samples until the node ends. All nodes sample at the same times, so that their rates can be added.
pub(super) fn start(cluster: &ClusterService, metrics: PrometheusHandle, config: &Config) {
    let marker = config.node.data_dir.join(VOLUME_LIMITS_FILE);
    if config.storage.follows_volume
        && !marker.exists()
        && let Err(error) = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&marker)
    {
        tracing::warn!(%error, path = %marker.display(), "cannot create the file: the next start may use the fixed size limits");
    }

    let threshold = config.storage.warn_below;
    #[expect(clippy::cast_precision_loss, reason = "2^53 bytes are exact")]
    metrics::gauge!(umbel_storage::metrics::space::WARNING).set(threshold as f64);

    let sampler = Sampler {
        metrics,
        data_dir: config.node.data_dir.clone(),
        storage: config.storage.clone(),
        disk_warning: None,
        memory_limit: config.memory.limit,
        previous_counters: (Instant::now(), [None; 4]),
    };
    let state = (Arc::downgrade(&cluster.0), sampler);
    Task::new("usage_sampling")
        .every(Duration::from_millis(UsageLog::INTERVAL_MILLIS))
        .spawn(state, |(node, sampler)| Box::pin(record(node, sampler)))
        .detach();
}

async fn record(node: &Weak<LocalNode>, sampler: &mut Sampler) -> TaskResult {
    const STEP: u64 = UsageLog::INTERVAL_MILLIS;
    let mut next_sampler = sampler.clone();
    let (mut usage, next_sampler) =
        spawn_blocking(move || (next_sampler.sample(), next_sampler)).await?;
    *sampler = next_sampler;

    let Some(node) = node.upgrade() else {
        return Ok(Next::Stop);
    };
    let now_ms = node.clock.shared().millis();
    let sample_at_ms = (now_ms + STEP / 2) / STEP * STEP;
    usage.connections = Some(node.broker.connected() as u64);
    node.usage.set_disk_warning(sampler.disk_warning.take());
    node.usage.push(Timestamp::from_millis(sample_at_ms), usage);
    Ok(Next::After(Duration::from_millis(
        sample_at_ms + STEP - now_ms,
    )))
}

#[derive(Clone)]
struct Sampler {
    metrics: PrometheusHandle,
    data_dir: PathBuf,
    storage: Storage,
    disk_warning: Option<String>,
    memory_limit: Option<u64>,
    /// The last result of [`Self::counters`], and its time.
    previous_counters: (Instant, [Option<f64>; 4]),
}

impl Sampler {
    /// CPU seconds, and the messages received, sent and dropped.
    fn counters(metric_totals: &HashMap<String, f64>) -> [Option<f64>; 4] {
        let sum = |name: &str| metric_totals.get(name).copied();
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
        let now = Instant::now();
        let sums = sums(&self.metrics.render());
        let counters = Self::counters(&sums);
        let (previous_at, previous_counters) =
            std::mem::replace(&mut self.previous_counters, (now, counters));
        let elapsed_seconds = now.duration_since(previous_at).as_secs_f64();
        let [cpu, received, sent, dropped] = std::array::from_fn(|index| {
            let rate =
                ((*counters.get(index)?)? - (*previous_counters.get(index)?)?) / elapsed_seconds;
            Some((rate * 1000.0).round() / 1000.0)
        });

        let disk = statvfs(&self.data_dir).ok();
        let free_bytes = disk
            .as_ref()
            .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        self.disk_warning = disk_warning(&self.storage, free_bytes, &sums);

        Usage {
            cpu_cores_used: cpu,
            cpu_cores: available_parallelism().ok().map(|cores| cores.get() as u64),
            memory_bytes: process::resident_bytes(),
            memory_total_bytes: process::memory_limit_bytes(self.memory_limit),
            disk_free_bytes: free_bytes,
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

/// Warns of low free space, and at 80% of a size limit that the operator has not chosen.
#[expect(clippy::cast_precision_loss, reason = "2^53 bytes are exact")]
fn disk_warning(
    storage: &Storage,
    free_bytes: Option<u64>,
    metric_totals: &HashMap<String, f64>,
) -> Option<String> {
    if let Some(free_bytes) = free_bytes.filter(|free_bytes| *free_bytes < storage.warn_below) {
        return Some(format!(
            "{} MiB are free: enlarge the volume or free space",
            free_bytes >> 20
        ));
    }

    let stores = [
        (
            "history",
            umbel_history::metrics::BYTES,
            storage.history_share,
        ),
        ("media", umbel_media::metrics::BYTES, storage.media_share),
    ];
    stores.into_iter().find_map(|(store, metric, limit)| {
        let percent = *metric_totals.get(metric)? * 100.0 / limit? as f64;
        (percent >= 80.0).then(|| {
            format!("{store} uses {percent:.0}% of its share: enlarge the volume and restart, or set `{store}.max_size`")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_precedes_a_default_size_limit() {
        let storage = Storage {
            cache: 0,
            reserve: 0,
            warn_below: 0,
            follows_volume: true,
            history_share: Some(100),
            media_share: None,
        };
        let warning = |page| disk_warning(&storage, Some(1), &sums(page));
        assert_eq!(
            warning("umbel_history_bytes 79\numbel_media_bytes 999"),
            None
        );
        assert!(
            warning("umbel_history_bytes 80")
                .unwrap()
                .contains("history.max_size")
        );
    }
}
