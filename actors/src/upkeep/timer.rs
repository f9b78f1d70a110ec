//! One timer task per node fires alarms and passivates idle actors. There is no runtime timer per
//! device.

use std::sync::Arc;

use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};
use tracing::error;
use umbel_core::{device::Input, ids::ClientId, supervision::critical};

use super::{
    garbage_collection::Sweeper,
    ownership::{self, Recoveries},
};
use crate::{
    bookkeeping::timers::Alarm,
    device::Work,
    heartbeats::timeout,
    metrics::CommandKind,
    shard::{Shard, common::Common},
    tasks::TaskHandle,
};

pub(crate) struct TimerTask {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    sweeper: TaskHandle,
}

impl TimerTask {
    pub(crate) fn start(common: Arc<Common>, shards: Arc<[Arc<Shard>]>) -> Self {
        let sweeper = Sweeper::spawn(Arc::clone(&common), Arc::clone(&shards));
        let (stop, mut stopped) = watch::channel(false);
        let task = tokio::spawn(critical("shard_timers", async move {
            let mut ticks = interval(common.config.tick);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

            let mut recoveries = Recoveries::new();
            let mut moved = common.nodes.changes();
            while !*stopped.borrow() {
                tokio::select! {
                    _ = ticks.tick() => {
                        recoveries.reconcile(&common, &shards);
                        recoveries.log_finished();
                        run_tick(&common, &shards);
                    },
                    // React to ownership changes immediately, not at the next tick.
                    Ok(()) = moved.changed() => recoveries.reconcile(&common, &shards),
                    Some(()) = recoveries.next() => recoveries.reconcile(&common, &shards),
                    changed = stopped.changed() => if changed.is_err() { return },
                }
            }
        }));
        Self {
            stop,
            task,
            sweeper,
        }
    }

    pub(crate) async fn stop(self) {
        self.stop.send_replace(true);
        self.sweeper.shutdown().await;
        if let Err(why) = self.task.await {
            error!(error = %why, "the timer task failed");
        }
    }
}

fn run_tick(common: &Arc<Common>, shards: &[Arc<Shard>]) {
    let now = common.clock.tick();
    common.departures.follow(common.nodes.as_ref(), now);
    ownership::record_served(common, shards, now);
    ownership::maintain_shards(shards, now);
    // Alarms wait during recovery, when actors would reject them. After a long lease lapse they
    // also wait for the gateways, which could not report their connections.
    let within = common.config.resync_within;
    let rings = |shard: &&Arc<Shard>| {
        shard.recovered_term().is_some() && !shard.lapse.is_recent(now, within)
    };
    for shard in shards.iter().filter(rings) {
        for (device, alarm) in shard.take_due_alarms(now) {
            fire_alarm(shard, &device, alarm);
        }
    }
    common.sleep_expired(now);
    update_gauges(common, shards);
}

/// Delivers an alarm to its device.
fn fire_alarm(shard: &Arc<Shard>, device: &ClientId, alarm: Alarm) {
    if alarm == Alarm::Silence {
        let slot = shard.find(device);
        if !slot.is_some_and(|slot| timeout::has_timed_out(shard, &slot)) {
            return;
        }
    }
    if alarm == Alarm::Restart {
        if let Some(slot) = shard.find(device) {
            slot.end_backoff();
        }
        let message = shard.troubles.lock().message(device).map(str::to_owned);
        if let Some(message) = message {
            // Best effort: the failure is also in the log and in the quarantine list.
            let work = Work::Input(Box::new(Input::Failed { message }));
            drop(shard.send(device, CommandKind::Timer, work));
        }
    }
    shard.send_alarm(device, alarm);
}

fn update_gauges(common: &Common, shards: &[Arc<Shard>]) {
    common.census.publish();
    common
        .meters
        .awake
        .set(to_gauge_value(common.awake.taken()));
    common
        .meters
        .in_flight
        .set(to_gauge_value(common.in_flight.taken()));
    let quarantined: usize = shards
        .iter()
        .map(|shard| shard.troubles.lock().quarantined_count())
        .sum();
    common.meters.quarantined.set(to_gauge_value(quarantined));
    let indexed = shards.iter().map(|shard| shard.index.read().bytes()).sum();
    common.meters.index_bytes.set(to_gauge_value(indexed));
    let served = shards.iter().filter(|shard| shard.term().is_ok());
    common
        .meters
        .shards_served
        .set(to_gauge_value(served.count()));
    let remembered = shards.iter().map(|shard| shard.applied.len()).sum();
    common.meters.remembered.set(to_gauge_value(remembered));
}

fn to_gauge_value(number: usize) -> f64 {
    f64::from(u32::try_from(number).unwrap_or(u32::MAX))
}
