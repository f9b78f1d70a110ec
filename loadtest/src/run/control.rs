//! Controls a running load test for fault injection: starts phases, triggers cues and observes the
//! per-second statistics.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

use super::{
    phases::Phase,
    report::{SecondStats, Stage},
};
use crate::{assignment::Cue, measure::Count};

/// A command to a running load test.
#[derive(Clone, Copy, Debug)]
pub(super) enum RunCommand {
    /// Start a phase with its own statistics.
    Phase(&'static str),
    /// Trigger a cue now.
    Cue(Cue),
    /// End the current phase, and return its statistics.
    EndPhase,
    /// Also measure this server process.
    Watch(u32),
}

/// A command and its acknowledgment channel.
pub(super) type ControlMessage = (RunCommand, oneshot::Sender<Option<Phase>>);

/// Controls a run. Dropping it ends the measurement.
pub(crate) struct RunController {
    commands: mpsc::Sender<ControlMessage>,
    counts: watch::Receiver<BTreeMap<Count, u64>>,
    latest_stats: watch::Receiver<Option<SecondStats>>,
}

/// The run's end of the control channel.
pub(crate) struct ControlReceiver {
    commands: mpsc::Receiver<ControlMessage>,
    pub(super) counts: watch::Sender<BTreeMap<Count, u64>>,
    latest_stats: watch::Sender<Option<SecondStats>>,
}

pub(crate) fn control_channel() -> (RunController, ControlReceiver) {
    let (commands_tx, commands) = mpsc::channel(1);
    let (stats_tx, latest_stats) = watch::channel(None);
    let (counts_tx, counts) = watch::channel(BTreeMap::new());

    let controller = RunController {
        commands: commands_tx,
        counts,
        latest_stats,
    };
    let receiver = ControlReceiver {
        commands,
        counts: counts_tx,
        latest_stats: stats_tx,
    };
    (controller, receiver)
}

impl RunController {
    /// Begins the next phase. What is done after this belongs to it.
    pub(crate) async fn begin_phase(&self, name: &'static str) -> Result<()> {
        self.send(RunCommand::Phase(name)).await.map(drop)
    }

    pub(crate) async fn cue(&self, cue: Cue) -> Result<()> {
        self.send(RunCommand::Cue(cue)).await.map(drop)
    }

    pub(crate) async fn end_phase(&self) -> Result<Phase> {
        self.send(RunCommand::EndPhase)
            .await?
            .context("it was ended early")
    }

    pub(crate) async fn watch(&self, pid: u32) -> Result<()> {
        self.send(RunCommand::Watch(pid)).await.map(drop)
    }

    /// Returns a count as of the workers' latest samples.
    pub(crate) fn count(&self, count: Count) -> u64 {
        self.counts
            .borrow()
            .get(&count)
            .copied()
            .unwrap_or_default()
    }

    async fn send(&self, command: RunCommand) -> Result<Option<Phase>> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let send_result = self.commands.send((command, reply_tx)).await;
        send_result.ok().context("the run has ended")?;
        reply_rx.await.context("the run has ended")
    }

    /// Waits for statistics that satisfy `condition`. Returns `false` on timeout, and an error if
    /// the measurement ends first.
    pub(crate) async fn wait_until(
        &mut self,
        time_limit: Duration,
        condition: impl Fn(&SecondStats) -> bool,
    ) -> Result<bool> {
        let is_finishing = |stats: &SecondStats| stats.stage == Stage::Finishing;
        let seen = |stats: &Option<SecondStats>| {
            let stats = stats.as_ref();
            stats.is_some_and(|stats| is_finishing(stats) || condition(stats))
        };

        match timeout(time_limit, self.latest_stats.wait_for(seen)).await {
            Ok(seen) => {
                let seen = seen.context("the run has ended")?;
                ensure!(
                    !seen.as_ref().is_some_and(is_finishing),
                    "it was ended early"
                );
                Ok(true)
            },
            Err(_) => Ok(false),
        }
    }

    /// Returns the statistics of the last second.
    pub(crate) fn latest(&self) -> Result<SecondStats> {
        let stats = self.latest_stats.borrow().clone();
        stats.context("the run has not begun")
    }
}

impl ControlReceiver {
    /// Receives the next command, or `None` once the controller is dropped.
    pub(super) async fn next(&mut self) -> Option<ControlMessage> {
        self.commands.recv().await
    }

    /// Publishes the statistics of a second.
    pub(super) fn publish(&self, stats: &SecondStats) {
        self.latest_stats.send_replace(Some(stats.clone()));
    }
}
