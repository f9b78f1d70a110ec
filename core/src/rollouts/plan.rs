//! Computes the driver's next step from the counts and the time. It is stateless, so any node can
//! take over.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::{
    AbortRule, Cancel, Failure, Gate, Rollout, RolloutControl, RolloutOperation, Size, State,
    execution_status::{Counts, Status},
    outcome,
};
use crate::{ids::ShardId, time::Timestamp};

/// The observed progress of a rollout.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observed {
    /// Summed over all shards.
    pub counts: Counts,
    /// Every shard has fully applied the rollout's revision.
    pub is_settled: bool,
}

/// The driver's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do until a user acts.
    Idle,
    /// Wait for the described condition.
    Wait(String),
    /// Release up to this many devices, subject to the rate.
    Release(u64),
    /// Change the rollout's status.
    Control(RolloutControl),
    /// The counts and the time satisfy the next gate. Run its external checks, then call
    /// [`Gate::conclude`].
    CheckGate,
}

/// Decides the next step of a rollout.
pub fn next_step(rollout: &Rollout, observed: &Observed, now: Timestamp) -> Step {
    let (schedule, counts) = (&rollout.definition.schedule, &observed.counts);
    match rollout.status.state {
        State::Draft | State::Aborted | State::RolledBack | State::Done => Step::Idle,
        State::Scheduled => match schedule.start.filter(|start| *start > now) {
            Some(start) => Step::Wait(format!("the start time {}", start.rfc3339())),
            None => {
                Step::Control(RolloutOperation::Start.with_reason("the start time was reached"))
            },
        },
        State::Running | State::Paused if schedule.end.is_some_and(|end| end <= now) => {
            Step::Control(
                RolloutOperation::Abort(schedule.at_end).with_reason("the schedule has ended"),
            )
        },
        State::Running | State::Paused | State::Aborting | State::RollingBack
            if !observed.is_settled =>
        {
            Step::Wait("all shard owners to apply the last change".to_owned())
        },
        State::RollingBack if counts.open() > 0 => {
            Step::Wait(format!("{} to roll back", format_devices(counts.open())))
        },
        State::Aborting | State::RollingBack => Step::Control(RolloutOperation::Finish.into()),
        State::Running | State::Paused => live_step(rollout, counts, now),
    }
}

fn live_step(rollout: &Rollout, counts: &Counts, now: Timestamp) -> Step {
    let definition = &rollout.definition;
    if let Some(why) = definition
        .abort
        .iter()
        .find_map(|rule| rule.violation(counts))
    {
        return Step::Control(RolloutOperation::Abort(Cancel::Queued).with_reason(why));
    }
    let waiting = counts.get(Status::Waiting);
    if waiting + counts.open() == 0 && !rollout.is_continuous() {
        return Step::Control(outcome::finish(counts));
    }
    if rollout.status.state == State::Paused {
        return Step::Idle;
    }
    if rollout.is_held {
        return Step::Wait(super::hold::AWAITED.to_owned());
    }
    if let Some(blocker) = &rollout.blocker {
        return Step::Wait(blocker.clone());
    }
    if waiting == 0 {
        return Step::Wait(match counts.open() {
            0 => "more devices to match the targets".to_owned(),
            open => format!("{} to finish", format_devices(open)),
        });
    }
    let targets = waiting + counts.released();
    let begun = definition.stages.iter().take(rollout.status.stage);
    let allowed = begun
        .map(|stage| stage.size.device_count(targets))
        .max()
        .unwrap_or(0);
    match rollout.next_gate().filter(|_| allowed <= counts.released()) {
        Some(gate) => gate.step(rollout, counts, now),
        None if definition.schedule.is_open(now) => {
            Step::Release(allowed.saturating_sub(counts.released()))
        },
        None => Step::Wait("a maintenance window".to_owned()),
    }
}

impl Gate {
    fn step(&self, rollout: &Rollout, counts: &Counts, now: Timestamp) -> Step {
        let (released, failed) = (counts.released(), counts.failures());
        let needed = Size::Percent(self.min_succeeded).device_count(released);
        if percent(failed, released) > self.max_failed || released - failed < needed {
            let allowed = self.max_failed.min(100.0 - self.min_succeeded);
            let share = format_share(failed, released);
            let why = format!("{share} failed, and the limit is {}%", rounded(allowed));
            return Step::Control(pause_at_gate(rollout, &why));
        }
        let missing = needed.saturating_sub(counts.get(Status::Succeeded));
        if missing > 0 {
            let noun = if missing == 1 { "device" } else { "devices" };
            return Step::Wait(format!("{missing} more {noun} to succeed"));
        }
        let soaked = match (self.wait, rollout.status.soaking_since) {
            (Some(_), None) => return Step::Control(RolloutOperation::Soak.into()),
            (Some(wait), Some(since)) => Some(since + wait),
            (None, _) => None,
        };
        match soaked.max(self.not_before).filter(|until| *until > now) {
            Some(until) => Step::Wait(format!("the gate to open at {}", until.rfc3339())),
            None => Step::CheckGate,
        }
    }

