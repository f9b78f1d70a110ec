//! Takes messages from the change log, which repeats them on the next owner until they are delivered.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::sleep;
use umbel_core::{changes, ids::Name, message::Message};

use super::{SEPARATOR, Sinks};
use crate::{
    queue::receipt::{OnReject, wait_for_all},
    record::put_message,
    stats::LossReason,
};

const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Sinks {
    /// Returns the sinks that select a topic.
    pub fn matching(&self, topic: &str) -> Vec<Name> {
        if !self.has_topics.load(Ordering::Acquire) {
            return Vec::new();
        }
        let sinks = self.running.read();
        let matching = sinks
            .iter()
            .filter(|(_, running)| running.sink.accepts_topic(topic));
        matching.map(|(name, _)| name.clone()).collect()
    }

    fn is_defined(&self, sink: &Name) -> bool {
        let prefix = format!("{sink}{SEPARATOR}");
        self.folders
            .lock()
            .iter()
            .any(|folder| folder.starts_with(&prefix))
    }

    /// Retries until the spool has the messages, or the sink is deleted.
    pub async fn push_logged(&self, sink: &Name, messages: &[(changes::RecordId, Message)]) {
        let queue = loop {
            match self.queue(sink) {
                Ok(queue) => break queue,
                // This node cannot read the definition, so the messages stay in the log.
                Err(_) if self.is_defined(sink) => sleep(RETRY_DELAY).await,
                Err(_) => return,
            }
        };

        let mut receipts = Vec::new();
        for (id, message) in messages {
            // The topics may have changed since the commit.
            let is_selected = self
                .running
                .read()
                .get(sink)
                .is_some_and(|running| running.sink.accepts_topic(&message.topic));
            if is_selected {
                receipts.push(queue.push_with(OnReject::Retry, |out| {
                    put_message(out, (*id).into(), message);
                }));
            }
        }

        let mut pending_write = wait_for_all(receipts);
        while let Err(retry) = pending_write.await
            && self
                .queue(sink)
                .is_ok_and(|current| Arc::ptr_eq(&current, &queue))
        {
            sleep(RETRY_DELAY).await;
            pending_write = retry.start();
        }
    }

    /// Returns a check for whether all current records have left the spools of these sinks.
    pub fn delivery_check(&self, sinks: &[Name]) -> impl Fn() -> bool + Send + Sync + use<> {
        let queues = sinks.iter().filter_map(|sink| self.queue(sink).ok());
        let spool_ends: Vec<_> = queues
            .map(|queue| (Arc::downgrade(&queue), queue.spooled_range.lock().end))
            .collect();
        move || {
            spool_ends.iter().all(|(queue, end)| {
                queue
                    .upgrade()
                    .is_none_or(|queue| queue.spooled_range.lock().start >= *end)
            })
        }
    }

    /// Counts messages that left the change log before they reached the spool.
    pub fn record_log_loss(&self, sink: &Name, lost_count: u64) {
        if let Ok(queue) = self.queue(sink) {
            queue
                .stats
                .record_lost(LossReason::ChangeLogFull, lost_count);
        }
    }
}
