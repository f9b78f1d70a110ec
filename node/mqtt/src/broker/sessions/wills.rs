//! Wills that an earlier run of the node accepted. What a client may leave behind is judged when it connects, by a policy
//! that is read at start: what was stored under another one is judged again, and a will that is forbidden now does not go
//! out. A retained message stays: it was published when its author might, and whoever may publish to its topic replaces it.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::{DeviceRecord, Session},
    ids::{ClientId, SessionEpoch},
    message::Message,
    policy::Compiled,
    topic::is_bridge_state,
};

use super::Sessions;
use crate::broker::metrics;

/// By which policy the author of a stored session is judged now; `None` if nobody can tell. Mostly this is known at once, and
/// sometimes another node has to be asked.
pub type Rights =
    dyn Fn(&ClientId, &Session) -> BoxFuture<'static, Option<Arc<Compiled>>> + Send + Sync;

/// See the module.
#[derive(Default)]
pub(crate) struct Wills {
    rights: OnceLock<Box<Rights>>,
    /// The connections that left them: a later will with the same words may be allowed.
    forbidden: Mutex<BTreeMap<ClientId, Vec<SessionEpoch>>>,
}

impl Sessions {
    /// See [`Broker::judge_wills_by`](crate::broker::Broker::judge_wills_by).
    pub(crate) fn judge_wills_by(&self, rights: Box<Rights>) {
        if self.wills.rights.set(rights).is_err() {
            tracing::warn!("an authorizer for stored wills is already attached");
        }
    }

    /// Judges what a client left behind. What comes back is still to be done, because others are asked for the policy; a will
    /// that is due before they answer goes out as its client was allowed to leave it.
    pub(crate) fn judge_wills(
        self: &Arc<Self>,
        client: &ClientId,
        record: &DeviceRecord,
    ) -> Option<BoxFuture<'static, ()>> {
        let session = record.session.as_ref()?;
        let last = session.will.iter();
        let last = last.map(|will| (session.epoch, &will.message));
        let pending = record.pending_wills.iter();
        let pending = pending.map(|pending| (pending.epoch, &pending.will.message));
        let mut wills = last.chain(pending).peekable();
        let rights = self.wills.rights.get();
        let mut asked = rights.filter(|_| wills.peek().is_some())?(client, session);
        if let Some(policy) = (&mut asked).now_or_never() {
            self.forbid(client, policy.as_deref(), wills);
            return None;
        }
        let wills: Vec<_> = wills.map(|(epoch, will)| (epoch, will.clone())).collect();
        let (sessions, client) = (Arc::clone(self), client.clone());
        Some(Box::pin(async move {
            let policy = asked.await;
            let wills = wills.iter().map(|(epoch, will)| (*epoch, will));
            sessions.forbid(&client, policy.as_deref(), wills);
        }))
    }

    /// Notes which wills their author may not leave behind any more.
    fn forbid<'a>(
        &self,
        client: &ClientId,
        policy: Option<&Compiled>,
        wills: impl Iterator<Item = (SessionEpoch, &'a Message)>,
    ) {
        let Some(policy) = policy else {
            return;
        };
        let is_allowed = |will: &Message| {
            // as at CONNECT, no policy has to speak of a bridge's word on itself
            is_bridge_state(client.as_str(), &will.topic, &will.payload)
                || policy.may_publish(&will.topic, will.retain)
        };
        let forbidden = wills.filter(|(_, will)| !is_allowed(will));
        let forbidden: Vec<_> = forbidden.map(|(epoch, _)| epoch).collect();
        if !forbidden.is_empty() {
            self.wills
                .forbidden
                .lock()
                .insert(client.clone(), forbidden);
        }
    }

    /// Whether a will may not go out any more.
    pub(crate) fn is_forbidden_will(&self, epoch: SessionEpoch, will: &Message) -> bool {
        let Some(author) = &will.publisher else {
            return false;
        };
        let forbidden = self.wills.forbidden.lock();
        let is_it = forbidden
            .get(author)
            .is_some_and(|epochs| epochs.contains(&epoch));
        drop(forbidden);
        if is_it {
            metrics::refused("will");
            tracing::warn!(client = %author, topic = will.topic, "a stored will is not published: the policy denies it");
        }
        is_it
    }
}

#[cfg(test)]
impl Sessions {
    /// How many clients left wills that are forbidden now.
    pub(crate) fn forbidden_wills(&self) -> usize {
        self.wills.forbidden.lock().len()
    }
}
