//! Measures the node's memory and sets the stage of load shedding.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use metrics::{Unit, describe_gauge, gauge};
use umbel_actors::{
    LoadShedder,
    tasks::{Next, Task, TaskHandle},
};
use umbel_core::overload::{Load, MemoryUsage, Stage};
use umbel_mqtt::broker::{BacklogWatch, Broker};

use super::{cgroup::Cgroup, process};
use crate::config::MemoryConfig;

const USED: &str = "umbel_memory_used_bytes";
const LIMIT: &str = "umbel_memory_limit_bytes";
const STAGE: &str = "umbel_memory_shedding_stage";

/// The interval between samples assumes that memory grows no faster than this: 1 GB/s.
const GROWTH_BYTES_PER_MS: u64 = 1_000_000;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A container's limit can change while it runs.
const LIMIT_INTERVAL: Duration = Duration::from_secs(10);
/// Interval of the search for slow subscribers, which visits every connection.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn describe() {
    describe_gauge!(
        USED,
        Unit::Bytes,
        "Memory that counts toward the memory limit"
    );
    describe_gauge!(LIMIT, Unit::Bytes, "Memory limit for load shedding");
    describe_gauge!(STAGE, "Stage of load shedding, from 0 (none) to 4");
}

pub(super) fn start(config: MemoryConfig, broker: &Arc<Broker>) -> [TaskHandle; 2] {
    let mut monitor = MemoryMonitor {
        config,
        shedder: broker.shedder().clone(),
        stage: Stage::Normal,
        cgroup: None,
        limit_bytes: None,
        refresh_at: Instant::now(),
    };

    // The first client must already find the right stage.
    monitor.sample();
    let sampling = Task::new("memory_sampling")
        .every(INTERVAL_MAX)
        .spawn_fn(move || Next::After(monitor.sample()));

    let broker = Arc::clone(broker);
    let mut backlogs = BacklogWatch::default();
    let shedding = Task::new("subscriber_shedding")
        .every(BACKLOG_INTERVAL)
        .spawn_fn(move || {
            broker.shed_subscribers(&mut backlogs);
            Next::Scheduled
        });
    [sampling, shedding]
}

/// Describes what the node sheds now, if anything.
pub(super) fn warning(shedder: &LoadShedder) -> Option<String> {
    let shed_loads = Load::ALL
        .into_iter()
        .filter(|load| shedder.is_shedding(*load));
    let shed_loads = shed_loads.map(Load::label).collect::<Vec<_>>().join(", ");
    (!shed_loads.is_empty()).then(|| {
        format!("this node is near its memory limit and sheds {shed_loads}: add memory or nodes")
    })
}

struct MemoryMonitor {
    config: MemoryConfig,
    shedder: LoadShedder,
    stage: Stage,
    /// `None` unless the process's own cgroup has a limit.
    cgroup: Option<Cgroup>,
    limit_bytes: Option<u64>,
    refresh_at: Instant,
}

impl MemoryMonitor {
    /// Updates the stage, and returns the time until the next sample.
    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    fn sample(&mut self) -> Duration {
        let Some(usage) = self.measure() else {
            return INTERVAL_MAX;
        };
        let MemoryUsage {
            used_bytes: used,
            limit_bytes: limit,
        } = usage;
        let stage = self.stage.next(usage);
        if self.config.shed_load && stage != self.stage {
            self.stage = stage;
            self.shedder.set_stage(stage);
            if let Some(warning) = warning(&self.shedder) {
                tracing::warn!(stage = stage as u8, used, limit, "{warning}");
            } else {
                tracing::info!(used, limit, "this node no longer sheds load");
            }
        }

        gauge!(USED).set(used as f64);
        gauge!(LIMIT).set(limit as f64);
        gauge!(STAGE).set(f64::from(self.stage as u8));
        // Sample again before half of the free memory can be gone.
        let millis = limit.saturating_sub(used) / 2 / GROWTH_BYTES_PER_MS;
        Duration::from_millis(millis).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// The usage of the process or of its cgroup, whichever is nearer to its limit. The files are
    /// virtual, so reading them never waits for a disk.
    fn measure(&mut self) -> Option<MemoryUsage> {
        if self.refresh_at <= Instant::now() {
            self.refresh_at = Instant::now() + LIMIT_INTERVAL;
            self.limit_bytes = process::memory_limit_bytes(self.config.limit);
            self.cgroup = Cgroup::of_process().filter(|cgroup| cgroup.usage().is_some());
        }

        let process_usage = MemoryUsage {
            used_bytes: process::anonymous_bytes()?,
            limit_bytes: self.limit_bytes?,
        };
        let cgroup = self.cgroup.as_ref().and_then(Cgroup::usage);
        Some(
            cgroup
                .filter(|cgroup| cgroup.percent() > process_usage.percent())
                .unwrap_or(process_usage),
        )
    }
}
