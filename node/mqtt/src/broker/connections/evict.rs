//! Eviction of connections by a takeover, the fleet or an operator.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use umbel_actors::ports::EvictReason;
use umbel_core::ids::{ClientId, SessionEpoch};

use super::Connections;
use crate::broker::{Kick, Mailbox, mailbox::Eviction};

/// Time for a connection to read its pending input before a takeover.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for a closed connection to notify the fleet. It takes microseconds unless the node is busy.
const DISCONNECT_REPORT_DELAY: Duration = Duration::from_millis(20);

impl Connections {
    /// Ends a connection of this node.
    pub(crate) fn evict_local(&self, client: &ClientId, epoch: SessionEpoch, reason: EvictReason) {
        let eviction = Eviction::Requested {
            reason,
            prevent_will: false,
            end_session: false,
        };
        let mailbox = self.connected.get(client);
        let evicted = mailbox.filter(|mailbox| mailbox.evict(epoch, eviction));
        if let Some(mailbox) = evicted {
            // The connection reports its pending messages only when it closes.
            if !self.common.is_standalone()
                && let Some(closed) = mailbox.request_catch_up(epoch)
            {
                self.routing.hold_will((client.clone(), epoch), closed);
            }
        } else if let Some(fleet) = self.common.fleet() {
            // The eviction may have overtaken the opening of the connection.
            fleet.on_missed_eviction(client);
        }
    }

    /// Waits until a local connection has read its pending input and reported any disconnect.
    pub(crate) async fn catch_up(&self, client: &ClientId, epoch: SessionEpoch) {
        let connected = self.connected.get(client);
        let Some(caught_up) = connected.and_then(|mailbox| mailbox.request_catch_up(epoch)) else {
            // The connection has just read a DISCONNECT and is about to report it.
            return sleep(DISCONNECT_REPORT_DELAY).await;
        };
        if timeout(CATCH_UP_TIMEOUT, caught_up).await.is_err() {
            tracing::debug!(%client, "timed out reading a connection before its takeover");
        }
    }

    /// See [`Broker::kick`](crate::broker::Broker::kick).
    pub(crate) fn kick(&self, client: &ClientId, kick: Kick) -> bool {
        let Some(mailbox) = self.connected.get(client) else {
            return false;
        };
        let eviction = Eviction::Requested {
            reason: EvictReason::Administrative,
            prevent_will: kick.prevent_will,
            end_session: kick.clean_session,
        };
        mailbox.evict(mailbox.epoch(), eviction)
    }

    /// Returns the connections that authenticated as a matching principal.
    fn find_by_principal(
        &self,
        predicate: &dyn Fn(&str) -> bool,
    ) -> Vec<(Arc<Mailbox>, SessionEpoch)> {
        let mut matches = Vec::new();
        self.connected.for_each(|mailbox| {
            let state = mailbox.lock();
            let connection = state.connection.as_ref();
            if connection.is_some_and(|connection| predicate(&connection.principal)) {
                matches.push((Arc::clone(mailbox), mailbox.epoch()));
            }
        });
        matches
    }

    /// See [`Broker::disconnect_revoked`](crate::broker::Broker::disconnect_revoked).
    pub(crate) fn disconnect_revoked(&self, is_revoked: &dyn Fn(&str) -> bool) -> usize {
        let eviction = Eviction::Requested {
            reason: EvictReason::NotAuthorized,
            prevent_will: false,
            end_session: false,
        };
        let connections = self.find_by_principal(is_revoked);
        let evicted = connections
            .iter()
            .filter(|(mailbox, epoch)| mailbox.evict(*epoch, eviction));
        evicted.count()
    }

    /// See [`Broker::clients_of_principals`](crate::broker::Broker::clients_of_principals).
    pub(crate) fn clients_of_principals(&self, predicate: &dyn Fn(&str) -> bool) -> Vec<ClientId> {
        let connections = self.find_by_principal(predicate);
        let clients = connections
            .iter()
            .map(|(mailbox, _)| mailbox.client().clone());
        clients.collect()
    }
}
