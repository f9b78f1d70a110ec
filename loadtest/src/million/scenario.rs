//! The phases of the scenario and the faults that they inject.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::sleep;
use umbel_testbed::http;

use super::{
    PHASE_TIMEOUT,
    other_processes::Bystanders,
    plan::{BEATS_PER_KEEP_ALIVE, ONE_IN, OWNERS, PREFIX, Plan},
    presence::PresenceMonitor,
};
use crate::{
    assignment::Cue,
    cluster::nodes::Nodes,
    limits,
    measure::{Count, Latency},
    run::{RunController, SecondStats, Stage},
    shape::Span,
};

/// Phase names in reports.
pub(super) const HOLD: &str = "hold";
pub(super) const GATEWAY: &str = "gateway killed";
pub(super) const OWNER: &str = "owner killed";
pub(super) const SILENCE: &str = "silence";
pub(super) const CHANGE: &str = "change";

pub(super) const TOO_SLOW: &str =
    "this machine is too slow for this load: lower --scale or raise --heartbeat";

/// Devices that are read after a failover. Several fall into each of the default shards.
const PROBES: usize = 60;
const CONNECTIONS: &str = "umbel_mqtt_connections";
/// Share of a gateway's connections that must be lost before the rest are assumed to follow.
const LOST_SHARE_MIN: f64 = 0.95;
/// A higher heartbeat latency means that the machine is overloaded.
const HEALTHY_PING_MS: f64 = 500.0;

pub(super) struct Scenario {
    nodes: Nodes,
    devices: u64,
    /// Memory that was available before the nodes started.
    free: u64,
    hold: Duration,
    heartbeat: Duration,
}

/// Measurements that the workers cannot make.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observations {
    /// Total memory use before devices connect. `held_bytes` is the same with all of them
    /// connected.
    pub(super) idle_bytes: u64,
    pub(super) held_bytes: u64,
    /// Cores that other processes of the machine took while devices were held.
    pub(super) others_cores: f64,
    /// All devices of the killed gateway reconnected in time.
    pub(super) are_back: bool,
    /// Time until the killed node owned no shard.
    pub(super) owned_after: Option<Duration>,
    /// Time until requests for single devices succeeded.
    pub(super) answered_after: Option<Duration>,
    /// Time until the new owners had loaded all their devices.
    pub(super) served_after: Option<Duration>,
    /// Offline events for silent devices. `falsely_offline` counts those for other devices, at any
    /// time.
    pub(super) offline: u64,
    pub(super) falsely_offline: u64,
    /// Offline events until the killed gateway's devices had reconnected. A device that exceeds the
    /// grace period is declared offline.
    pub(super) offline_in_storm: u64,
}

impl Scenario {
    pub(super) fn new(nodes: Nodes, free: u64, plan: &Plan, hold: Span, heartbeat: Span) -> Self {
        Self {
            nodes,
            devices: plan.devices.into(),
            free,
            hold: hold.duration(),
            heartbeat: heartbeat.duration(),
        }
    }

    fn used_memory(&self) -> Result<u64> {
        Ok(self.free.saturating_sub(limits::available_memory()?))
    }

    /// Runs all phases. The measurement ends when this returns.
    pub(super) async fn run(
        &mut self,
        mut director: RunController,
        seen: &mut Observations,
    ) -> Result<()> {
        seen.idle_bytes = self.used_memory()?;
        // The run itself bounds how long devices may take to connect.
        let measures = |second: &SecondStats| second.stage == Stage::Measuring;
        director.wait_until(Duration::MAX, measures).await?;
        // The last gateway: the first will be killed.
        let listening = self.nodes.target(self.nodes.count() - 1)?;
        let mut presence = PresenceMonitor::listen(&listening).await?;

        director.phase(HOLD).await?;
        let others = Bystanders::now()?;
        director.wait_until(self.hold, |_| false).await?;
        seen.held_bytes = self.used_memory()?;
        seen.others_cores = others.cores_since()?;
        self.wait_for_recovery(&mut director).await?;

        let calm = presence.offline()?;
        self.kill_gateway(&mut director, seen).await?;
        self.wait_for_recovery(&mut director).await?;
        let back = presence.offline()?;
        seen.offline_in_storm = back.silent + back.others - calm.silent - calm.others;
        self.kill_owner(&director, seen).await?;
        self.wait_for_recovery(&mut director).await?;
        let before = presence.offline()?;

        let chosen = self.devices / u64::from(ONE_IN);
        director.phase(SILENCE).await?;
        director.cue(Cue::Silence).await?;
        let within = self.heartbeat * BEATS_PER_KEEP_ALIVE * 2 + PHASE_TIMEOUT;
        director
            .wait_until(within, |second| {
                second.count(Count::DeclaredOffline) >= chosen
            })
            .await?;
        seen.offline = presence.offline()?.silent - before.silent;
        seen.falsely_offline = presence.offline()?.others + before.silent;
        self.wait_for_recovery(&mut director).await?;

        director.phase(CHANGE).await?;
        director.cue(Cue::Change).await?;
        director
            .wait_until(PHASE_TIMEOUT, |second| {
                second.count(Count::Followed) >= chosen
            })
            .await?;
        // Include all phases since the silence began, and silent devices that were declared offline
        // before they went silent.
        seen.falsely_offline = presence.offline()?.others + before.silent;
        // The final disconnects are not part of the change.
        director.end_phase().await.map(drop)
    }

