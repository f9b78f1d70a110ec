//! Frees the queues of slow subscribers when the node is near its memory limit.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use umbel_actors::{LoadShedder, metrics::load_shed};
use umbel_core::{ids::ClientId, message::Message, overload::Load, time::Tick};

use super::{Broker, Eviction};

/// A smaller queue uses less memory than its connection.
pub(super) const BACKLOG_BYTES_MIN: usize = 16 << 10;
/// A subscriber that takes no message for this long has stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The first message of each backlog, and the time at which it was first seen there.
#[derive(Debug, Default)]
pub struct BacklogWatch(BTreeMap<ClientId, (Weak<Message>, Tick)>);

impl Broker {
    pub(crate) fn has_connect_backlog(&self) -> bool {
        self.common
            .fleet()
            .is_some_and(|fleet| fleet.has_connect_backlog())
    }

    pub fn shedder(&self) -> &LoadShedder {
        &self.common.config.shedder
    }

    /// Disconnects the subscribers that the current stage sheds. Call it periodically.
    pub fn shed_subscribers(&self, watch: &mut BacklogWatch) {
        let previous_heads = std::mem::take(&mut watch.0);
        if !self.shedder().is_shedding(Load::StalledSubscribers) {
            return;
        }

        let now = self.common.clock.tick();
        let backlogged = self
            .common
            .summaries
            .iter()
            .flat_map(|summary| summary.indexes.lock().backlogged.clone());
        for mailbox in backlogged.filter_map(|client| self.connections.connected.get(&client)) {
            let epoch = mailbox.epoch();
            let head = mailbox.lock().outbound_if_any().and_then(|queue| {
                let head = queue.backlog_head(BACKLOG_BYTES_MIN)?;
                Some(Arc::downgrade(&head.message))
            });
            let Some(head) = head else { continue };

            let unchanged = previous_heads
                .get(mailbox.client())
                .filter(|(previous_head, _)| previous_head.ptr_eq(&head));
            let stalled_since = unchanged.map_or(now, |(_, stalled_since)| *stalled_since);
            let load = if now - stalled_since >= STALL_TIMEOUT {
                Load::StalledSubscribers
            } else {
                Load::SlowSubscribers
            };
            if self.shedder().is_shedding(load) && mailbox.evict(epoch, Eviction::LowMemory) {
                load_shed(load);
            } else {
                watch
                    .0
                    .insert(mailbox.client().clone(), (head, stalled_since));
            }
        }
    }
}
