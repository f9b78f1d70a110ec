//! The messages whose rules run later, in the order of each publisher.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use umbel_core::ids::ClientId;

const BYTES_MAX: usize = 32 << 20;
const PUBLISHER_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Backlog {
    /// `None` is the queue of the cluster's events.
    queues: Mutex<BTreeMap<Option<ClientId>, Queue>>,
    /// Changed under the lock. While it is zero, a message needs no lock.
    queued_bytes: AtomicUsize,
}

#[derive(Default)]
struct Queue {
    queued_bytes: usize,
    /// Cancelled when the newest ticket is dropped.
    tail: Option<CancellationToken>,
}

/// A place in a publisher's queue. Dropping it gives the turn to the next message.
pub(super) struct Ticket {
    backlog: Arc<Backlog>,
    publisher: Option<ClientId>,
    bytes: usize,
    previous_completion: Option<CancellationToken>,
    completion: CancellationToken,
}

impl Backlog {
    /// Returns a token that is cancelled when the publisher's current messages are done.
    pub(super) fn tail(&self, publisher: Option<&ClientId>) -> Option<CancellationToken> {
        if self.queued_bytes.load(Ordering::Acquire) == 0 {
            return None;
        }
        self.queues.lock().get(&publisher.cloned())?.tail.clone()
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.queued_bytes.load(Ordering::Acquire) >= BYTES_MAX / 2
    }

    /// Returns `None` if the backlog or the publisher's share is full. `bytes` must be positive.
    /// The reserve doubles the backlog for messages that no client can send again.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        publisher: Option<ClientId>,
        bytes: usize,
        uses_reserve: bool,
    ) -> Option<Ticket> {
        let mut queues = self.queues.lock();
        let byte_limit = if uses_reserve {
            2 * BYTES_MAX
        } else {
            BYTES_MAX
        };
        if self.queued_bytes.load(Ordering::Acquire) >= byte_limit {
            return None;
        }
        let queue = queues.entry(publisher.clone()).or_default();
        if queue.queued_bytes >= PUBLISHER_BYTES_MAX {
            return None;
        }

        queue.queued_bytes += bytes;
        self.queued_bytes.fetch_add(bytes, Ordering::Release);
        let completion = CancellationToken::new();
        let previous_completion = queue.tail.replace(completion.clone());
        Some(Ticket {
            backlog: Arc::clone(self),
            publisher,
            bytes,
            previous_completion,
            completion,
        })
    }
}

impl Ticket {
    pub(super) async fn wait_for_turn(&self) {
        if let Some(previous_completion) = &self.previous_completion {
            previous_completion.cancelled().await;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queues = self.backlog.queues.lock();
        if let Some(queue) = queues.get_mut(&self.publisher) {
            queue.queued_bytes -= self.bytes;
            if queue.queued_bytes == 0 {
                queues.remove(&self.publisher);
            }
        }
        self.backlog
            .queued_bytes
            .fetch_sub(self.bytes, Ordering::Release);
        drop(queues);
        self.completion.cancel();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_message_waits_only_for_its_own_publisher() {
        let backlog = Arc::new(Backlog::default());
        let enqueue = |client| {
            backlog
                .enqueue(ClientId::parse(client).ok(), 1, false)
                .unwrap()
        };
        let has_turn = |ticket: &Ticket| ticket.wait_for_turn().now_or_never().is_some();
        let [first, second, other] = ["a", "a", "b"].map(enqueue);
        assert_eq!([&first, &second, &other].map(has_turn), [true, false, true]);

        let tail = backlog.tail(first.publisher.as_ref()).unwrap();
        drop(first);
        assert!(has_turn(&second) && !tail.is_cancelled());
        drop((second, other));
        assert!(tail.is_cancelled() && backlog.queues.lock().is_empty());
    }

    #[test]
    fn one_publisher_cannot_fill_the_backlog() {
        let backlog = Arc::new(Backlog::default());
        let enqueue =
            |client| backlog.enqueue(ClientId::parse(client).ok(), PUBLISHER_BYTES_MAX, false);
        let tickets = ["a", "a", "b", "c", "d", "e"].map(enqueue);
        assert!(
            backlog.enqueue(None, 1, true).is_some(),
            "the reserve is free"
        );
        assert_eq!(
            tickets.map(|ticket| ticket.is_some()),
            [true, false, true, true, true, false]
        );
        assert!(enqueue("e").is_some());
    }
}
