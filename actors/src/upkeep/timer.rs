//! One ticking task per node: turns time into alarms and sleep. There is no timer per device.

use std::sync::Arc;

use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};
use tracing::error;
use umbel_core::{device::Input, ids::ClientId};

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

/// The ticking task.
pub(crate) struct Clockwork {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    sweeper: TaskHandle,
}

impl Clockwork {
    pub(crate) fn start(common: Arc<Common>, shards: Arc<[Arc<Shard>]>) -> Self {
        let sweeper = Sweeper::spawn(Arc::clone(&common), Arc::clone(&shards));
        let (stop, mut stopped) = watch::channel(false);
        let task = tokio::spawn(async move {
            let mut ticks = interval(common.config.tick);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

            let mut recoveries = Recoveries::default();
            let mut moved = common.nodes.changes();
            while !*stopped.borrow() {
                tokio::select! {
                    _ = ticks.tick() => {
                        recoveries.follow(&common, &shards);
                        recoveries.tell();
                        turn(&common, &shards);
                    },
                    // An owner is there for its devices at once, not at the next tick.
                    Ok(()) = moved.changed() => recoveries.follow(&common, &shards),
                    Some(()) = recoveries.next() => recoveries.follow(&common, &shards),
                    changed = stopped.changed() => if changed.is_err() { return },
                }
            }
        });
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

/// One turn of the clockwork.
fn turn(common: &Arc<Common>, shards: &[Arc<Shard>]) {
    let now = common.clock.tick();
    common.departures.follow(common.nodes.as_ref(), now);
    ownership::note_served(common, shards, now);
    ownership::attend(shards, now);
    // While a shard is read its actors refuse, and what is due would be lost: it waits. After a long lapse it waits for
    // gateways, too, which could not say who is there.
    let within = common.config.resync_within;
    let rings =
        |shard: &&Arc<Shard>| shard.shown().is_some() && !shard.lapse.is_recent(now, within);
    for shard in shards.iter().filter(rings) {
        for (device, alarm) in shard.due(now) {
            ring(shard, &device, alarm);
        }
    }
    common.lull_due(now);
    show(common, shards);
}

/// Gives an alarm to the device it belongs to.
fn ring(shard: &Arc<Shard>, device: &ClientId, alarm: Alarm) {
    if alarm == Alarm::Silence {
        let slot = shard.find(device);
        if !slot.is_some_and(|slot| timeout::is_over(shard, &slot)) {
            return;
        }
    }
    if alarm == Alarm::Restart {
        if let Some(slot) = shard.find(device) {
            slot.end_rest();
        }
        let message = shard.troubles.lock().message(device).map(str::to_owned);
        if let Some(message) = message {
            // Best effort: the operator has the log line, and the list of those in quarantine.
            let work = Work::Input(Box::new(Input::Failed { message }));
            drop(shard.send(device, CommandKind::Timer, work));
        }
    }
    shard.send_alarm(device, alarm);
}

/// Numbers that are shown, not counted.
fn show(common: &Common, shards: &[Arc<Shard>]) {
    common.census.publish();
    common.meters.awake.set(shown(common.awake.taken()));
    common.meters.in_flight.set(shown(common.in_flight.taken()));
    let quarantined: usize = shards
        .iter()
        .map(|shard| shard.troubles.lock().quarantined_count())
        .sum();
    common.meters.quarantined.set(shown(quarantined));
    let indexed = shards.iter().map(|shard| shard.index.read().bytes()).sum();
    common.meters.index_bytes.set(shown(indexed));
    let served = shards.iter().filter(|shard| shard.term().is_ok());
    common.meters.shards_served.set(shown(served.count()));
    let remembered = shards.iter().map(|shard| shard.applied.len()).sum();
    common.meters.remembered.set(shown(remembered));
}

fn shown(number: usize) -> f64 {
    f64::from(u32::try_from(number).unwrap_or(u32::MAX))
}
