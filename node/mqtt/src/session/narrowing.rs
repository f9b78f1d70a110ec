//! An end user's subscriptions. The broker stores each filter once for each of the end user's devices.

use std::collections::BTreeMap;

use umbel_core::{policy::EndUserPolicy, topic::Filter};

use super::Session;
use crate::broker::{Eviction, NewSubscription};

/// Each change of the end user's devices narrows all of them again.
pub(super) const FILTERS_MAX: usize = 500;

/// The subscriptions as this connection has requested them, by filter.
#[derive(Debug, Default)]
pub(super) struct RequestedFilters(BTreeMap<String, NewSubscription>);

impl RequestedFilters {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the subscriptions to store.
    pub(super) fn add(
        &mut self,
        policy: &EndUserPolicy,
        subscriptions: Vec<NewSubscription>,
    ) -> Vec<NewSubscription> {
        let narrowed = narrow(policy, &subscriptions);
        let subscriptions = subscriptions.into_iter();
        self.0
            .extend(subscriptions.map(|entry| (entry.filter.as_str().to_owned(), entry)));
        narrowed.into_values().collect()
    }

    /// Returns the stored filters that no other subscription needs.
    pub(super) fn remove(&mut self, policy: &EndUserPolicy, filters: &[Filter]) -> Vec<Filter> {
        for filter in filters {
            self.0.remove(filter.as_str());
        }
        let needed = narrow(policy, self.0.values());
        let narrowed = filters.iter().flat_map(|filter| policy.narrow(filter));
        narrowed
            .filter(|filter| !needed.contains_key(filter.as_str()))
            .collect()
    }
}

fn narrow<'a>(
    policy: &EndUserPolicy,
    subscriptions: impl IntoIterator<Item = &'a NewSubscription>,
) -> BTreeMap<String, NewSubscription> {
    let mut narrowed = BTreeMap::new();
    for subscription in subscriptions {
        for filter in policy.narrow(&subscription.filter) {
            let text = filter.as_str().to_owned();
            narrowed.insert(
                text,
                NewSubscription {
                    filter,
                    ..subscription.clone()
                },
            );
        }
    }
    narrowed
}

impl Session {
    /// Makes the stored subscriptions follow a change of the end user's devices.
    pub(super) fn narrow_again(&self, before: &EndUserPolicy, after: &EndUserPolicy) {
        if self.mailbox.is_proxy() && after.has_gained_since(before) {
            // The wildcards of earlier connections are unknown. The client gets a new session, and subscribes again.
            self.mailbox.evict(self.epoch, Eviction::Moved);
            return;
        }
        let Some(requested) = &self.requested_filters else {
            return;
        };

        let mut removed = narrow(before, requested.0.values());
        let mut added = narrow(after, requested.0.values());
        added.retain(|filter, _| removed.remove(filter).is_none());

        if !added.is_empty() {
            let added: Vec<_> = added.into_values().collect();
            drop(
                self.connections
                    .subscribe(&self.mailbox, self.epoch, &added, Vec::new()),
            );
        }
        if !removed.is_empty() {
            // If this fails, the policy still denies each delivery.
            let removed: Vec<_> = removed.into_values().map(|entry| entry.filter).collect();
            drop(
                self.connections
                    .unsubscribe(&self.mailbox, self.epoch, &removed, Vec::new()),
            );
        }
    }
}
