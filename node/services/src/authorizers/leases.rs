//! Keeps the decisions of open connections, and refreshes those of AWS-style authorizers.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;
use umbel_core::{
    authorizers::Decision,
    ids::{ClientId, Name},
};

use super::{Attempt, Authorizers, Grant, PRINCIPAL_PREFIX, Purpose, REFRESH_PERIOD};

/// Refreshes have their own limit, so that connecting clients cannot make them fail.
const REFRESH_CONCURRENCY: usize = 16;
/// A connect takes less time, even if its end was not reported.
const CONNECT_TIME_MAX: Duration = Duration::from_mins(1);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaseKey {
    pub(super) client: ClientId,
    pub(super) principal: Arc<str>,
}

impl LeaseKey {
    fn new(client: &ClientId, principal: &str) -> Self {
        Self {
            client: client.clone(),
            principal: principal.into(),
        }
    }
}

#[derive(Clone)]
pub(super) struct Lease {
    authorizer: Name,
    revision: u64,
    decision: Arc<Decision>,
    /// The time of the last connect or refresh. A change shows that the client has reconnected.
    renewed_at: Instant,
    /// Connects that are authenticated, but that the broker does not list yet.
    pending_connects: u32,
    /// Kept only if the decision has to be refreshed.
    attempt: Option<Arc<Attempt>>,
}

impl Authorizers {
    pub(crate) fn insert_lease(&self, client: &ClientId, grant: Grant, attempt: Attempt) {
        let key = LeaseKey::new(client, &grant.principal);
        let mut leases = self.leases.lock();
        let lease = Lease {
            authorizer: grant.authorizer,
            revision: grant.revision,
            attempt: grant.decision.refresh_after.map(|_| Arc::new(attempt)),
            decision: grant.decision,
            renewed_at: Instant::now(),
            pending_connects: leases
                .get(&key)
                .map_or(0, |old| old.pending_connects)
                .saturating_add(1),
        };
        leases.insert(key, lease);
    }

    /// Records that the broker has accepted or rejected the client. Its lease now ends with its connection.
    pub(crate) fn on_connect_finished(&self, client: &ClientId, principal: &str) {
        if !principal.starts_with(PRINCIPAL_PREFIX) {
            return;
        }
        let mut leases = self.leases.lock();
        if let Some(lease) = leases.get_mut(&LeaseKey::new(client, principal)) {
            lease.pending_connects = lease.pending_connects.saturating_sub(1);
        }
    }

    /// Returns the grant of an open connection, unless a refresh or a change of the authorizer has ended it.
    pub(crate) fn current_grant(&self, client: &ClientId, principal: &str) -> Option<Grant> {
        let lease = self
            .leases
            .lock()
            .get(&LeaseKey::new(client, principal))?
            .clone();
        let entry = self.entry(&lease.authorizer)?;
        (entry.revision == lease.revision).then(|| Grant {
            // A refresh can return another `principalId`.
            principal: principal.to_owned(),
            ..entry.grant(lease.decision)
        })
    }

    /// Frees the leases of closed connections, and renews those that are due. Returns the leases
    /// whose connections must be reauthorized.
    pub(super) async fn refresh(&self, is_connected: impl Fn(&LeaseKey) -> bool) -> Vec<LeaseKey> {
        let mut renewals = Vec::new();
        for (key, lease) in self.settled_leases() {
            if !is_connected(&key) {
                self.replace_decision(&key, lease.renewed_at, None);
            } else if lease
                .decision
                .refresh_after
                .is_some_and(|interval| interval <= lease.renewed_at.elapsed())
            {
                renewals.push((key, lease));
            }
        }
        renewals.sort_by_key(|(_, lease)| lease.renewed_at);

        // The rest stays due for the next round, so that a slow authorizer does not delay the finished renewals.
        stream::iter(renewals)
            .take_until(tokio::time::sleep(REFRESH_PERIOD))
            .map(|(key, lease)| self.renew(key, lease))
            .buffer_unordered(REFRESH_CONCURRENCY)
            .collect()
            .await
    }

    /// Copies the leases that have no connect in progress.
    fn settled_leases(&self) -> Vec<(LeaseKey, Lease)> {
        let leases = self.leases.lock();
        let settled = leases.iter().filter(|(_, lease)| {
            lease.pending_connects == 0 || lease.renewed_at.elapsed() >= CONNECT_TIME_MAX
        });
        settled
            .map(|(key, lease)| (key.clone(), lease.clone()))
            .collect()
    }

    async fn renew(&self, key: LeaseKey, lease: Lease) -> LeaseKey {
        let decision = match self.entry(&lease.authorizer).zip(lease.attempt) {
            Some((entry, attempt)) => self.decide(&entry, &attempt, Purpose::Refresh).await.ok(),
            None => None,
        };
        self.replace_decision(&key, lease.renewed_at, decision);
        key
    }

    /// `None` ends the lease. Has no effect if the client has reconnected after `renewed_at`.
    fn replace_decision(
        &self,
        key: &LeaseKey,
        renewed_at: Instant,
        decision: Option<Arc<Decision>>,
    ) {
        let mut leases = self.leases.lock();
        let Some(lease) = leases
            .get_mut(key)
            .filter(|lease| lease.renewed_at == renewed_at)
        else {
            return;
        };
        if let Some(decision) = decision {
            lease.decision = decision;
            lease.renewed_at = Instant::now();
            lease.pending_connects = 0;
        } else {
            leases.remove(key);
        }
    }
}
