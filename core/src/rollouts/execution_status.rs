//! How far an execution is, and how many are how far.

use std::{fmt, ops::AddAssign};

use serde::{Deserialize, Serialize};

/// How far an execution is. The order is part of the format on disk and between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// The device is a target, and its stage has not come.
    Waiting,
    /// It is released, and the device has not got it.
    Queued,
    /// The command was published, or the change is there for the device to find.
    Sent,
    /// The device works on it.
    InProgress,
    /// It is done.
    Succeeded,
    /// The device tried in vain.
    Failed,
    /// The device does not want to.
    Rejected,
    /// The device began, and did not finish in time.
    TimedOut,
    /// The device did not begin in time.
    Expired,
    /// Somebody called it off.
    Canceled,
    /// It is not for this device after all.
    Skipped,
    /// The device is getting back what it had.
    Reverting,
    /// It has it.
    Reverted,
}

impl Status {
    /// Every status.
    pub const ALL: [Self; 13] = [
        Self::Waiting,
        Self::Queued,
        Self::Sent,
        Self::InProgress,
        Self::Succeeded,
        Self::Failed,
        Self::Rejected,
        Self::TimedOut,
        Self::Expired,
        Self::Canceled,
        Self::Skipped,
        Self::Reverting,
        Self::Reverted,
    ];
    /// Those that count against a gate.
    pub const FAILURES: [Self; 4] = [Self::Failed, Self::Rejected, Self::TimedOut, Self::Expired];
    const OPEN: [Self; 4] = [Self::Queued, Self::Sent, Self::InProgress, Self::Reverting];

    /// Whether it is released and not finished.
    pub fn is_open(self) -> bool {
        Self::OPEN.contains(&self)
    }

    /// The word of our API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Queued => "queued",
            Self::Sent => "sent",
            Self::InProgress => "in_progress",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::TimedOut => "timed_out",
            Self::Expired => "expired",
            Self::Canceled => "canceled",
            Self::Skipped => "skipped",
            Self::Reverting => "reverting",
            Self::Reverted => "reverted",
        }
    }

    /// The status of a word, in any case.
    pub fn parse(word: &str) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|status| status.as_str().eq_ignore_ascii_case(word))
    }

    /// The word of AWS `IoT` Jobs.
    pub const fn of_job(self) -> &'static str {
        match self {
            Self::Waiting | Self::Queued | Self::Sent => "QUEUED",
            Self::InProgress | Self::Reverting => "IN_PROGRESS",
            Self::Succeeded => "SUCCEEDED",
            Self::Failed => "FAILED",
            Self::Rejected => "REJECTED",
            Self::TimedOut | Self::Expired => "TIMED_OUT",
            Self::Canceled | Self::Reverted => "CANCELED",
            Self::Skipped => "REMOVED",
        }
    }

    /// The word of AWS's commands, which have none for what is called off.
    pub fn of_command(self) -> &'static str {
        match self.of_job() {
            "QUEUED" => "CREATED",
            "CANCELED" | "REMOVED" => "FAILED",
            same => same,
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.as_str().replace('_', " "))
    }
}

/// How many executions have each status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts([u64; Status::ALL.len()]);

impl Counts {
    /// Those of one status.
    pub fn get(&self, status: Status) -> u64 {
        self.0.get(status as usize).copied().unwrap_or_default()
    }

    /// All.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Those that are released and not finished.
    pub fn open(&self) -> u64 {
        self.sum(&Status::OPEN)
    }

    /// Those that went wrong in any way.
    pub fn failures(&self) -> u64 {
        self.sum(&Status::FAILURES)
    }

    /// Those that fill a stage: one that is called off leaves its place to another device.
    pub fn released(&self) -> u64 {
        self.total() - self.sum(&[Status::Waiting, Status::Skipped, Status::Canceled])
    }

    fn sum(&self, statuses: &[Status]) -> u64 {
        statuses.iter().map(|status| self.get(*status)).sum()
    }

    pub(crate) fn add(&mut self, status: Status, step: i64) {
        if let Some(count) = self.0.get_mut(status as usize) {
            *count = count.saturating_add_signed(step);
        }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }
}
