//! The result of a finished rollout. The state `done` only means that no execution is left.

use super::{
    Rollout, RolloutControl, RolloutOperation, State,
    execution_status::{Counts, Status},
};

/// The code of the last transition of a rollout that reached no device.
const NO_DEVICES: &str = "NO_DEVICES";

/// The result of a rollout that is [`State::Done`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every execution succeeded, except those that were skipped.
    Succeeded,
    /// Some executions succeeded, some were canceled, and none failed.
    Partial,
    /// At least one execution failed.
    Failed,
    /// No execution succeeded or failed.
    NoDevices,
}

impl Outcome {
    /// The name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Partial => "partial",
            Self::Failed => "failed",
            Self::NoDevices => "no_devices",
        }
    }

    fn from_counts(counts: &Counts) -> Self {
        if counts.failures() > 0 {
            Self::Failed
        } else if counts.get(Status::Succeeded) == 0 {
            Self::NoDevices
        } else if counts.get(Status::Canceled) > 0 {
            Self::Partial
        } else {
            Self::Succeeded
        }
    }
}

impl Rollout {
    /// The result, if the rollout is done. Without counts, only [`Outcome::NoDevices`] is known, because the history records it.
    pub fn outcome(&self, counts: Option<Counts>) -> Option<Outcome> {
        if self.status.state != State::Done {
            return None;
        }
        let code = self.status.cause().and_then(|cause| cause.code.as_deref());
        let recorded_outcome = (code == Some(NO_DEVICES)).then_some(Outcome::NoDevices);
        counts
            .as_ref()
            .map(Outcome::from_counts)
            .or(recorded_outcome)
    }
}

/// Builds the command that ends a rollout whose executions have all finished.
pub(super) fn finish(counts: &Counts) -> RolloutControl {
    if Outcome::from_counts(counts) != Outcome::NoDevices {
        return RolloutOperation::Finish.into();
    }
    let reason = match counts.total() {
        0 => "no device matched the targets",
        _ => "the rollout reached no device: all executions were skipped or canceled",
    };
    RolloutControl {
        code: Some(NO_DEVICES.to_owned()),
        ..RolloutOperation::Finish.with_reason(reason)
    }
}
