//! Commits the subscription changes of a durable session, and undoes those that fail.
//!
//! A session stores its subscriptions as one list. If they outgrow it, or while the previous release
//! may read them, each gets its own row for the rest of the session.

use std::{collections::VecDeque, mem, sync::Arc};

use umbel_core::{ids::ClientId, topic::Filter};
use umbel_storage::{Table, Write, simulation::Bug};

use super::Sessions;
use crate::broker::{
    mailbox::{Mailbox, Options, State, StateGuard},
    rows,
    ticket::{Outcome, Pending, Ticket, start},
};

/// Total length of the filters in a list. Each change writes the whole list.
const LIST_BYTES_MAX: usize = 4_096;

/// A filter that a request named, with its options before the request.
pub(super) type Undo = (Filter, Option<Options>);

/// The state of a session's rows once its writes in flight have committed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SubscriptionRows {
    pub(super) has_row_per_filter: bool,
    /// A write has failed, so the rows may differ from memory and no request may skip its commit.
    pub(super) is_in_doubt: bool,
}

/// The changes that are in memory and not yet committed.
#[derive(Debug)]
pub(crate) struct UncommittedSubscriptions {
    /// Oldest first.
    undo_log: VecDeque<Undo>,
    /// Completes after all earlier commits, and fails if one of them fails.
    last_commit: Pending,
}

impl Sessions {
    /// Commits what a request has changed in `state`. Proposes under the lock, so that the deletions
    /// of a session that ends now follow these rows.
    pub(super) fn commit_subscriptions(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        mut state: StateGuard<'_>,
        undo: Vec<Undo>,
    ) -> Pending {
        if !mailbox.is_durable() || undo.is_empty() {
            return Pending::Ready(Outcome::Done);
        }
        let rows_before = state.subscription_rows;
        let writes = plan_writes(
            mailbox.client(),
            &mut state,
            &undo,
            self.common.nodes.is_upgraded(),
        );
        if writes.is_empty() {
            return match &state.uncommitted_subscriptions {
                Some(uncommitted) => uncommitted.last_commit.clone(),
                // A former owner does not know the current subscriptions.
                None if !self.may_write(mailbox) => Pending::Ready(Outcome::Unavailable),
                None => Pending::Ready(Outcome::Done),
            };
        }

        let commit = self.write(mailbox, writes);
        let change_count = undo.len();
        let (completer, ticket) = Ticket::pair();
        let uncommitted = state.uncommitted_subscriptions.get_or_insert_with(|| {
            Box::new(UncommittedSubscriptions {
                undo_log: VecDeque::new(),
                last_commit: Pending::Ready(Outcome::Done),
            })
        });
        uncommitted.undo_log.extend(undo);
        let earlier_commit = mem::replace(&mut uncommitted.last_commit, Pending::Waiting(ticket));
        drop(state);

        let sessions = Arc::clone(self);
        let mailbox = Arc::clone(mailbox);
        start(Box::pin(async move {
            // The failure of an earlier commit has undone this change too.
            let mut outcome = earlier_commit.outcome().await;
            if outcome.is_done() {
                outcome = commit.outcome().await;
                if outcome.is_done() || Bug::UnstoredSubscriptions.is_planted() {
                    mailbox.lock().confirm_subscriptions(change_count);
                } else {
                    sessions.roll_back_subscriptions(&mailbox, rows_before);
                }
            }
            completer.complete(outcome);
            outcome
        }))
    }

    /// Undoes all uncommitted changes.
    fn roll_back_subscriptions(&self, mailbox: &Arc<Mailbox>, rows_before: SubscriptionRows) {
        let mut state = mailbox.lock();
        let uncommitted = state.uncommitted_subscriptions.take();
        let Some(uncommitted) = uncommitted.filter(|_| !state.ended) else {
            return;
        };

        state.subscription_rows = SubscriptionRows {
            is_in_doubt: true,
            ..rows_before
        };
        for (filter, options) in uncommitted.undo_log.into_iter().rev() {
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
    /// Forgets how to undo the oldest changes.
    fn confirm_subscriptions(&mut self, change_count: usize) {
        self.uncommitted_subscriptions.take_if(|uncommitted| {
            uncommitted.undo_log.drain(..change_count);
            uncommitted.undo_log.is_empty()
        });
    }
}

/// Returns the writes that make the rows equal to memory, and records their result in `state`.
fn plan_writes(
    client: &ClientId,
    state: &mut State,
    undo: &[Undo],
    is_upgraded: bool,
) -> Vec<Write> {
    let stored = state.subscription_rows;
    let mut changes = undo
        .iter()
        .map(|(filter, previous)| (filter, *previous, state.options_of(filter)))
        .filter(|(_, previous, current)| stored.is_in_doubt || is_change(*previous, *current))
        .map(|(filter, _, current)| (filter, current))
        .peekable();
    if changes.peek().is_none() {
        return Vec::new();
    }
    if stored.has_row_per_filter {
        let writes = changes.map(|(filter, options)| rows::subscription(client, filter, options));
        return writes.collect();
    }

    let subscriptions = &state.subscriptions;
    let filter_bytes = subscriptions
        .iter()
        .map(|(filter, _)| filter.as_str().len());
    let is_list = is_upgraded && filter_bytes.sum::<usize>() <= LIST_BYTES_MAX;
    let mut writes = Vec::new();
    if stored.is_in_doubt {
        let prefix = rows::client_prefix(client);
        writes.push(Write::delete_prefix(Table::Subscription, prefix));
    }
    if is_list {
        writes.push(rows::subscription_list(client, subscriptions));
    } else {
        writes.push(rows::subscription_list(client, &[]));
        let rows = subscriptions
            .iter()
            .map(|(filter, options)| rows::subscription(client, filter, Some(*options)));
        writes.extend(rows);
    }

    state.subscription_rows = SubscriptionRows {
        has_row_per_filter: !is_list,
        is_in_doubt: false,
    };
    writes
}

fn is_change(previous: Option<Options>, current: Option<Options>) -> bool {
    if Bug::StaleSubscriptionOptions.is_planted() {
        return previous.is_some() != current.is_some();
    }
    previous != current
}
