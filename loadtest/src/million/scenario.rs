//! The phases of the scenario and the faults that they inject.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::sleep;
use umbel_testbed::http;

use super::{
    PHASE_TIMEOUT,
    other_processes::OtherProcesses,
    plan::{BEATS_PER_KEEP_ALIVE, OWNERS, PREFIX, Plan, SAMPLE_DIVISOR},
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
    free_memory: u64,
    hold_duration: Duration,
    heartbeat: Duration,
}

/// Measurements that the workers cannot make.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observations {
    /// Total memory use before devices connect. `connected_bytes` is the same with all of them
    /// connected.
    pub(super) idle_bytes: u64,
    pub(super) connected_bytes: u64,
    /// Cores that other processes of the machine took while devices were held.
    pub(super) other_process_cores: f64,
    /// All devices of the killed gateway reconnected in time.
    pub(super) all_reconnected: bool,
    /// Time until the killed node owned no shard.
    pub(super) time_to_failover: Option<Duration>,
    /// Time until requests for single devices succeeded.
    pub(super) time_to_first_response: Option<Duration>,
    /// Time until the new owners had loaded all their devices.
    pub(super) time_to_loaded: Option<Duration>,
    /// Offline events for silent devices. `falsely_offline` counts those for other devices, at any
    /// time.
    pub(super) offline: u64,
    pub(super) falsely_offline: u64,
    /// Offline events until the killed gateway's devices had reconnected. A device that exceeds the
    /// grace period is declared offline.
    pub(super) offline_in_storm: u64,
}

impl Scenario {
    pub(super) fn new(
        nodes: Nodes,
        free_memory: u64,
        plan: &Plan,
        hold_duration: Span,
        heartbeat: Span,
    ) -> Self {
        Self {
            nodes,
            devices: plan.devices.into(),
            free_memory,
            hold_duration: hold_duration.duration(),
            heartbeat: heartbeat.duration(),
        }
    }

    fn used_memory(&self) -> Result<u64> {
        Ok(self.free_memory.saturating_sub(limits::available_memory()?))
    }

    /// Runs all phases. The measurement ends when this returns.
    pub(super) async fn run(
        &mut self,
        mut controller: RunController,
        observations: &mut Observations,
    ) -> Result<()> {
        observations.idle_bytes = self.used_memory()?;
        // The run itself bounds how long devices may take to connect.
        let is_measuring = |second: &SecondStats| second.stage == Stage::Measuring;
        controller.wait_until(Duration::MAX, is_measuring).await?;
        // The last gateway: the first will be killed.
        let target = self.nodes.target(self.nodes.count() - 1)?;
        let mut presence = PresenceMonitor::listen(&target).await?;

        controller.begin_phase(HOLD).await?;
        let other_processes = OtherProcesses::now()?;
        controller.wait_until(self.hold_duration, |_| false).await?;
        observations.connected_bytes = self.used_memory()?;
        observations.other_process_cores = other_processes.cores_since()?;
        self.wait_for_recovery(&mut controller).await?;

        let before_kill = presence.offline()?;
        self.kill_gateway(&mut controller, observations).await?;
        self.wait_for_recovery(&mut controller).await?;
        let after_kill = presence.offline()?;
        observations.offline_in_storm =
            after_kill.silent + after_kill.others - before_kill.silent - before_kill.others;

        self.kill_owner(&controller, observations).await?;
        self.wait_for_recovery(&mut controller).await?;
        let before_silence = presence.offline()?;

        let expected = self.devices / u64::from(SAMPLE_DIVISOR);
        controller.begin_phase(SILENCE).await?;
        controller.cue(Cue::Silence).await?;
        let timeout = self.heartbeat * BEATS_PER_KEEP_ALIVE * 2 + PHASE_TIMEOUT;
        controller
            .wait_until(timeout, |second| {
                second.count(Count::DeclaredOffline) >= expected
            })
            .await?;
        observations.offline = presence.offline()?.silent - before_silence.silent;

        observations.falsely_offline = presence.offline()?.others + before_silence.silent;
        self.wait_for_recovery(&mut controller).await?;

        controller.begin_phase(CHANGE).await?;
        controller.cue(Cue::Change).await?;
        controller
            .wait_until(PHASE_TIMEOUT, |second| {
                second.count(Count::Followed) >= expected
            })
            .await?;
        // Include all phases since the silence began, and silent devices that were declared offline
        // before they went silent.
        observations.falsely_offline = presence.offline()?.others + before_silence.silent;
        // The final disconnects are not part of the change.
        controller.end_phase().await.map(drop)
    }

