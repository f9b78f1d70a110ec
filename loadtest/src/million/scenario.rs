//! What is done to the cluster while its devices are measured, one phase after the other.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{
    PHASE_MAX,
    other_processes::Bystanders,
    plan::{BEATS_PER_KEEP_ALIVE, ONE_IN, OWNERS, Plan},
    presence::Presence,
};
use crate::{
    assignment::Cue,
    cluster::nodes::Nodes,
    limits,
    measure::{Count, Latency},
    run::{Director, Second, Stage},
    shape::Span,
};

/// The phases, as reports call them.
pub(super) const HOLD: &str = "hold";
pub(super) const GATEWAY: &str = "gateway killed";
pub(super) const OWNER: &str = "owner killed";
pub(super) const SILENCE: &str = "silence";
pub(super) const CHANGE: &str = "change";

const CONNECTIONS: &str = "umbel_mqtt_connections";
/// Part of the lost connections after which the rest is on its way, too.
const MOST: f64 = 0.95;
/// Heartbeats that take longer say that the machine is behind.
const PROMPT_MS: f64 = 500.0;

pub(super) struct Course {
    nodes: Nodes,
    devices: u64,
    /// Memory that was available before the nodes started.
    free: u64,
    hold: Duration,
    heartbeat: Duration,
}

/// What only this side sees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    /// Memory that everything together had taken from the machine: before devices, and when all were held.
    pub(super) idle_bytes: u64,
    pub(super) held_bytes: u64,
    /// Cores that other processes of the machine took while devices were held.
    pub(super) others_cores: f64,
    /// Whether all devices of the gateway that was killed were back in time.
    pub(super) are_back: bool,
    /// Until no shard belonged to the owner that was killed.
    pub(super) owned_after: Option<Duration>,
    /// Until their next owners had read their devices, and took requests for them.
    pub(super) served_after: Option<Duration>,
    /// Silent devices that were called offline by an event, and everybody else who was, at any time.
    pub(super) offline: u64,
    pub(super) falsely_offline: u64,
    /// How many of those until the devices of the killed gateway were back: who takes longer than its grace is offline.
    pub(super) offline_in_storm: u64,
}

impl Course {
    pub(super) fn new(nodes: Nodes, free: u64, plan: &Plan, hold: Span, heartbeat: Span) -> Self {
        Self {
            nodes,
            devices: plan.devices.into(),
            free,
            hold: hold.duration(),
            heartbeat: heartbeat.duration(),
        }
    }

    fn taken(&self) -> Result<u64> {
        Ok(self.free.saturating_sub(limits::available_memory()?))
    }

    /// Takes the run through all phases; it ends with this.
    pub(super) async fn run(&mut self, mut director: Director, seen: &mut Seen) -> Result<()> {
        seen.idle_bytes = self.taken()?;
        // The run itself bounds how long devices may take to connect.
        let measures = |second: &Second| second.stage == Stage::Measuring;
        director.until(Duration::MAX, measures).await?;
        // The last gateway: the first will be killed.
        let listening = self.nodes.target(self.nodes.count() - 1)?;
        let mut presence = Presence::listen(&listening).await?;

        director.phase(HOLD).await?;
        let others = Bystanders::now()?;
        director.until(self.hold, |_| false).await?;
        seen.held_bytes = self.taken()?;
        seen.others_cores = others.cores_since()?;

        let calm = presence.offline()?;
        self.lose_gateway(&mut director, seen).await?;
        self.settle(&mut director).await?;
        let back = presence.offline()?;
        seen.offline_in_storm = back.silent + back.others - calm.silent - calm.others;
        self.lose_owner(&director, seen).await?;
        self.settle(&mut director).await?;
        let before = presence.offline()?;

        let chosen = self.devices / u64::from(ONE_IN);
        director.phase(SILENCE).await?;
        director.cue(Cue::Silence).await?;
        let within = self.heartbeat * BEATS_PER_KEEP_ALIVE * 2 + PHASE_MAX;
        director
            .until(within, |second| {
                second.count(Count::DeclaredOffline) >= chosen
            })
            .await?;
        seen.offline = presence.offline()?.silent - before.silent;

        director.phase(CHANGE).await?;
        director.cue(Cue::Change).await?;
        director
            .until(PHASE_MAX, |second| second.count(Count::Followed) >= chosen)
            .await?;
        // Also those of the phases since the silence began, and silent ones that were called offline before they were silent.
        seen.falsely_offline = presence.offline()?.others + before.silent;
        Ok(())
    }

    /// Waits until heartbeats are answered promptly again: what a fault leads to belongs to its own phase.
    async fn settle(&self, director: &mut Director) -> Result<()> {
        let from = director.latest()?.elapsed_seconds + self.heartbeat.as_secs_f64() / 3.0;
        let is_prompt = |second: &Second| {
            let ping = second.latencies.get(&Latency::Ping);
            second.elapsed_seconds >= from && ping.is_some_and(|ping| ping.p99_ms < PROMPT_MS)
        };
        director.until(self.heartbeat * 4, is_prompt).await?;
        Ok(())
    }

    async fn lose_gateway(&mut self, director: &mut Director, seen: &mut Seen) -> Result<()> {
        let before = director.latest()?;
        let connected = before.count(Count::Connected);
        let lost_before = before.count(Count::ConnectionsLost);
        let on_gateway = self.nodes.gauge(OWNERS, CONNECTIONS).await?;
        director.phase(GATEWAY).await?;
        self.nodes.kill(OWNERS)?;
        seen.are_back = director
            .until(PHASE_MAX, |second| {
                let lost = second.count(Count::ConnectionsLost) - lost_before;
                lost as f64 >= on_gateway * MOST && second.count(Count::Connected) >= connected
            })
            .await?;
        Ok(())
    }

    async fn lose_owner(&mut self, director: &Director, seen: &mut Seen) -> Result<()> {
        let lost = OWNERS - 1;
        let number = self.nodes.number(lost).await?;
        director.phase(OWNER).await?;
        self.nodes.kill(lost)?;
        let killed = Instant::now();
        seen.owned_after = self.nodes.owned_without(number, PHASE_MAX).await?;
        let is_served = self.nodes.serve_all(OWNERS - 1, PHASE_MAX).await?;
        seen.served_after = is_served.then(|| killed.elapsed());
        Ok(())
    }
}
