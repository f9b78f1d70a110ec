//! The phases. Each waits for its expected counts, and fails at its time limit.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{sleep, timeout};

use super::{
    LargeNodeArgs,
    args::{PhaseKind, SAMPLE_DIVISOR},
    findings::PhaseResult,
    meter::Meter,
    policy,
};
use crate::{
    assignment::Cue,
    cluster::nodes::{Nodes, Plan},
    measure::Count,
    run::{CauseMonitor, Causes, Finding, Report, RunController, Stage, findings},
};

pub(super) const KILLED_NODE: u16 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SCRAPE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Results {
    findings: Vec<Finding>,
    /// Excludes the disconnects after the last phase.
    causes: Causes,
}

impl Results {
    pub(super) fn add_to(self, report: &mut Report, outcome: Result<()>) {
        report.causes = self.causes;
        report.findings = self.findings;
        if let Err(error) = outcome {
            let failure =
                Finding::with_target("the run", "all phases", format!("{error:#}"), false);
            report.findings.push(failure);
        }
        report
            .findings
            .push(Finding::informational("scope", super::SCOPE));
    }
}

pub(super) struct Scenario<'a> {
    pub(super) args: &'a LargeNodeArgs,
    pub(super) plan: &'a Plan<'a>,
    pub(super) nodes: &'a mut Nodes,
    pub(super) monitor: &'a CauseMonitor,
    pub(super) controller: RunController,
}

impl Scenario<'_> {
    /// Runs the phases until one fails to complete. The load ends when this returns.
    pub(super) async fn run(mut self, results: &mut Results) -> Result<()> {
        let args = self.args;
        for kind in args.phases() {
            let name: &str = kind.into();
            self.controller.begin_phase(name).await?;
            let meter = Meter::start(&self.nodes.pids())?;
            let time_limit = args.phase_limit(kind);
            let outcome = timeout(time_limit, Box::pin(self.execute(kind))).await;

            let cost = meter.finish(&self.nodes.pids())?;
            let causes = self.monitor.current().await;
            let stored_reports = if kind == PhaseKind::Reports {
                self.stored_reports().await
            } else {
                None
            };
            let result = PhaseResult {
                args,
                kind,
                phase: self.controller.end_phase().await?,
                cost,
                causes: causes.since(&results.causes),
                stored_reports,
            };

            let rows = result.findings();
            eprintln!("{}", findings::text(&rows));
            results.findings.extend(rows);
            results.causes = causes;
            outcome.ok().with_context(|| {
                format!("the phase `{name}` did not end within {time_limit:.0?}")
            })??;
        }
        Ok(())
    }

    async fn execute(&mut self, kind: PhaseKind) -> Result<()> {
        let args = self.args;
        let devices = u64::from(args.devices);
        let sample_size = devices / u64::from(SAMPLE_DIVISOR);

        match kind {
            PhaseKind::Connect => {
                self.wait_for(Count::Connected, devices).await;
                self.controller
                    .wait_until(Duration::MAX, |second| second.stage == Stage::Measuring)
                    .await?;
            },
            PhaseKind::Hold => sleep(args.hold.duration()).await,
            PhaseKind::Reports => self.send_reports().await?,
            PhaseKind::Silence => {
                self.trigger(Cue::Silence, Count::DeclaredOffline, sample_size)
                    .await?;
                self.controller.cue(Cue::EndSilence).await?;
            },
            PhaseKind::Broadcast => {
                self.trigger(Cue::Broadcast, Count::Received, args.recipients().into())
                    .await?;
            },
            PhaseKind::Desired => {
                self.trigger(Cue::Change, Count::Followed, sample_size)
                    .await?;
            },
            PhaseKind::Policy => self.change_policy().await?,
            PhaseKind::Drop => self.trigger(Cue::Storm, Count::Left, devices).await?,
            PhaseKind::Kill => self.kill().await?,
            PhaseKind::Restart => self.restart().await?,
        }

        self.wait_for(Count::Connected, devices).await;
        Ok(())
    }

    /// Gives a cue, and waits until a count has increased by `expected`.
    async fn trigger(&self, cue: Cue, count: Count, expected: u64) -> Result<()> {
        let target = self.controller.count(count) + expected;
        self.controller.cue(cue).await?;
        self.wait_for(count, target).await;
        Ok(())
    }

    async fn wait_for(&self, count: Count, target: u64) {
        while self.controller.count(count) < target {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn send_reports(&self) -> Result<()> {
        let total = u64::from(self.args.devices) * u64::from(self.args.reports);
        self.trigger(Cue::Reports(self.args.reports), Count::Sent, total)
            .await?;
        loop {
            let acknowledged = self.controller.count(Count::Acknowledged);
            if acknowledged + self.controller.count(Count::Unanswered) >= total
                && self.stored_reports().await >= Some(acknowledged as f64)
            {
                return Ok(());
            }
            sleep(SCRAPE_INTERVAL).await;
        }
    }

    /// Returns `None` if a node does not answer.
    async fn stored_reports(&self) -> Option<f64> {
        self.nodes
            .counter_with("umbel_history_written_total", "samples")
            .await
            .ok()
    }

    /// Changes the policy of all devices so that it denies one of them, and reverts the change.
    async fn change_policy(&self) -> Result<()> {
        let lost_before = self.controller.count(Count::ConnectionsLost);
        policy::apply(self.nodes, Some(self.args.devices - 1)).await?;
        self.wait_for(Count::ConnectionsLost, lost_before + 1).await;

        policy::apply(self.nodes, None).await?;
        sleep(self.args.heartbeat.duration()).await;
        Ok(())
    }

    async fn kill(&mut self) -> Result<()> {
        let lost_before = self.controller.count(Count::ConnectionsLost);
        self.nodes.crash(KILLED_NODE.into())?;
        self.wait_for(Count::ConnectionsLost, lost_before + 1).await;

        self.wait_for(Count::Connected, self.args.devices.into())
            .await;
        sleep(self.args.heartbeat.duration()).await;
        Ok(())
    }

    async fn restart(&mut self) -> Result<()> {
        let target = self.controller.count(Count::ConnectionsLost) + u64::from(self.args.devices);
        self.monitor
            .across_restart(|| self.nodes.respawn(self.plan))
            .await?;
        for pid in self.nodes.pids() {
            self.controller.watch(pid).await?;
        }
        self.wait_for(Count::ConnectionsLost, target).await;
        Ok(())
    }
}