    /// Waits until the heartbeat latency recovers, so that a fault's effects stay within its phase.
    /// Fails otherwise, because a further fault would overload the machine.
    async fn wait_for_recovery(&self, controller: &mut RunController) -> Result<()> {
        let min_elapsed_seconds =
            controller.latest()?.elapsed_seconds + self.heartbeat.as_secs_f64() / 3.0;
        let is_healthy = |second: &SecondStats| {
            let ping = second.latencies.get(&Latency::Ping);
            second.elapsed_seconds >= min_elapsed_seconds
                && ping.is_some_and(|ping| ping.p99_ms < HEALTHY_PING_MS)
        };
        let timeout = PHASE_TIMEOUT.max(self.heartbeat * 4);
        ensure!(
            controller.wait_until(timeout, is_healthy).await?,
            "heartbeats took more than {HEALTHY_PING_MS} ms for {timeout:?}; {TOO_SLOW}"
        );
        Ok(())
    }

    async fn kill_gateway(
        &mut self,
        controller: &mut RunController,
        observations: &mut Observations,
    ) -> Result<()> {
        let stats_before = controller.latest()?;
        let connected = stats_before.count(Count::Connected);
        let lost_before = stats_before.count(Count::ConnectionsLost);
        let gateway_connections = self.nodes.gauge(OWNERS, CONNECTIONS).await?;

        controller.begin_phase(GATEWAY).await?;
        self.nodes.kill(OWNERS)?;
        observations.all_reconnected = controller
            .wait_until(PHASE_TIMEOUT, |second| {
                let lost = second.count(Count::ConnectionsLost) - lost_before;
                lost as f64 >= gateway_connections * LOST_SHARE_MIN
                    && second.count(Count::Connected) >= connected
            })
            .await?;
        Ok(())
    }

    /// Reads the devices whose records a new owner loads last, and retries until all reads succeed.
    ///
    /// It spawns no task, because only this thread is in the network namespace of the nodes.
    async fn read_devices(&self, started_at: Instant) -> Result<()> {
        let api = self.nodes.api(0)?;
        let read_device = async |index: u64| {
            let path = format!("/api/v1/devices/{PREFIX}{index:07}");
            loop {
                let failure = match http::get(api, &path).await {
                    Ok(response) if response.status == 200 => return Ok(()),
                    Ok(response) => response.text(),
                    Err(error) => error.to_string(),
                };
                ensure!(
                    started_at.elapsed() < PHASE_TIMEOUT,
                    "GET {path}: {failure}"
                );
                sleep(Duration::from_millis(100)).await;
            }
        };
        try_join_all((0..self.devices).rev().take(PROBES).map(read_device)).await?;
        Ok(())
    }

    async fn kill_owner(
        &mut self,
        controller: &RunController,
        observations: &mut Observations,
    ) -> Result<()> {
        let victim = OWNERS - 1;
        let node_id = self.nodes.node_id(victim).await?;
        controller.begin_phase(OWNER).await?;
        self.nodes.kill(victim)?;
        let killed_at = Instant::now();

        observations.time_to_failover =
            self.nodes.wait_for_failover(node_id, PHASE_TIMEOUT).await?;
        self.read_devices(killed_at).await?;
        observations.time_to_first_response = Some(killed_at.elapsed());
        let is_served = self
            .nodes
            .wait_all_served(OWNERS - 1, PHASE_TIMEOUT)
            .await?;
        observations.time_to_loaded = is_served.then(|| killed_at.elapsed());
        Ok(())
    }
}
