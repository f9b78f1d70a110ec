//! Status of one sink on this node, for the API, the metrics and the log.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use metrics::{counter, gauge};
use parking_lot::Mutex;
use strum::IntoEnumIterator as _;
use umbel_core::{
    ids::Name,
    sinks::{LastError, State, Status},
    time::Timestamp,
};

use crate::{host::Host, metrics as names};

/// Minimum interval between repeated warnings.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum characters of an error message, which may come from the destination.
const DETAIL_MAX: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::EnumIter)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum LossReason {
    SpoolFull,
    DiskFull,
    DiskSlow,
    DiskError,
    Damaged,
    TooLarge,
    DeadLettersFull,
    InboundRefused,
    ChangeLogFull,
}

impl LossReason {
    fn label(self) -> &'static str {
        self.into()
    }
}

/// Direction of traffic. The directions fail independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Out,
    In,
    /// The outbound traffic of one deferred spool.
    Deferred(u64),
}

/// Counts and state of one sink.
pub(crate) struct Stats {
    name: String,
    host: Arc<dyn Host>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    status: Status,
    outbound: State,
    inbound: State,
    /// The deferred spools that are not `Ok`.
    deferred: BTreeMap<u64, State>,
    /// Whether a bridge has its inbound connections. `None` while it connects.
    is_receiving: Option<bool>,
    oldest_received_at: Option<Timestamp>,
    error_logged_at: Timestamp,
    /// An error was logged, and the recovery has not been logged yet.
    is_error_logged: bool,
    loss_logged_at: Timestamp,
}

impl Stats {
    pub(crate) fn new(name: &Name, host: Arc<dyn Host>) -> Self {
        let stats = Self {
            name: name.to_string(),
            host,
            inner: Mutex::default(),
        };

        // Initialize the counters, so that `rate()` sees their first increase.
        for name in [
            names::DELIVERED,
            names::RECEIVED,
            names::RETRIES,
            names::SKIPPED,
        ] {
            stats.count(name, 0);
        }
        for loss in LossReason::iter() {
            stats.count_loss(loss, 0);
        }
        stats
    }

    /// Resets the state after the sink's definition changed.
    pub(crate) fn record_restart(&self, state: State, spool_bytes_max: u64) {
        let mut inner = self.inner.lock();
        inner.outbound = state;
        inner.inbound = State::Ok;
        inner.deferred.clear();
        inner.is_receiving = None;
        inner.status.spool_bytes_max = spool_bytes_max;
        inner.error_logged_at = Timestamp::default();
    }

    pub(crate) fn is_receiving(&self) -> Option<bool> {
        self.inner.lock().is_receiving
    }

    pub(crate) fn set_receiving(&self, is_receiving: Option<bool>) {
        self.inner.lock().is_receiving = is_receiving;
    }

    pub(crate) fn record_success(&self, direction: Direction) {
        let has_failed = self.replace_state(direction, State::Ok) == State::Failing;
        if has_failed && std::mem::take(&mut self.inner.lock().is_error_logged) {
            tracing::info!(sink = self.name, "the sink has recovered");
        }
    }

    pub(crate) fn record_failure(&self, direction: Direction, detail: &str) {
        self.replace_state(direction, State::Failing);
        self.inner.lock().status.retries += 1;
        self.count(names::RETRIES, 1);
        self.record_error(detail);
    }

    /// Marks the sink as failing because its destination rejects every record.
    pub(crate) fn mark_rejecting(&self) {
        self.replace_state(Direction::Out, State::Failing);
    }

    /// Records an error without changing the sink's state.
    pub(crate) fn record_error(&self, detail: &str) {
        let at = self.host.now();
        let node = self.host.node();
        let detail = one_line(detail);
        let mut inner = self.inner.lock();
        if is_due(&mut inner.error_logged_at, at) {
            inner.is_error_logged = true;
            tracing::warn!(sink = self.name, error = detail, "sink error");
        }
        inner.status.last_error = Some(LastError { at, node, detail });
    }

    pub(crate) fn delivered(&self, count: u64) {
        self.inner.lock().status.delivered += count;
        self.count(names::DELIVERED, count);
    }

