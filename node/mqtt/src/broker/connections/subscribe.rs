//! SUBSCRIBE, UNSUBSCRIBE and their lifecycle events.

use std::sync::Arc;

use umbel_core::{
    device::events,
    ids::SessionEpoch,
    topic::{Filter, aws::LifecycleEvent},
};

use super::{Connections, window::FilterResults};
use crate::broker::{
    mailbox::Mailbox,
    retry::RetryPolicy,
    sessions::NewSubscription,
    ticket::{Outcome, Pending, start},
};

impl Connections {
    /// Adds subscriptions. Completes when they are as durable as the session, and rolls back on
    /// failure. The results show which filters were within the limit. Returns `None` if the
    /// connection was superseded.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        subscriptions: &[NewSubscription],
        predecessors: Vec<Pending>,
    ) -> Option<(FilterResults, Pending)> {
        if subscriptions.is_empty() {
            return Some((FilterResults::default(), Pending::Ready(Outcome::Done)));
        }
        let (results, pending) = if mailbox.is_proxy() {
            drop(mailbox.lock_as(epoch)?);
            self.request_subscribe(mailbox, epoch, subscriptions, predecessors)
        } else {
            let (granted, pending) =
                self.sessions
                    .add_subscriptions(mailbox, epoch, subscriptions)?;
            (Arc::new(std::sync::OnceLock::from(granted)), pending)
        };

        let connections = Arc::clone(self);
        let mailbox = Arc::clone(mailbox);
        let filters: Vec<_> = subscriptions
            .iter()
            .map(|subscription| subscription.filter.clone())
            .collect();
        let fleet_update = self
            .common
            .fleet()
            .and_then(|fleet| fleet.subscribed(mailbox.client(), &filters));
        let granted = Arc::clone(&results);
        let wants_deltas = self.common.config.delta_on_subscribe;
        let subscription_ids: Vec<_> = subscriptions
            .iter()
            .filter(|_| wants_deltas)
            .map(|subscription| subscription.options.id)
            .collect();

        let pending = pending.map_outcome(move |outcome| {
            if outcome.is_done() {
                let granted = granted.get().map(Vec::as_slice);
                connections.publish_subscription_event(
                    &mailbox,
                    &filters,
                    granted,
                    LifecycleEvent::Subscribed,
                );
                connections.on_command_subscription(mailbox.client(), &filters);
                let entries = filters.into_iter().zip(subscription_ids).enumerate();
                let is_granted =
                    |index| granted.is_none_or(|flags| flags.get(index) == Some(&true));
                let added = entries
                    .filter_map(|(index, subscription)| is_granted(index).then_some(subscription));
                connections.send_pending_deltas(mailbox.client(), added);
            }
            outcome
        });

        let Some(fleet_update) = fleet_update else {
            return Some((results, pending));
        };
        let fleet_update = start(Box::pin(async move {
            if let Err(error) = fleet_update.await {
                tracing::debug!(%error, "cannot record the device's topic name");
            }
            Outcome::Done
        }));
        Some((results, pending.and(fleet_update)))
    }

    /// Removes subscriptions. Completes when the removal is durable. The results show which filters
    /// existed. Returns `None` if the connection was superseded.
    pub(crate) fn unsubscribe(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        filters: &[Filter],
        predecessors: Vec<Pending>,
    ) -> Option<(FilterResults, Pending)> {
        let (results, pending) = if mailbox.is_proxy() {
            drop(mailbox.lock_as(epoch)?);
            self.request_unsubscribe(mailbox, epoch, filters, predecessors)
        } else {
            let filters: Vec<_> = filters.iter().cloned().map(Some).collect();
            let (existed, pending) = self
                .sessions
                .remove_subscriptions(mailbox, epoch, &filters)?;
            (Arc::new(std::sync::OnceLock::from(existed)), pending)
        };

        let connections = Arc::clone(self);
        let mailbox = Arc::clone(mailbox);
        let filters = filters.to_vec();
        let existed = Arc::clone(&results);
        let pending = pending.map_outcome(move |outcome| {
            if outcome.is_done() {
                let existed = existed.get().map(Vec::as_slice);
                connections.publish_subscription_event(
                    &mailbox,
                    &filters,
                    existed,
                    LifecycleEvent::Unsubscribed,
                );
            }
            outcome
        });
        Some((results, pending))
    }

    /// Publishes a subscription lifecycle event, if it has subscribers.
    fn publish_subscription_event(
        self: &Arc<Self>,
        mailbox: &Mailbox,
        filters: &[Filter],
        results: Option<&[bool]>,
        event: LifecycleEvent,
    ) {
        if !self.common.config.subscription_events {
            return;
        }
        let has_succeeded =
            |index: usize| results.is_none_or(|flags| flags.get(index) == Some(&true));
        let filters: Vec<_> = filters
            .iter()
            .enumerate()
            .filter(|(index, _)| has_succeeded(*index))
            .map(|(_, filter)| filter.as_str())
            .collect();
        let has_subscribers = !filters.is_empty()
            && event
                .topic(mailbox.client())
                .is_some_and(|topic| self.routing.has_subscribers(&topic));

        let state = mailbox.lock();
        let Some(connection) = state.connection.as_ref().filter(|_| has_subscribers) else {
            return;
        };
        let kind = connection.kind;
        let principal = Arc::clone(&connection.principal);
        drop(state);

        let subject = events::Subject {
            client: mailbox.client(),
            kind,
            epoch: mailbox.epoch(),
            principal: &principal,
        };
        let message = if event == LifecycleEvent::Subscribed {
            events::subscribed(subject, &filters, self.common.now())
        } else {
            events::unsubscribed(subject, &filters, self.common.now())
        };
        if let Some(message) = message {
            drop(self.routing.route(message, RetryPolicy::Never));
        }
    }
}
