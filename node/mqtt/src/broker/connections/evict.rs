//! Connections that others end: a newer one of the client, the fleet, or an operator.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use umbel_actors::ports::EvictReason;
use umbel_core::ids::{ClientId, SessionEpoch};

use super::Connections;
use crate::broker::{Kick, Mailbox, mailbox::Eviction};

/// A connection has read what came within this, or it is taken over as it is.
const READ_WITHIN: Duration = Duration::from_millis(500);
/// From the end of a connection until the fleet hears of it: microseconds, unless the node is busy.
const SAID_WITHIN: Duration = Duration::from_millis(20);

impl Connections {
    /// Ends a connection of this node.
    pub(crate) fn evict_here(&self, client: &ClientId, epoch: SessionEpoch, reason: EvictReason) {
        let eviction = Eviction::Asked {
            reason,
            prevent_will: false,
            end_session: false,
        };
        let mailbox = self.connected.get(client);
        let is_here = mailbox.is_some_and(|mailbox| mailbox.evict(epoch, eviction));
        if !is_here && let Some(fleet) = self.common.fleet() {
            // It may be on its way to being opened: the owner's word came first.
            fleet.missed(client);
        }
    }

    /// Resolves when a connection of this node has read what came before now, and said that it is over if it is.
    pub(crate) async fn catch_up(&self, client: &ClientId, epoch: SessionEpoch) {
        let asked = self.connected.get(client);
        let Some(read) = asked.and_then(|mailbox| mailbox.roll_call(epoch)) else {
            // It has just read a goodbye, and says so in a moment.
            return sleep(SAID_WITHIN).await;
        };
        if timeout(READ_WITHIN, read).await.is_err() {
            tracing::debug!(%client, "timed out reading a connection before its takeover");
        }
    }

    /// See [`Broker::kick`](crate::broker::Broker::kick).
    pub(crate) fn kick(&self, client: &ClientId, kick: Kick) -> bool {
        let Some(mailbox) = self.connected.get(client) else {
            return false;
        };
        let eviction = Eviction::Asked {
            reason: EvictReason::Administrative,
            prevent_will: kick.prevent_will,
            end_session: kick.clean_session,
        };
        mailbox.evict(mailbox.epoch(), eviction)
    }

    /// The connections of clients that were let in for one of these principals.
    fn let_in_for(&self, is_one: &dyn Fn(&str) -> bool) -> Vec<(Arc<Mailbox>, SessionEpoch)> {
        let mut found = Vec::new();
        self.connected.for_each(|mailbox| {
            let state = mailbox.lock();
            let connection = state.connection.as_ref();
            if connection.is_some_and(|connection| is_one(&connection.principal)) {
                found.push((Arc::clone(mailbox), mailbox.epoch()));
            }
        });
        found
    }

    /// See [`Broker::end_revoked`](crate::broker::Broker::end_revoked).
    pub(crate) fn end_revoked(&self, is_revoked: &dyn Fn(&str) -> bool) -> usize {
        let eviction = Eviction::Asked {
            reason: EvictReason::NotAuthorized,
            prevent_will: false,
            end_session: false,
        };
        let found = self.let_in_for(is_revoked);
        let ended = found
            .iter()
            .filter(|(mailbox, epoch)| mailbox.evict(*epoch, eviction));
        ended.count()
    }

    /// See [`Broker::judge_again`](crate::broker::Broker::judge_again).
    pub(crate) fn judge_again(&self, is_one: &dyn Fn(&str) -> bool) {
        for (mailbox, _) in self.let_in_for(is_one) {
            mailbox.summon();
        }
    }

    /// See [`Broker::bearers`](crate::broker::Broker::bearers).
    pub(crate) fn bearers(&self, is_one: &dyn Fn(&str) -> bool) -> Vec<ClientId> {
        let found = self.let_in_for(is_one);
        let clients = found.iter().map(|(mailbox, _)| mailbox.client().clone());
        clients.collect()
    }
}