    pub(crate) fn received(&self) {
        self.inner.lock().status.received += 1;
        self.count(names::RECEIVED, 1);
    }

    pub(crate) fn skipped(&self, count: u64) {
        self.inner.lock().status.skipped += count;
        self.count(names::SKIPPED, count);
    }

    pub(crate) fn record_lost(&self, loss_reason: LossReason, count: u64) {
        if count == 0 {
            return;
        }

        self.count_loss(loss_reason, count);
        let now = self.host.now();
        let mut inner = self.inner.lock();
        inner.status.dropped += count;
        inner.status.last_drop_at = Some(now);

        if is_due(&mut inner.loss_logged_at, now) {
            let reason = loss_reason.label();
            let dropped_total = inner.status.dropped;
            tracing::warn!(
                sink = self.name,
                reason,
                so_far = dropped_total,
                "the sink is dropping records"
            );
        }
    }

    /// Updates the spool and dead-letter counts.
    pub(crate) fn set_backlog(&self, waiting_records: u64, waiting_bytes: u64, dead_letters: u64) {
        let mut inner = self.inner.lock();
        inner.status.waiting = waiting_records;
        inner.status.waiting_bytes = waiting_bytes;
        inner.status.dead_letters = dead_letters;
        inner.oldest_received_at = inner.oldest_received_at.filter(|_| waiting_records > 0);
    }

    /// Sets the receive time of the oldest spooled record.
    pub(crate) fn set_oldest(&self, received_at: Option<Timestamp>) {
        self.inner.lock().oldest_received_at = received_at;
    }

    pub(crate) fn status(&self) -> Status {
        let now = self.host.now();
        let inner = self.inner.lock();
        Status {
            state: inner
                .deferred
                .values()
                .copied()
                .fold(inner.outbound.max(inner.inbound), Ord::max),
            lag: inner.oldest_received_at.map_or_default(|at| now.since(at)),
            ..inner.status.clone()
        }
    }

    /// Sets the gauges.
    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    pub(crate) fn update_gauges(&self, status: &Status) {
        let last_error = status.last_error.as_ref();
        for (name, value) in [
            (names::FAILING, u64::from(status.state == State::Failing)),
            (names::PAUSED, u64::from(status.state == State::Paused)),
            (names::WAITING, status.waiting),
            (names::WAITING_BYTES, status.waiting_bytes),
            (names::SPOOL_MAX, status.spool_bytes_max),
            (names::DEAD_LETTERS, status.dead_letters),
            (names::LAST_ERROR, last_error.map_or(0, |e| e.at.seconds())),
        ] {
            gauge!(name, "sink" => self.name.clone()).set(value as f64);
        }
        gauge!(names::LAG, "sink" => self.name.clone()).set(status.lag.as_secs_f64());
    }

    /// Sets the state and returns the previous one.
    fn replace_state(&self, direction: Direction, state: State) -> State {
        let mut inner = self.inner.lock();
        let current = match direction {
            Direction::Out => &mut inner.outbound,
            Direction::In => &mut inner.inbound,
            Direction::Deferred(id) if state == State::Ok => {
                return inner.deferred.remove(&id).unwrap_or(State::Ok);
            },
            Direction::Deferred(id) => inner.deferred.entry(id).or_insert(State::Ok),
        };
        std::mem::replace(current, state)
    }

    fn count(&self, name: &'static str, count: u64) {
        counter!(name, "sink" => self.name.clone()).increment(count);
    }

    fn count_loss(&self, loss: LossReason, count: u64) {
        counter!(names::DROPPED, "sink" => self.name.clone(), "reason" => loss.label())
            .increment(count);
    }
}

fn is_due(logged_at: &mut Timestamp, now: Timestamp) -> bool {
    let is_due = now.since(*logged_at) >= LOG_INTERVAL;
    if is_due {
        *logged_at = now;
    }
    is_due
}

/// Sanitizes a destination's message for logs and tables.
pub(crate) fn one_line(text: &str) -> String {
    let characters = text.trim().chars().take(DETAIL_MAX);
    characters
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
