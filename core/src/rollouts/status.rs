//! The states of a rollout, and the orders that lead from one to the next.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Definition, RETENTION};
use crate::time::Timestamp;

/// Transitions that are remembered.
const HISTORY_MAX: usize = 24;
/// Characters of a reason that are kept.
const REASON_MAX: usize = 256;

/// Where a rollout stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It waits for somebody to start it.
    Draft,
    /// It waits for its time.
    Scheduled,
    /// Devices are released.
    Running,
    /// No more devices are released; those that were go on.
    Paused,
    /// Executions are being canceled.
    Aborting,
    /// It was given up.
    Aborted,
    /// Devices get back what they had.
    RollingBack,
    /// They have it.
    RolledBack,
    /// Every execution has finished, well or not.
    Done,
}

impl State {
    /// Every state.
    pub const ALL: [Self; 9] = [
        Self::Draft,
        Self::Scheduled,
        Self::Running,
        Self::Paused,
        Self::Aborting,
        Self::Aborted,
        Self::RollingBack,
        Self::RolledBack,
        Self::Done,
    ];

    /// The word of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Draft => "draft",
            Self::Scheduled => "scheduled",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Aborting => "aborting",
            Self::Aborted => "aborted",
            Self::RollingBack => "rolling_back",
            Self::RolledBack => "rolled_back",
            Self::Done => "done",
        }
    }

    /// Whether devices may have been reached.
    pub const fn has_started(self) -> bool {
        !matches!(self, Self::Draft | Self::Scheduled)
    }

    /// Whether it has started, and more devices may be reached.
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }

    /// Whether the driver has nothing more to do.
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Aborted | Self::RolledBack | Self::Done)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.as_str().replace('_', " "))
    }
}

/// Which executions an abort cancels; each includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cancel {
    /// Those that were not released.
    #[default]
    Waiting,
    /// Those that the device has not got.
    Queued,
    /// Also those in progress.
    All,
}

/// What is to become of a rollout. The order is part of the format between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// A draft is scheduled or runs; a scheduled one runs now.
    Start,
    /// Release no more devices.
    Pause,
    /// Go on; a gate is judged again.
    Resume,
    /// Begin the next stage, whatever its gate says.
    Advance,
    /// Give up.
    Abort(Cancel),
    /// Give devices back what they had.
    RollBack,
    /// Of the driver: the shares of the next gate hold, and its `wait` begins.
    Soak,
    /// Of the driver: nothing is left to do.
    Finish,
}

/// An order, and why it is given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steer {
    /// What.
    pub order: Order,
    /// For people.
    pub reason: Option<String>,
    /// For programs: AWS's `reasonCode`.
    pub code: Option<String>,
}

impl Order {
    /// The order with a reason.
    pub fn because(self, reason: impl Into<String>) -> Steer {
        Steer {
            reason: Some(reason.into()),
            ..self.into()
        }
    }
}

impl From<Order> for Steer {
    fn from(order: Order) -> Self {
        Self {
            order,
            reason: None,
            code: None,
        }
    }
}

/// One change of state or stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// When.
    pub at: Timestamp,
    /// Who ordered it.
    pub by: String,
    /// The state after it.
    pub state: State,
    /// The stage after it.
    pub stage: usize,
    /// Why.
    pub reason: Option<String>,
    /// See [`Steer::code`].
    pub code: Option<String>,
}

/// How far a rollout is. It is stored as JSON, so names are part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The revision of the catalog that made it.
    pub id: u64,
    /// Where it stands.
    pub state: State,
    /// How many stages have begun.
    pub stage: usize,
    /// When it was made.
    pub created_at: Timestamp,
    /// When it ended.
    pub ended_at: Option<Timestamp>,
    /// Since when the shares of the next gate hold.
    pub soaking_since: Option<Timestamp>,
    /// What is canceled, if it was aborted.
    pub cancel: Option<Cancel>,
    /// The last transitions, the oldest first.
    pub history: Vec<Transition>,
}

impl Status {
    /// Of a rollout that is made now.
    pub(crate) fn new(definition: &Definition, id: u64, by: &str, now: Timestamp) -> Self {
        let mut status = Self {
            id,
            state: if definition.is_draft {
                State::Draft
            } else {
                started(definition, now)
            },
            stage: 0,
            created_at: now,
            ended_at: None,
            soaking_since: None,
            cancel: None,
            history: Vec::new(),
        };
        status.note(&Order::Start.into(), by, now);
        status
    }