    /// Returns the reason why the offline limit blocks the gate, if it does.
    pub fn too_many_offline(&self, offline: u64, all: u64) -> Option<String> {
        let limit = self.offline.as_ref()?;
        let (query, max) = (&limit.query, limit.max);
        if all == 0 {
            // A misspelled region must not open the gate.
            return Some(format!("no device matches `{query}`"));
        }
        let share = format_share(offline, all);
        (percent(offline, all) > max)
            .then(|| format!("{share} with `{query}` are offline, and the limit is {max}%"))
    }

    /// Completes [`Step::CheckGate`]. `objection` is the failure of an external check, if any.
    pub fn conclude(&self, rollout: &Rollout, objection: Option<&str>) -> RolloutControl {
        match objection {
            Some(why) => pause_at_gate(rollout, why),
            None if self.approval => pause_at_gate(rollout, "waiting for manual approval"),
            None => RolloutOperation::Advance.into(),
        }
    }
}

fn pause_at_gate(rollout: &Rollout, why: &str) -> RolloutControl {
    let stage = rollout.status.stage + 1;
    RolloutOperation::Pause.with_reason(format!("the gate of stage {stage}: {why}"))
}

impl AbortRule {
    fn violation(&self, counts: &Counts) -> Option<String> {
        let finished = counts.failures() + counts.get(Status::Succeeded);
        let failed = self.failure.count(counts);
        let how = match self.failure {
            Failure::Only(status) => status,
            Failure::Any => Status::Failed,
        };
        (finished >= self.min_finished && percent(failed, finished) >= self.threshold).then(|| {
            format!(
                "an abort rule matched: {} {how}",
                format_share(failed, finished)
            )
        })
    }
}

impl Size {
    /// Converts the size to a number of devices.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a percentage is between 0 and 100"
    )]
    pub fn device_count(self, targets: u64) -> u64 {
        match self {
            Self::Devices(devices) => devices.min(targets),
            // Use integer millionths, so that 7% of 100 is exactly 7.
            Self::Percent(percent) => {
                (targets * (percent * 1e4).round() as u64).div_ceil(1_000_000)
            },
            Self::All => targets,
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "fleets are far below 2^53")]
fn percent(part: u64, all: u64) -> f64 {
    (part * 100) as f64 / all.max(1) as f64
}

fn rounded(percent: f64) -> f64 {
    (percent * 100.0).round() / 100.0
}

fn format_share(part: u64, all: u64) -> String {
    let percent = rounded(percent(part, all));
    format!("{part} of {} ({percent}%)", format_devices(all))
}

fn format_devices(count: u64) -> String {
    match count {
        1 => "1 device".to_owned(),
        _ => format!("{count} devices"),
    }
}

/// Distributes `more` releases over the shards, and returns their new totals.
///
/// Each release goes to the shard with the fewest, so every driver follows the same sequence. A
/// duplicate request, or a late one from a dead driver, never exceeds the stage.
pub fn distribute_releases(shards: &[(ShardId, Counts)], more: u32) -> Vec<(ShardId, u64)> {
    let (mut next, mut exhausted) = (BinaryHeap::new(), Vec::new());
    for (shard, counts) in shards {
        let waiting = counts.get(Status::Waiting);
        if waiting > 0 {
            next.push(Reverse((counts.released(), *shard, waiting, false)));
        }
    }
    for _ in 0..more {
        match next.pop() {
            Some(Reverse((released, shard, 1, _))) => exhausted.push((shard, released + 1)),
            Some(Reverse((released, shard, waiting, _))) => {
                next.push(Reverse((released + 1, shard, waiting - 1, true)));
            },
            None => break,
        }
    }
    let raised = next.into_iter().filter_map(|Reverse(one)| {
        let (released, shard, _, is_raised) = one;
        is_raised.then_some((shard, released))
    });
    raised.chain(exhausted).collect()
}