    /// Waits until the heartbeat latency recovers, so that a fault's effects stay within its phase.
    /// Fails otherwise, because a further fault would overload the machine.
    async fn wait_for_recovery(&self, director: &mut RunController) -> Result<()> {
        let from = director.latest()?.elapsed_seconds + self.heartbeat.as_secs_f64() / 3.0;
        let is_prompt = |second: &SecondStats| {
            let ping = second.latencies.get(&Latency::Ping);
            second.elapsed_seconds >= from && ping.is_some_and(|ping| ping.p99_ms < HEALTHY_PING_MS)
        };
        let timeout = PHASE_TIMEOUT.max(self.heartbeat * 4);
        ensure!(
            director.wait_until(timeout, is_prompt).await?,
            "heartbeats took more than {HEALTHY_PING_MS} ms for {timeout:?}; {TOO_SLOW}"
        );
        Ok(())
    }

    async fn kill_gateway(
        &mut self,
        director: &mut RunController,
        seen: &mut Observations,
    ) -> Result<()> {
        let before = director.latest()?;
        let connected = before.count(Count::Connected);
        let lost_before = before.count(Count::ConnectionsLost);
        let on_gateway = self.nodes.gauge(OWNERS, CONNECTIONS).await?;
        director.phase(GATEWAY).await?;
        self.nodes.kill(OWNERS)?;
        seen.are_back = director
            .wait_until(PHASE_TIMEOUT, |second| {
                let lost = second.count(Count::ConnectionsLost) - lost_before;
                lost as f64 >= on_gateway * LOST_SHARE_MIN
                    && second.count(Count::Connected) >= connected
            })
            .await?;
        Ok(())
    }

    /// Reads the devices whose records a new owner loads last, and retries until all reads succeed.
    ///
    /// It spawns no task, because only this thread is in the network namespace of the nodes.
    async fn read_devices(&self, since: Instant) -> Result<()> {
        let api = self.nodes.api(0)?;
        let read = async |nth: u64| {
            let path = format!("/api/v1/devices/{PREFIX}{nth:07}");
            loop {
                let failure = match http::get(api, &path).await {
                    Ok(response) if response.status == 200 => return Ok(()),
                    Ok(response) => response.text(),
                    Err(error) => error.to_string(),
                };
                ensure!(since.elapsed() < PHASE_TIMEOUT, "GET {path}: {failure}");
                sleep(Duration::from_millis(100)).await;
            }
        };
        try_join_all((0..self.devices).rev().take(PROBES).map(read)).await?;
        Ok(())
    }

    async fn kill_owner(
        &mut self,
        director: &RunController,
        seen: &mut Observations,
    ) -> Result<()> {
        let lost = OWNERS - 1;
        let number = self.nodes.node_id(lost).await?;
        director.phase(OWNER).await?;
        self.nodes.kill(lost)?;
        let killed = Instant::now();
        seen.owned_after = self.nodes.wait_for_failover(number, PHASE_TIMEOUT).await?;
        self.read_devices(killed).await?;
        seen.answered_after = Some(killed.elapsed());
        let is_served = self
            .nodes
            .wait_all_served(OWNERS - 1, PHASE_TIMEOUT)
            .await?;
        seen.served_after = is_served.then(|| killed.elapsed());
        Ok(())
    }
}
