//! Changes the subscriptions of a session: in memory immediately, and in storage before the
//! acknowledgment.

use std::{mem, sync::Arc};

use umbel_core::{
    ids::SessionEpoch,
    topic::{Filter, may_match_retained},
};

use super::Sessions;
use crate::broker::{
    mailbox::{Mailbox, Options, State},
    ticket::{Outcome, Pending},
};

/// Up to this many subscriptions, the vector has no spare capacity. There are many sessions, and
/// most have few subscriptions.
const EXACT_CAPACITY_MAX: usize = 16;

/// An authorized subscription request.
#[derive(Clone, Debug)]
pub(crate) struct NewSubscription {
    pub(crate) filter: Filter,
    pub(crate) options: Options,
    /// Retained messages are due even if the subscription was there already (retain handling 0).
    pub(crate) retained_if_existing: bool,
    /// Retained messages are due if the subscription is new (retain handling 0 and 1).
    pub(crate) retained_if_new: bool,
}

impl Sessions {
    /// Adds subscriptions to a clean or durable session. Returns which were within the limit.
    pub(crate) fn add_subscriptions(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        subscriptions: &[NewSubscription],
    ) -> Option<(Vec<bool>, Pending)> {
        let mut granted = Vec::with_capacity(subscriptions.len());
        let mut undo = Vec::with_capacity(subscriptions.len());
        let mut backfill_positions = Vec::new();

        let is_loading = mailbox.is_durable() && self.durable.is_loading(mailbox.shard());
        let mut state = mailbox.lock_as(epoch)?;
        let needs_route = |NewSubscription { filter, .. }: &NewSubscription| {
            !filter.is_own(mailbox.client()) && !state.is_subscribed(filter)
        };
        if is_loading && subscriptions.iter().any(needs_route) {
            // Other nodes learn the filters of a shard when it is loaded. The gateway retries.
            let granted = vec![false; subscriptions.len()];
            return Some((granted, Pending::Ready(Outcome::Unavailable)));
        }

        for subscription in subscriptions {
            let has_room = state.subscriptions.len() < self.common.config.subscriptions_max
                || state.is_subscribed(&subscription.filter);
            granted.push(has_room);
            if !has_room {
                continue;
            }

            let previous = state.subscribe(&subscription.filter, subscription.options);
            self.routing
                .record_status_subscription(&subscription.filter);
            if previous != Some(subscription.options) {
                // Under the mailbox's lock, so that a session that ends now also removes this entry.
                self.routing
                    .add_subscription(&subscription.filter, mailbox, subscription.options);
            }

            let wants_retained = subscription.retained_if_existing
                || previous.is_none() && subscription.retained_if_new;
            if wants_retained && may_match_retained(subscription.filter.pattern()) {
                let backfill = state.backfill.get_or_insert_default();
                backfill_positions
                    .push(backfill.register(subscription.filter.clone(), subscription.options));
            }
            undo.push((subscription.filter.clone(), previous));
        }

        let propagation = self
            .routing
            .wait_for_propagation(mailbox, undo.iter().map(|(filter, _)| filter));
        if propagation.outcome_if_ready().is_some() {
            state.activate_backfill(&mem::take(&mut backfill_positions));
        }
        let commit = self.commit_subscriptions(mailbox, state, undo);

        // Read retained messages only after every node knows the filter. Otherwise a message that
        // is stored after the read and routed by an unaware node would be missed.
        let propagation = if backfill_positions.is_empty() {
            propagation
        } else {
            let sessions = Arc::clone(self);
            let mailbox = Arc::clone(mailbox);
            propagation.map_outcome(move |outcome| {
                mailbox.lock().activate_backfill(&backfill_positions);
                sessions.resume_delivery(&mailbox);
                outcome
            })
        };

        Some((granted, commit.and(propagation)))
    }

    /// The inverse of [`Self::add_subscriptions`]. Returns which subscriptions existed.
    pub(crate) fn remove_subscriptions(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        filters: &[Option<Filter>],
    ) -> Option<(Vec<bool>, Pending)> {
        let mut existed = Vec::with_capacity(filters.len());
        let mut undo = Vec::with_capacity(filters.len());
        let mut state = mailbox.lock_as(epoch)?;
        for filter in filters {
            let previous = filter.as_ref().and_then(|filter| state.unsubscribe(filter));
            existed.push(previous.is_some());
            if let Some(filter) = filter {
                if previous.is_some() {
                    self.routing.remove_subscription(filter, mailbox);
                }
                undo.push((filter.clone(), previous));
            }
        }
        Some((existed, self.commit_subscriptions(mailbox, state, undo)))
    }
}

impl State {
    pub(crate) fn is_subscribed(&self, filter: &Filter) -> bool {
        self.options_of(filter).is_some()
    }

    pub(super) fn options_of(&self, filter: &Filter) -> Option<Options> {
        let index = self
            .subscriptions
            .binary_search_by(|(existing, _)| existing.cmp(filter));
        let (_, options) = self.subscriptions.get(index.ok()?)?;
        Some(*options)
    }

    /// Inserts a subscription and returns the options that it replaced.
    pub(crate) fn subscribe(&mut self, filter: &Filter, options: Options) -> Option<Options> {
        match self
            .subscriptions
            .binary_search_by(|(existing, _)| existing.cmp(filter))
        {
            Ok(index) => {
                let (_, existing) = self.subscriptions.get_mut(index)?;
                Some(mem::replace(existing, options))
            },
            Err(index) => {
                if self.subscriptions.len() < EXACT_CAPACITY_MAX {
                    self.subscriptions.reserve_exact(1);
                }
                self.subscriptions.insert(index, (filter.clone(), options));
                None
            },
        }
    }

    /// Removes a subscription and its pending retained messages.
    pub(crate) fn unsubscribe(&mut self, filter: &Filter) -> Option<Options> {
        if let Some(backfill) = &mut self.backfill {
            backfill.remove(filter);
        }
        let index = self
            .subscriptions
            .binary_search_by(|(existing, _)| existing.cmp(filter))
            .ok()?;
        let (_, options) = self.subscriptions.remove(index);
        Some(options)
    }
}
