//! Sends a client's policy to the owner of its durable session, which selects the members of shared subscriptions.

use std::sync::Arc;

use umbel_core::{cluster::Release, ids::SessionEpoch, policy::ReceiveRules};

use crate::broker::{
    connections::Connections,
    mailbox::{Mailbox, State},
    peers::home::{ConnectionRef, SessionNotification},
};

impl Connections {
    /// Sends the policy now, with each attach, and after each change.
    pub(crate) fn mark_group_member(self: &Arc<Self>, proxy: &Arc<Mailbox>, epoch: SessionEpoch) {
        if let Some(mut state) = proxy.lock_as(epoch)
            && let Some(link) = &mut state.link
        {
            link.is_group_member = true;
        }
        self.send_policy(proxy, epoch);
    }

    /// Does nothing for a clean session.
    pub(crate) fn send_policy(self: &Arc<Self>, proxy: &Arc<Mailbox>, epoch: SessionEpoch) {
        let Some(state) = proxy.lock_as(epoch) else {
            return;
        };
        let (Some(link), Some(policy)) = (&state.link, state.policy.clone()) else {
            return;
        };
        let owner = link.owner_node;
        let connection = ConnectionRef {
            client: proxy.client().clone(),
            epoch,
        };

        if owner == self.common.nodes.me() {
            drop(state);
            self.sessions.set_policy(&connection, policy);
        } else if let Some(rules) = self.rules_for_owner(&state) {
            // The lock keeps concurrent updates in order.
            let result = self
                .sessions
                .notify_peer(owner, SessionNotification::Policy(connection, rules));
            drop(state);
            if result.is_err() {
                self.reattach(proxy, epoch);
            }
        }
    }

    /// Returns a denied message to the owner, which reassigns it or counts it as dropped. Call before
    /// its acknowledgment. Returns false if the owner was not notified.
    pub(crate) fn return_denied(
        &self,
        proxy: &Mailbox,
        epoch: SessionEpoch,
        sequence: u64,
    ) -> bool {
        let Some(state) = proxy.lock_as(epoch) else {
            return false;
        };
        let Some(link) = &state.link else {
            return false;
        };
        let owner = link.owner_node;
        let is_group_member = link.is_group_member;
        drop(state);

        let connection = ConnectionRef {
            client: proxy.client().clone(),
            epoch,
        };
        if owner == self.common.nodes.me() {
            self.sessions.on_denied(&connection, sequence);
            return true;
        }
        let notification = SessionNotification::Denied(connection, sequence);
        is_group_member
            && self.common.nodes.oldest_release() >= Release::V0_4
            && self.sessions.notify_peer(owner, notification).is_ok()
    }

    pub(super) fn rules_for_owner(&self, state: &State) -> Option<ReceiveRules> {
        let is_needed = state.link.as_ref()?.is_group_member
            && self.common.nodes.oldest_release() >= Release::V0_4;
        Some(state.policy.as_ref().filter(|_| is_needed)?.receive_rules())
    }
}
