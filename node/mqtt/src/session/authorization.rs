//! Changes of a connection's permissions while it is open.

use std::sync::Arc;

use umbel_core::{
    policy::Compiled,
    time::{Tick, Timestamp},
};

use super::Session;
use crate::broker::{Membership, OpenConnection};

/// The expiry of credentials that do not expire. An `Option` would enlarge each connection's task.
pub(super) const NEVER: Tick = Tick::from_millis(u64::MAX);

impl Session {
    /// See [`Broker::invalidate`](crate::broker::Broker::invalidate).
    pub(crate) fn set_dependencies(&mut self, dependencies: Vec<u64>) {
        self.cohort_membership = (!dependencies.is_empty())
            .then(|| Box::new(self.connections.cohorts.join(&self.mailbox, dependencies)));
    }

    /// Returns `None` after a takeover.
    pub(crate) fn open_connection(&self) -> Option<OpenConnection> {
        OpenConnection::of(&self.mailbox).filter(|connection| connection.epoch == self.epoch)
    }

    /// Replaces the policy. Subscriptions stay, but denied messages are not delivered.
    pub(crate) fn set_policy(&mut self, policy: Arc<Compiled>) {
        if let Some(mut state) = self.mailbox.lock_as(self.epoch) {
            state.policy = Some(Arc::clone(&policy));
        }
        if let Some((before, after)) = self.policy.end_user().zip(policy.end_user()) {
            self.narrow_again(before, after);
        }
        self.policy = policy;
        self.connections.send_policy(&self.mailbox, self.epoch);
    }

    /// Whether an end user's messages must wait until this node has read the end user's devices again.
    pub(super) fn awaits_recheck(&self) -> bool {
        let policy = self.policy.end_user();
        policy.is_some_and(|policy| {
            Some(policy.lease_period) != self.connections.common.lease_period()
        })
    }

    /// Shortens the lifetime of the credentials. Never extends it.
    pub(crate) fn expire_by(&mut self, expires_at: Timestamp) {
        let clock = &self.connections.common.clock;
        let expires_at = clock.tick() + expires_at.since(clock.wall());
        self.authorized_until = self.authorized_until.min(expires_at);
    }

    /// Requests reauthorization on the next poll.
    pub(crate) fn request_reauthorization(&self) {
        self.mailbox.request_reauthorization();
    }

    /// Returns and clears the reauthorization request. Only [`Self::set_dependencies`] clears an invalidation.
    pub(crate) fn take_reauthorization_request(&self) -> bool {
        self.mailbox.take_reauthorization_request()
            || self
                .cohort_membership
                .as_deref()
                .is_some_and(Membership::is_stale)
    }
}
