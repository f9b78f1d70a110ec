//! The queue of accepted sockets that wait for a congested node.
//!
//! A queued socket has no task and no TLS state, so the queue absorbs a burst cheaply. In lasting
//! overload, even accepting and closing the excess would take all CPU time. The listener is then
//! *throttled*: it accepts only what it admits, and the kernel drops further SYNs.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;
use umbel_actors::QueueOrder;

/// Length of the kernel's accept queue. Linux lowers it to `net.core.somaxconn`.
pub(super) const BACKLOG: u16 = u16::MAX;
/// The kernel's queue is FIFO. While it is full, it must be short, or its clients time out in it.
pub(super) const THROTTLED_BACKLOG: u16 = 64;

/// A listener becomes throttled when its oldest socket has waited this long.
const STALE_AFTER: Duration = Duration::from_secs(2);
/// A long queue is stale sooner, because each socket that is accepted in vain costs CPU time.
const LONG_QUEUE: usize = 512;
const LONG_QUEUE_STALE_AFTER: Duration = Duration::from_millis(300);
/// A handshake costs about twenty times as much as closing a socket. Up to this many arrivals per
/// admission, a TLS listener is not throttled, because retransmitted SYNs use up clients' timeouts.
const TLS_EXCESS_MAX: usize = 10;
/// Most clients have given up by then.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Sockets admitted before the listener checks for congestion again.
const ADMIT_BATCH: usize = 32;
/// A congested node still admits one socket per listener in this interval. A storm on the devices'
/// port therefore does not lock out the apps on another.
const RESERVE_INTERVAL: Duration = Duration::from_millis(100);

/// The connection limit bounds its length.
pub(super) struct AcceptQueue<T> {
    /// Oldest first, each with its time of arrival.
    sockets: VecDeque<(Instant, T)>,
    last_admitted_at: Option<Instant>,
    /// Sockets admitted in about the last [`TIMEOUT`], while others waited.
    recent_admissions: usize,
    /// Set when `recent_admissions` was last halved.
    decayed_at: Option<Instant>,
}

impl<T> AcceptQueue<T> {
    pub(super) const fn new() -> Self {
        Self {
            sockets: VecDeque::new(),
            last_admitted_at: None,
            recent_admissions: 0,
            decayed_at: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sockets.is_empty()
    }

    pub(super) fn is_stale(&self) -> bool {
        let is_long = self.sockets.len() >= LONG_QUEUE;
        self.longest_wait()
            >= if is_long {
                LONG_QUEUE_STALE_AFTER
            } else {
                STALE_AFTER
            }
    }

    pub(super) fn len(&self) -> usize {
        self.sockets.len()
    }

    pub(super) fn needs_throttle(&self, is_tls: bool) -> bool {
        if is_tls {
            self.longest_wait() >= STALE_AFTER
                && self.len() > self.recent_admissions * TLS_EXCESS_MAX
        } else {
            self.is_stale()
        }
    }

    /// Returns the number of sockets that may be admitted now.
    pub(super) fn quota(&self, is_congested: bool) -> usize {
        if is_congested {
            usize::from(
                self.last_admitted_at
                    .is_none_or(|at| at.elapsed() >= RESERVE_INTERVAL),
            )
        } else {
            ADMIT_BATCH
        }
    }

    pub(super) fn push(&mut self, socket: T) {
        self.sockets.push_back((Instant::now(), socket));
    }

    /// Takes the next socket to admit.
    pub(super) fn pop(&mut self) -> Option<T> {
        let (_, socket) = if QueueOrder::AdaptiveLifo.serves_newest(self.longest_wait()) {
            self.sockets.pop_back()
        } else {
            self.sockets.pop_front()
        }?;

        let now = Instant::now();
        self.last_admitted_at = Some(now);
        self.recent_admissions = if self.is_empty() {
            0
        } else {
            self.recent_admissions + 1
        };
        if self.decayed_at.is_none_or(|at| now - at >= TIMEOUT / 2) {
            self.decayed_at = Some(now);
            self.recent_admissions /= 2;
        }
        Some(socket)
    }

    pub(super) fn pop_stale(&mut self) -> Option<T> {
        self.pop_older_than(STALE_AFTER)
    }

    pub(super) fn pop_expired(&mut self) -> Option<T> {
        self.pop_older_than(TIMEOUT)
    }

    fn pop_older_than(&mut self, age: Duration) -> Option<T> {
        let (_, socket) = self
            .sockets
            .pop_front_if(|(arrived_at, _)| arrived_at.elapsed() >= age)?;
        Some(socket)
    }

    fn longest_wait(&self) -> Duration {
        self.sockets
            .front()
            .map_or(Duration::ZERO, |(arrived_at, _)| arrived_at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_served_in_order_and_lasting_overload_newest_first() {
        let mut queue = AcceptQueue::new();
        queue.push("first");
        queue.push("second");
        assert_eq!(queue.pop(), Some("first"));
        assert!(!queue.is_stale());

        advance(STALE_AFTER).await;
        queue.push("third");
        assert_eq!(queue.pop(), Some("third"));
        assert!(queue.is_stale());
        assert_eq!(queue.pop_expired(), None);

        advance(TIMEOUT).await;
        assert_eq!(queue.pop_expired(), Some("second"));
        assert!(!queue.is_stale());
    }

    #[tokio::test(start_paused = true)]
    async fn a_tls_listener_is_throttled_only_far_above_its_capacity() {
        for (arrivals, is_throttled) in [(5, false), (20, true)] {
            let mut queue = AcceptQueue::new();
            for _ in 0..300 {
                (0..arrivals).for_each(|socket| queue.push(socket));
                queue.pop();
                while queue.pop_expired().is_some() {}
                advance(Duration::from_millis(100)).await;
            }
            assert_eq!(queue.needs_throttle(true), is_throttled);
            assert!(queue.needs_throttle(false));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_listener_admits_its_client_although_the_node_is_congested() {
        let mut queue = AcceptQueue::new();
        for _ in 0..2 {
            queue.push(());
            assert_eq!(queue.quota(true), 1);
            queue.pop();
            assert_eq!(queue.quota(true), 0);
            advance(RESERVE_INTERVAL).await;
        }
    }
}
