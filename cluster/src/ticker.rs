//! Multi-Raft ticker, one task per node that has peers: sends the heartbeats of all groups it leads, campaigns where a leader
//! is missing, and steps down where nobody answers.
//!
//! One look at all groups costs microseconds; timers for each group would cost more, and would spread what is sent to a
//! peer over many small frames.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use metrics::{gauge, histogram};
use tokio::time::Instant;
use umbel_core::ids::NodeId;
use umbel_storage::{Reach, log::GroupLog};

use crate::{
    LocalHealth,
    clock::Moment,
    local_health::{MULTIPLIER_MAX, STALL},
    metrics as names,
    raft::{
        group::{Act, Group},
        mux::Mux,
    },
    replicas::Hosted,
};

/// How often the groups are looked at while a leadership changes: part of every failover. In peace once a heartbeat.
const EVERY: Duration = Duration::from_millis(25);
/// How often answers that never came are forgotten.
const SWEEP_EVERY: Duration = Duration::from_secs(2);

/// Looks after the groups until it is aborted.
pub(crate) async fn run(
    hosted: Arc<Hosted>,
    mux: Arc<Mux>,
    log: Arc<dyn GroupLog>,
    heartbeat: Duration,
) {
    let peers = mux.transport().peers();
    let mut looks = mux.attention().follow(EVERY, heartbeat);
    let late = histogram!(names::LOOK_DELAY);
    let (mut beat_at, mut sweep_at) = (Instant::now(), Instant::now());
    let health = mux.transport().local_health();
    let mut is_overloaded = false;
    loop {
        let tick = looks.next().await;
        late.record(tick.elapsed());
        if tick.elapsed() > STALL.max(heartbeat) {
            health.stalled(Moment::now());
        }
        let connected: BTreeSet<NodeId> = peers
            .borrow()
            .iter()
            .filter(|peer| peer.reach == Reach::Connected)
            .map(|peer| peer.node)
            .collect();
        let beats = tick >= beat_at;
        if beats {
            beat_at = tick + heartbeat;
            // Somebody has to look, or a sync that does not end is not noticed.
            let _looked = log.pace();
        }
        if tick >= sweep_at {
            sweep_at = tick + SWEEP_EVERY;
            mux.sweep();
            is_overloaded = show(health, is_overloaded);
        }
        let now = Moment::now();
        for shard in hosted.all().values() {
            let Some(group) = shard.group() else { continue };
            let act = group.look(now, |node| !connected.contains(&node));
            if act == Act::Soon {
                mux.attention().raise();
            }
            perform(act, group, beats).await;
        }
    }
}

/// Tells operators of this node's health; whether it counts as overloaded now.
fn show(health: &LocalHealth, was_overloaded: bool) -> bool {
    let multiplier = health.multiplier(Moment::now());
    gauge!(names::LOCAL_HEALTH).set(multiplier);
    let is_overloaded = multiplier == MULTIPLIER_MAX || (was_overloaded && multiplier > 1);
    if is_overloaded && !was_overloaded {
        tracing::warn!(
            multiplier,
            "this node's timers are repeatedly late, so it waits longer for unresponsive nodes: check its CPU and disk load"
        );
    } else if was_overloaded && !is_overloaded {
        tracing::info!("this node's timers are on time again");
    }
    is_overloaded
}

async fn perform(act: Act, group: Arc<Group>, beats: bool) {
    match act {
        Act::Beat if beats => group.beat().await,
        Act::Beat | Act::Wait | Act::Soon => {},
        Act::StepDown => {
            tokio::spawn(async move { group.step_down().await });
        },
        Act::Campaign => {
            tokio::spawn(group.campaign());
        },
    }
}
