//! The hooks through which `umbel-sim` controls the production code. A build without debug
//! assertions, such as a release build, ignores them and contains no planted bug.

use std::{sync::OnceLock, time::Duration};

use tokio::task::JoinHandle;

static HOOKS: OnceLock<Hooks> = OnceLock::new();

pub struct Hooks {
    /// Replaces the clock on which leases rest.
    pub uptime: fn() -> Duration,
    /// The time that the next blocking task waits for a thread.
    pub blocking_delay: fn() -> Duration,
    pub crash_point: fn(&str),
    pub bug: Option<Bug>,
}

/// A planted bug, which proves that the simulation can detect its kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumIter, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum Bug {
    /// A leader serves after its lease has expired.
    NoLeaseCheck,
    /// A replica acknowledges an append from the leader of an earlier term.
    NoTermFence,
    /// An actor writes on the basis of what it read in an earlier term.
    StaleCache,
    /// A retried request is applied again.
    NoDeduplication,
    /// A write is acknowledged before a quorum has it.
    EarlyAcknowledgement,
    /// A replica confirms a log entry before the sync.
    NoLogSync,
    /// An actor reads its rows while a write with unknown outcome is in flight.
    NoBarrier,
    /// A new leader serves before it has applied the entries of earlier terms.
    ServeBeforeCatchUp,
    /// A replica that applies several entries at once applies only the last.
    SkippedEntry,
    /// A connection gets the epoch of the previous one.
    ReusedEpoch,
    /// A new owner does not publish the wills that were pending.
    LostWill,
    /// A takeover does not close the old connection on another node.
    NoEviction,
    /// A shard's write queue has no limit.
    UnboundedQueue,
    /// The broker does not resend what a device has missed.
    NoResend,
    /// An actor records an enrollment after its response.
    RecordAfterResponse,
    /// An actor takes a write with unknown outcome for committed.
    LostWriteAdopted,
    /// A new owner runs the timers of stored sessions and wills too late.
    LateTimers,
    /// A subscription whose options change is not stored again.
    StaleSubscriptionOptions,
    /// A session trusts its subscriptions in memory after a write with unknown outcome.
    UnstoredSubscriptions,
}

impl Bug {
    #[inline]
    pub fn is_planted(self) -> bool {
        hooks().is_some_and(|hooks| hooks.bug == Some(self))
    }
}

/// Only the first call has an effect.
pub fn install(hooks: Hooks) {
    HOOKS.get_or_init(|| hooks);
}

#[inline]
pub fn hooks() -> Option<&'static Hooks> {
    if cfg!(debug_assertions) {
        HOOKS.get()
    } else {
        None
    }
}

/// Replaces tokio's function in the crates that are simulated. A thread would make a run depend on
/// the scheduler, so the simulation runs `work` as a task.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(debug_assertions)]
    if let Some(hooks) = hooks() {
        return tokio::spawn(async {
            tokio::time::sleep((hooks.blocking_delay)()).await;
            work()
        });
    }
    tokio::task::spawn_blocking(work)
}
