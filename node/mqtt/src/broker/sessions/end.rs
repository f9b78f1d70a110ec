//! Ends a session, or its local part.

use std::sync::Arc;

use umbel_core::ids::{ClientId, SessionEpoch};

use super::Sessions;
use crate::broker::{
    mailbox::Mailbox,
    metrics::{self, DropReason},
    outbound::Undelivered,
};

impl Sessions {
    /// Ends the local durable session of this or an older epoch.
    pub(crate) fn end_durable(self: &Arc<Self>, client: &ClientId, epoch: SessionEpoch) {
        // Otherwise a loading shard could install rows that it read before their deletion.
        self.load_ahead(client, usize::MAX);
        if self.durable.get(client).is_none() {
            return; // most clients have none
        }
        let mut mailboxes = self.durable.lock(client);
        if mailboxes
            .get(client)
            .is_some_and(|session| session.epoch() <= epoch)
            && let Some(session) = mailboxes.remove(client)
        {
            self.dispose(&session, None);
        }
    }

    /// Redistributes or drops the in-memory messages of an ended session. May be called under any
    /// lock.
    pub(crate) fn handle_undelivered(&self, undelivered: Undelivered) {
        metrics::dropped(DropReason::ConnectionEnded, undelivered.lost_count);
        self.redistribute(undelivered.shared_deliveries);
        self.routing.release_backups(undelivered.released_backups);
    }

    /// Destroys a mailbox. The caller holds the client's table lock, so a newer session is not
    /// affected.
    pub(crate) fn dispose(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        superseded_by: Option<SessionEpoch>,
    ) {
        mailbox.set_terminated();
        let next_sequence = mailbox.lock().next_sequence();
        let ended = mailbox.end(superseded_by);
        self.routing
            .remove_subscriptions(&ended.subscriptions, mailbox);
        self.handle_undelivered(ended.undelivered);

        if mailbox.is_durable() {
            self.durable.raise_floor(mailbox.shard(), next_sequence);
            // Rows of an earlier session may also await redistribution.
            if ended.rows.has_shared || self.leftovers.has_rows_of(mailbox.client()) {
                self.redistribute_rows(Arc::clone(mailbox), ended.rows);
            } else {
                self.purge(mailbox);
            }
        }
    }
}
