//! Adds and removes subscriptions: immediately in the local router, and asynchronously on other
//! nodes.

use std::sync::Arc;

use umbel_core::topic::Filter;

use super::Routing;
use crate::broker::{
    mailbox::{Mailbox, Options},
    ticket::Pending,
};

impl Routing {
    /// Adds or updates a subscription. Completes when every connected node knows it, or after a
    /// short timeout. Messages published on those nodes then reach this one. May be called under
    /// the mailbox's lock.
    pub(crate) fn add_subscription(
        &self,
        filter: &Filter,
        mailbox: &Arc<Mailbox>,
        options: Options,
    ) -> Pending {
        let is_new = self.router.insert(filter, mailbox, options);
        let known = self.advertise(filter, mailbox, is_new);
        self.refresh_group(filter, mailbox);
        known
    }

    pub(crate) fn remove_subscription(&self, filter: &Filter, mailbox: &Arc<Mailbox>) {
        if self.router.remove(filter, mailbox.client()) {
            self.withdraw(filter, mailbox);
            self.refresh_group(filter, mailbox);
        }
    }

    /// Removes all subscriptions of an ended session.
    pub(crate) fn remove_subscriptions(
        &self,
        subscriptions: &[(Filter, Options)],
        mailbox: &Arc<Mailbox>,
    ) {
        for (filter, _) in subscriptions {
            self.remove_subscription(filter, mailbox);
        }
    }

    /// Advertises that a durable session connected or disconnected, because other nodes prefer
    /// connected members of shared subscriptions. Do not call under the mailbox's lock.
    pub(crate) fn groups_changed(&self, mailbox: &Arc<Mailbox>) {
        if self.common.is_standalone() {
            return;
        }
        let shared: Vec<_> = {
            let state = mailbox.lock();
            let filters = state.subscriptions.iter().map(|(filter, _)| filter);
            filters
                .filter(|filter| filter.group().is_some())
                .cloned()
                .collect()
        };
        for filter in &shared {
            self.refresh_group(filter, mailbox);
        }
    }
}
