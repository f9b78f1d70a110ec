//! Reauthorizes wills that were stored before a restart.
//!
//! A will is authorized at connect time, with a policy that is read at start-up. A stored will that
//! the current policy denies is not published. Retained messages stay: they were authorized when
//! published, and any authorized publisher can replace them.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock, Weak},
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::{DeviceRecord, Session},
    ids::{ClientId, NodeId, SessionEpoch},
    message::Message,
    policy::Compiled,
    topic::is_bridge_state,
};

use super::Sessions;
use crate::broker::metrics;

/// Resolves the current policy of a stored session's client, or `None` if it is unknown. Usually
/// ready immediately, but may need another node.
pub type PolicyResolver =
    dyn Fn(&ClientId, &Session) -> BoxFuture<'static, Option<Arc<Compiled>>> + Send + Sync;

type WithdrawalCheck = dyn Fn(&Session) -> bool + Send + Sync;

#[derive(Default)]
pub(crate) struct Wills {
    policy_resolver: OnceLock<Box<PolicyResolver>>,
    withdrawal_check: OnceLock<Box<WithdrawalCheck>>,
    /// Epochs of the denied wills. An identical will of a later connection may be allowed.
    forbidden_epochs: Mutex<BTreeMap<ClientId, Vec<SessionEpoch>>>,
    /// The connections whose wills are being published.
    publishers: Mutex<BTreeMap<WillId, Weak<WillPublisher>>>,
}

type WillId = (ClientId, SessionEpoch);

/// The connection that left a will. It stays registered until it is dropped.
pub(crate) struct WillPublisher {
    sessions: Arc<Sessions>,
    id: WillId,
    principal: String,
    address: IpAddr,
    is_withdrawn: bool,
    pub(crate) gateway: NodeId,
}

impl Drop for WillPublisher {
    fn drop(&mut self) {
        self.sessions.wills.publishers.lock().remove(&self.id);
    }
}

impl Sessions {
    pub(crate) fn register_will_publisher(
        self: &Arc<Self>,
        client: &ClientId,
        session: &Session,
    ) -> Option<Box<dyn Send + Sync>> {
        let id = (client.clone(), session.epoch);
        let withdrawal_check = self.wills.withdrawal_check.get();
        let publisher = Arc::new(WillPublisher {
            address: session.ip.parse().ok()?,
            principal: session.principal.clone(),
            is_withdrawn: withdrawal_check.is_some_and(|check| check(session)),
            gateway: session.gateway,
            sessions: Arc::clone(self),
            id: id.clone(),
        });
        self.wills
            .publishers
            .lock()
            .insert(id, Arc::downgrade(&publisher));
        Some(Box::new(publisher))
    }

    pub(crate) fn will_publisher(&self, will: &Message) -> Option<(String, IpAddr)> {
        let publisher = self.find_will_publisher(will)?;
        Some((publisher.principal.clone(), publisher.address))
    }

    pub(crate) fn find_will_publisher(&self, will: &Message) -> Option<Arc<WillPublisher>> {
        let id = (will.publisher.clone()?, will.publisher_epoch()?);
        self.wills.publishers.lock().get(&id)?.upgrade()
    }

    /// See [`Broker::set_will_authorizer`](crate::broker::Broker::set_will_authorizer).
    pub(crate) fn set_will_authorizer(&self, policy_resolver: Box<PolicyResolver>) {
        if self.wills.policy_resolver.set(policy_resolver).is_err() {
            tracing::warn!("an authorizer for stored wills is already attached");
        }
    }

    pub(crate) fn set_withdrawal_check(&self, check: Box<WithdrawalCheck>) {
        self.wills.withdrawal_check.get_or_init(|| check);
    }

    /// Reauthorizes a client's stored wills. Returns a future if the policy lookup is pending. A
    /// will that is due before it completes is published under its original authorization.
    pub(crate) fn reauthorize_wills(
        self: &Arc<Self>,
        client: &ClientId,
        record: &DeviceRecord,
    ) -> Option<BoxFuture<'static, ()>> {
        let session = record.session.as_ref()?;
        let current = session.will.iter();
        let current = current.map(|will| (session.epoch, &will.message));
        let pending = record.pending_wills.iter();
        let pending = pending.map(|pending| (pending.epoch, &pending.will.message));
        let mut wills = current.chain(pending).peekable();

        let policy_resolver = self.wills.policy_resolver.get();
        let mut policy_lookup =
            policy_resolver.filter(|_| wills.peek().is_some())?(client, session);
        if let Some(policy) = (&mut policy_lookup).now_or_never() {
            self.record_forbidden_wills(client, policy.as_deref(), wills);
            return None;
        }

        let wills: Vec<_> = wills.map(|(epoch, will)| (epoch, will.clone())).collect();
        let sessions = Arc::clone(self);
        let client = client.clone();
        Some(Box::pin(async move {
            let policy = policy_lookup.await;
            let wills = wills.iter().map(|(epoch, will)| (*epoch, will));
            sessions.record_forbidden_wills(&client, policy.as_deref(), wills);
        }))
    }

    /// Records the wills that the policy denies.
    fn record_forbidden_wills<'a>(
        &self,
        client: &ClientId,
        policy: Option<&Compiled>,
        wills: impl Iterator<Item = (SessionEpoch, &'a Message)>,
    ) {
        let Some(policy) = policy else {
            return;
        };

        let is_allowed = |will: &Message| {
            // As at CONNECT, a bridge's state message needs no permission.
            is_bridge_state(client.as_str(), &will.topic, &will.payload)
                || policy.may_publish(&will.topic, will.retain)
        };
        let forbidden = wills.filter(|(_, will)| !is_allowed(will));
        let forbidden: Vec<_> = forbidden.map(|(epoch, _)| epoch).collect();
        if !forbidden.is_empty() {
            self.wills
                .forbidden_epochs
                .lock()
                .insert(client.clone(), forbidden);
        }
    }

    /// Returns whether a stored will is now denied.
    pub(crate) fn is_forbidden_will(&self, epoch: SessionEpoch, will: &Message) -> bool {
        let Some(author) = &will.publisher else {
            return false;
        };

        let id = (author.clone(), epoch);
        let publisher = self
            .wills
            .publishers
            .lock()
            .get(&id)
            .and_then(Weak::upgrade);
        let is_withdrawn = publisher.is_some_and(|publisher| publisher.is_withdrawn);

        let forbidden = self.wills.forbidden_epochs.lock();
        let is_forbidden = is_withdrawn
            || forbidden
                .get(author)
                .is_some_and(|epochs| epochs.contains(&epoch));
        drop(forbidden);

        if is_forbidden {
            metrics::count_denied("will");
            tracing::warn!(client = %author, topic = will.topic, "a stored will is not published: the policy denies it, or its token was deleted");
        }
        is_forbidden
    }
}

#[cfg(test)]
impl Sessions {
    /// Counts the clients with denied wills.
    pub(crate) fn forbidden_wills(&self) -> usize {
        self.wills.forbidden_epochs.lock().len()
    }
}
