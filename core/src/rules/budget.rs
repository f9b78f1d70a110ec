//! The limits of one rule for one message.
//!
//! Each operation charges its work and memory, so that a statement has the same result on every
//! node. The CPU clock also ends an evaluation that is slower than its charges suggest.

use std::{cell::Cell, time::Duration};

use super::{Environment, shadows::SHADOWS_MAX};

/// In work units. A unit is the cost of copying one byte.
pub(super) const WORK_MAX: usize = 512 << 20;
/// The sum of all allocations, including those that are freed again.
pub(super) const MEMORY_MAX: usize = 32 << 20;
const CPU_TIME_MAX: Duration = Duration::from_secs(1);
/// Work between two readings of the CPU clock. Most evaluations end before the first.
const CLOCK_INTERVAL: usize = 1 << 20;
pub(super) const VALUE_DEPTH_MAX: usize = 128;

/// The cost of visiting one expression or value.
pub(super) const STEP_COST: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Exceeded {
    #[error("the rule needs too much CPU time for this message")]
    CpuTime,
    #[error("the rule needs more than {} MiB of memory for this message", MEMORY_MAX >> 20)]
    Memory,
    #[error("the rule builds a value that is nested more than {VALUE_DEPTH_MAX} levels deep")]
    Depth,
    #[error("the rules of one message can read at most {SHADOWS_MAX} shadows")]
    Shadows,
    #[error("the evaluation was interrupted")]
    Allowance,
}

pub(super) struct Budget<'a> {
    environment: Option<&'a dyn Environment>,
    /// The work that all rules together may do on this thread.
    pub(super) allowance: usize,
    /// The work of all rules so far.
    pub(super) work_done: Cell<usize>,
    pub(super) allocated_bytes: Cell<usize>,
    pub(super) exceeded: Cell<Option<Exceeded>>,
    /// The value of `work_done` at which the current rule fails.
    work_limit: Cell<usize>,
    /// The value of `work_done` at which the limits are checked again.
    next_check: Cell<usize>,
    cpu_start: Cell<Option<Duration>>,
}

impl<'a> Budget<'a> {
    pub(super) fn new(environment: &'a dyn Environment, allowance: usize) -> Self {
        Self {
            environment: Some(environment),
            ..Self::without_clock(allowance)
        }
    }

    pub(super) fn without_clock(allowance: usize) -> Self {
        Self {
            environment: None,
            allowance,
            work_done: Cell::new(0),
            allocated_bytes: Cell::new(0),
            exceeded: Cell::new(None),
            work_limit: Cell::new(WORK_MAX),
            next_check: Cell::new(CLOCK_INTERVAL.min(allowance)),
            cpu_start: Cell::new(None),
        }
    }

    pub(super) fn start_rule(&self) {
        self.work_limit.set(self.work_done.get() + WORK_MAX);
        self.allocated_bytes.set(0);
        self.exceeded.set(None);
        self.cpu_start.set(None);
        self.schedule_check();
    }

    /// Returns `None` once a limit is exceeded. All further expressions are then `Undefined`, which
    /// ends the evaluation.
    #[inline]
    pub(super) fn charge(&self, cost: usize) -> Option<()> {
        let work = self.work_done.get().saturating_add(cost);
        if work < self.next_check.get() {
            self.work_done.set(work);
            return Some(());
        }
        self.check_limits(work)
    }

    pub(super) fn allocate(&self, bytes: usize) -> Option<()> {
        let allocated_bytes = self.allocated_bytes.get().saturating_add(bytes);
        if allocated_bytes > MEMORY_MAX {
            return self.fail(Exceeded::Memory);
        }
        self.allocated_bytes.set(allocated_bytes);
        self.charge(bytes)
    }

    /// Charges a value at this depth of a recursion.
    pub(super) fn visit(&self, depth: usize) -> Option<()> {
        if depth > VALUE_DEPTH_MAX {
            return self.fail(Exceeded::Depth);
        }
        self.charge(STEP_COST)
    }

    pub(super) fn result(&self) -> Result<(), String> {
        self.exceeded
            .get()
            .map_or(Ok(()), |limit| Err(limit.to_string()))
    }

    #[cold]
    fn check_limits(&self, work: usize) -> Option<()> {
        if self.exceeded.get().is_some() {
            return None;
        }
        if work >= self.work_limit.get() {
            return self.fail(Exceeded::CpuTime);
        }
        if work >= self.allowance {
            return self.fail(Exceeded::Allowance);
        }

        let now = self.environment.map_or_default(Environment::cpu_time);
        let start = self.cpu_start.get().unwrap_or(now);
        if now.saturating_sub(start) > CPU_TIME_MAX {
            return self.fail(Exceeded::CpuTime);
        }

        self.cpu_start.set(Some(start));
        self.work_done.set(work);
        self.schedule_check();
        Some(())
    }

    fn schedule_check(&self) {
        let limit = self.work_limit.get().min(self.allowance);
        self.next_check
            .set(limit.min(self.work_done.get() + CLOCK_INTERVAL));
    }

    pub(super) fn fail<T>(&self, limit: Exceeded) -> Option<T> {
        self.exceeded.update(|first| first.or(Some(limit)));
        self.next_check.set(0);
        None
    }
}
