//! Classifies the queue of [shadow admission](super::shadow_admission): a burst, lasting overload,
//! or the remainder of an overload that has ended.

use std::time::Duration;

use tokio::time::Instant;

/// Number of waiting clients that counts as a fleet's backlog.
const FLEET_SIZE_MIN: usize = 32;
/// A backlog that lasts longer is overload. Many devices never repeat a rejected request, so a
/// single burst, as after a change of all desired states, should lose nothing.
const BURST_MAX: Duration = Duration::from_secs(5);
/// A backlog has ended once the queue has been short for this long.
const BACKLOG_GAP: Duration = Duration::from_secs(3);
/// Each turn allows this many rejections. Far above the capacity, rejections would otherwise take
/// all CPU time. The rest stays in the sockets.
pub(super) const REJECTIONS_PER_TURN: usize = 8;
const REJECTION_BUDGET_MAX: usize = 16_384;
/// The queue is rejected only if the overload has already cost this many times as many requests.
const DRAIN_LOSS_RATIO: usize = 4;
const TREND_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Backlog {
    waiting_clients: usize,
    episode: Option<Episode>,
}

struct Episode {
    started_at: Instant,
    short_since: Option<Instant>,
    is_overload: bool,
    is_draining: bool,
    rejection_budget: usize,
    rejected_count: usize,
    interval: Interval,
}

/// Clients that have entered and left the queue since `started_at`.
struct Interval {
    started_at: Instant,
    arrivals: usize,
    started_requests: usize,
}

impl Interval {
    const fn new(started_at: Instant) -> Self {
        Self {
            started_at,
            arrivals: 0,
            started_requests: 0,
        }
    }
}

impl Backlog {
    /// Call this before any other method.
    pub(super) fn observe(&mut self, now: Instant) {
        let is_long = self.waiting_clients >= FLEET_SIZE_MIN;
        self.episode.take_if(|episode| {
            episode
                .short_since
                .is_some_and(|since| now - since >= BACKLOG_GAP)
        });

        if is_long && self.episode.is_none() {
            self.episode = Some(Episode {
                started_at: now,
                short_since: None,
                is_overload: false,
                is_draining: false,
                rejection_budget: 0,
                rejected_count: 0,
                interval: Interval::new(now),
            });
        }
        let Some(episode) = &mut self.episode else {
            return;
        };

        episode.short_since = (!is_long).then(|| episode.short_since.unwrap_or(now));
        episode.is_overload |= is_long && now - episode.started_at >= BURST_MAX;
        if now - episode.interval.started_at >= TREND_INTERVAL {
            // During overload, each client returns soon after its turn.
            episode.is_draining = episode.interval.arrivals * 2 < episode.interval.started_requests
                && episode.rejected_count > self.waiting_clients * DRAIN_LOSS_RATIO;
            episode.interval = Interval::new(now);
        }
    }

    pub(super) const fn record_arrival(&mut self) {
        self.waiting_clients += 1;
        if let Some(episode) = &mut self.episode {
            episode.interval.arrivals += 1;
        }
    }

    pub(super) const fn record_departure(&mut self) {
        self.waiting_clients -= 1;
    }

    pub(super) fn record_turn(&mut self) {
        if let Some(episode) = &mut self.episode {
            episode.interval.started_requests += 1;
            episode.rejection_budget =
                REJECTION_BUDGET_MAX.min(episode.rejection_budget + REJECTIONS_PER_TURN);
        }
    }

    /// Decides whether to reject a late request instead of queuing it.
    pub(super) const fn try_reject(&mut self) -> bool {
        match &mut self.episode {
            Some(episode) if episode.is_overload && episode.rejection_budget > 0 => {
                episode.rejection_budget -= 1;
                episode.rejected_count += 1;
                true
            },
            Some(_) | None => false,
        }
    }

    /// Whether the overload has ended and left old requests in the queue.
    pub(super) fn is_draining(&self) -> bool {
        self.episode
            .as_ref()
            .is_some_and(|episode| episode.is_draining)
    }
}