    /// The transition that explains the state: of an abort or a rollback its order, not its end.
    pub fn cause(&self) -> Option<&Transition> {
        let is_end = matches!(self.state, State::Aborted | State::RolledBack);
        let order = self
            .history
            .iter()
            .rev()
            .nth(1)
            .filter(|before| is_end && before.state.has_started());
        order.or_else(|| self.history.last())
    }

    pub(super) fn is_expired(&self, now: Timestamp) -> bool {
        self.ended_at.is_some_and(|at| now.since(at) >= RETENTION)
    }

    /// The status after an order, or why it cannot be obeyed. An order that is fulfilled already changes nothing.
    pub(crate) fn steered(
        &self,
        definition: &Definition,
        steer: &Steer,
        by: &str,
        now: Timestamp,
    ) -> Result<Self, String> {
        let mut next = self.clone();
        next.state = self.state_after(definition, steer.order, now)?;
        match steer.order {
            Order::Advance => (next.stage, next.soaking_since) = (self.stage + 1, None),
            Order::Soak => next.soaking_since = Some(now),
            Order::Abort(cancel) => next.cancel = self.cancel.max(Some(cancel)),
            Order::RollBack => next.cancel = None,
            Order::Start | Order::Pause | Order::Resume | Order::Finish => {},
        }
        if (next.state, next.stage, next.cancel) != (self.state, self.stage, self.cancel) {
            next.ended_at = next.state.has_ended().then_some(now);
            next.note(steer, by, now);
        }
        Ok(next)
    }

    fn state_after(
        &self,
        definition: &Definition,
        order: Order,
        now: Timestamp,
    ) -> Result<State, String> {
        use State::{
            Aborted, Aborting, Done, Draft, Paused, RolledBack, RollingBack, Running, Scheduled,
        };
        Ok(match (order, self.state) {
            (Order::Start, Draft) => started(definition, now),
            (Order::Advance, Running | Paused) if self.stage >= definition.stages.len() => {
                return Err("cannot advance: the rollout is in its last stage".to_owned());
            },
            (Order::Start, Scheduled | Running)
            | (Order::Resume | Order::Advance, Running | Paused)
            | (Order::Soak, Running) => Running,
            (Order::Pause, Running | Paused) => Paused,
            (Order::Abort(cancel), Aborted) if Some(cancel) <= self.cancel => Aborted,
            (Order::Abort(_), Draft | Scheduled) | (Order::Finish, Aborting) => Aborted,
            (Order::Abort(_), Running | Paused | Aborting | Aborted | RollingBack) => Aborting,
            (Order::RollBack, _) if !definition.action.is_reversible() => {
                return Err(
                    "a job or a command cannot be undone: abort the rollout instead".to_owned(),
                );
            },
            (Order::RollBack, RolledBack) | (Order::Finish, RollingBack) => RolledBack,
            (Order::RollBack, _) if self.is_expired(now) => {
                return Err("cannot roll back: the rollout ended too long ago, and the previous values are deleted".to_owned());
            },
            (Order::RollBack, state) if state.has_started() => RollingBack,
            (Order::Finish, Running | Paused) => Done,
            (_, Draft) => return Err("the rollout is a draft: start it first".to_owned()),
            (_, state) => {
                return Err(format!(
                    "this operation is not possible while the rollout is {state}"
                ));
            },
        })
    }

    fn note(&mut self, steer: &Steer, by: &str, now: Timestamp) {
        let cut = |text: &String| text.chars().take(REASON_MAX).collect();
        if self.history.len() == HISTORY_MAX {
            self.history.remove(0);
        }
        self.history.push(Transition {
            at: now,
            by: by.to_owned(),
            state: self.state,
            stage: self.stage,
            reason: steer.reason.as_ref().map(cut),
            code: steer.code.as_ref().map(cut),
        });
    }
}

fn started(definition: &Definition, now: Timestamp) -> State {
    if definition.schedule.start.is_some_and(|start| start > now) {
        State::Scheduled
    } else {
        State::Running
    }
}
