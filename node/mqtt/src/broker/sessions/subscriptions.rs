//! Changes the subscriptions of a session: in memory immediately, and in storage before the
//! acknowledgment.

use std::{mem, sync::Arc};

use umbel_core::{
    ids::SessionEpoch,
    topic::{Filter, may_match_retained},
};
use umbel_storage::{Table, Write};

use super::Sessions;
use crate::broker::{
    mailbox::{Mailbox, Options, State},
    rows,
    ticket::{Outcome, Pending},
};

/// Up to this many subscriptions, the vector has no spare capacity. There are many sessions, and
/// most have few subscriptions.
const EXACT_MAX: usize = 16;

/// An authorized subscription request.
#[derive(Clone, Debug)]
pub(crate) struct NewSubscription {
    pub(crate) filter: Filter,
    pub(crate) options: Options,
    /// Retained messages are due even if the subscription was there already (retain handling 0).
    pub(crate) retained_if_known: bool,
    /// Retained messages are due if the subscription is new (retain handling 0 and 1).
    pub(crate) retained_if_new: bool,
}

impl Sessions {
    /// Adds subscriptions to a clean or durable session. Returns which were within the limit.
    pub(crate) fn add_subscriptions(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        asked: &[NewSubscription],
    ) -> Option<(Vec<bool>, Pending)> {
        let mut granted = Vec::with_capacity(asked.len());
        let mut replaced = Vec::with_capacity(asked.len());
        let mut owed = Vec::new();
        let known;
        let kept = {
            let mut state = mailbox.lock_as(epoch)?;
            let mut writes = Vec::new();
            for one in asked {
                let has_room = state.subscriptions.len() < self.common.config.subscriptions_max
                    || state.is_subscribed(&one.filter);
                granted.push(has_room);
                if !has_room {
                    continue;
                }
                let before = state.subscribe(&one.filter, one.options);
                self.routing.record_status_subscription(&one.filter);
                // Under the mailbox's lock, so that a session that ends now also removes this
                // entry.
                self.routing
                    .add_subscription(&one.filter, mailbox, one.options);
                let wants_retained =
                    one.retained_if_known || before.is_none() && one.retained_if_new;
                if wants_retained && may_match_retained(one.filter.pattern()) {
                    let backfill = state.backfill.get_or_insert_default();
                    owed.push(backfill.register(one.filter.clone(), one.options));
                }
                if mailbox.is_durable() {
                    let key = rows::subscription_key(mailbox.client(), one.filter.as_str());
                    let row = rows::encode_subscription(one.options);
                    writes.push(Write::put(Table::Subscription, key, row));
                }
                replaced.push((one.filter.clone(), before));
            }
            known = self
                .routing
                .wait_for_propagation(mailbox, replaced.iter().map(|(filter, _)| filter));
            if known.known().is_some() {
                state.activate_backfill(&mem::take(&mut owed));
            }
            // Propose under the lock, so that the deletions of a session that ends now follow these
            // rows.
            if writes.is_empty() {
                Pending::Ready(Outcome::Done)
            } else {
                self.write(mailbox, writes)
            }
        };
        // Read retained messages only after every node knows the filter. Otherwise a message that
        // is stored after the read and routed by an unaware node would be missed.
        let known = if owed.is_empty() {
            known
        } else {
            let (sessions, mailbox) = (Arc::clone(self), Arc::clone(mailbox));
            known.then(move |outcome| {
                mailbox.lock().activate_backfill(&owed);
                sessions.resume_delivery(&mailbox);
                outcome
            })
        };
        let (sessions, mailbox) = (Arc::clone(self), Arc::clone(mailbox));
        let kept = kept.then(move |outcome| {
            if !outcome.is_done() {
                sessions.roll_back_subscriptions(&mailbox, replaced);
            }
            outcome
        });
        Some((granted, kept.and(known)))
    }

    /// The inverse of [`Self::add_subscriptions`]. Returns which subscriptions existed.
    pub(crate) fn remove_subscriptions(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        filters: &[Option<Filter>],
    ) -> Option<(Vec<bool>, Pending)> {
        let mut existed = Vec::with_capacity(filters.len());
        let mut removed = Vec::new();
        let forgotten = {
            let mut state = mailbox.lock_as(epoch)?;
            for filter in filters {
                let before = filter.as_ref().and_then(|filter| state.unsubscribe(filter));
                existed.push(before.is_some());
                if let (Some(filter), Some(options)) = (filter, before) {
                    self.routing.remove_subscription(filter, mailbox);
                    removed.push((filter.clone(), Some(options)));
                }
            }
            // Propose under the lock, so that these deletions precede any row of the client's next
            // session.
            if !mailbox.is_durable() || removed.is_empty() {
                Pending::Ready(Outcome::Done)
            } else {
                let writes = removed.iter().map(|(filter, _)| {
                    let key = rows::subscription_key(mailbox.client(), filter.as_str());
                    Write::delete(Table::Subscription, key)
                });
                self.write(mailbox, writes.collect())
            }
        };
        let (sessions, mailbox) = (Arc::clone(self), Arc::clone(mailbox));
        let forgotten = forgotten.then(move |outcome| {
            if !outcome.is_done() {
                sessions.roll_back_subscriptions(&mailbox, removed);
            }
            outcome
        });
        Some((existed, forgotten))
    }

    /// Restores the previous subscriptions after a failed commit.
    fn roll_back_subscriptions(
        &self,
        mailbox: &Arc<Mailbox>,
        before: Vec<(Filter, Option<Options>)>,
    ) {
        let mut state = mailbox.lock();
        if state.ended {
            return;
        }
        // Reverse order, so that a filter that appears twice gets its original state.
        for (filter, options) in before.into_iter().rev() {
            if let Some(options) = options {
                state.subscribe(&filter, options);
                self.routing.add_subscription(&filter, mailbox, options);
            } else {
                state.unsubscribe(&filter);
                self.routing.remove_subscription(&filter, mailbox);
            }
        }
    }
}

impl State {
    pub(crate) fn is_subscribed(&self, filter: &Filter) -> bool {
        self.subscriptions
            .binary_search_by(|(known, _)| known.cmp(filter))
            .is_ok()
    }

    /// Inserts a subscription and returns the options that it replaced.
    pub(crate) fn subscribe(&mut self, filter: &Filter, options: Options) -> Option<Options> {
        match self
            .subscriptions
            .binary_search_by(|(known, _)| known.cmp(filter))
        {
            Ok(index) => {
                let (_, known) = self.subscriptions.get_mut(index)?;
                Some(mem::replace(known, options))
            },
            Err(index) => {
                if self.subscriptions.len() < EXACT_MAX {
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
            .binary_search_by(|(known, _)| known.cmp(filter))
            .ok()?;
        let (_, options) = self.subscriptions.remove(index);
        Some(options)
    }
}
