//! The session owner's handlers for requests from local and remote gateways.

use std::{
    num::{NonZeroU16, NonZeroU32},
    sync::Arc,
};

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    ids::NodeId,
    policy::Compiled,
    topic::{Filter, Limits},
};
use umbel_storage::{Table, Write};

use super::{AttachRejection, ProxyLocation};
use crate::broker::{
    mailbox::{Inbound, Mailbox, Options},
    peers::home::{
        Acked, Attach, Attached, ConnectionRef, ProxyProgress, SessionRequest, SessionResponse,
        SubscriptionRequest,
    },
    rows,
    sessions::{NewSubscription, Sessions},
    ticket::{Outcome, Pending},
};

impl Sessions {
    /// Handles a gateway's request. Ordered operations are enqueued before this returns.
    pub(crate) fn handle_request(
        self: &Arc<Self>,
        from: NodeId,
        ask: SessionRequest,
    ) -> BoxFuture<'static, SessionResponse> {
        let answer = match ask {
            SessionRequest::Attach(request) if self.needs_policy(&request) => {
                Err(SessionResponse::NeedsPolicy)
            },
            SessionRequest::Attach(request) => return self.serve_attach(from, &request, None),
            SessionRequest::AttachWithPolicy(request, rules) => {
                return self.serve_attach(from, &request, Some(Arc::new(rules.into())));
            },
            SessionRequest::Received(speaker, sequence) => self.persist_pubrec(&speaker, sequence),
            SessionRequest::Remember(speaker, id) => self.persist_inbound_id(from, &speaker, id),
            SessionRequest::Free(speaker, id) => self.release_inbound_id(&speaker, id),
            SessionRequest::Subscribe(speaker, wanted) => {
                return self.serve_subscribe(&speaker, wanted);
            },
            SessionRequest::Unsubscribe(speaker, filters) => {
                return self.serve_unsubscribe(&speaker, &filters);
            },
            SessionRequest::Hold(held) => Err(SessionResponse::Lost(self.reconcile(from, &held))),
            SessionRequest::Digests(shards) => {
                let digests = shards.into_iter().map(|shard| {
                    let summary = self.common.summaries.of(shard);
                    summary
                        .indexes
                        .lock()
                        .homes
                        .get(&from)
                        .cloned()
                        .unwrap_or_default()
                });
                Err(SessionResponse::Digests(digests.collect()))
            },
        };
        Box::pin(async move {
            match answer {
                Ok(pending) => SessionResponse::Settled(pending.outcome().await.into()),
                Err(reply) => reply,
            }
        })
    }

    fn serve_attach(
        self: &Arc<Self>,
        from: NodeId,
        request: &Attach,
        policy: Option<Arc<Compiled>>,
    ) -> BoxFuture<'static, SessionResponse> {
        let attachment = match self.attach_remote(request, from, policy) {
            Ok(attachment) => attachment,
            Err(why) => {
                let reply = match why {
                    AttachRejection::NotOwner => SessionResponse::NotHere,
                    AttachRejection::Stale => SessionResponse::Stale,
                };
                return Box::pin(std::future::ready(reply));
            },
        };
        let settled = |(id, entry)| matches!(entry, Inbound::Received).then_some(id);
        let attached = Attached {
            inbound: attachment.inbound.into_iter().filter_map(settled).collect(),
            subscriptions: attachment.subscriptions,
        };
        self.feed(&attachment.home);
        Box::pin(async move {
            if attachment.cleared.outcome().await.is_done() {
                SessionResponse::Attached(Box::new(attached))
            } else {
                SessionResponse::NotHere
            }
        })
    }

    /// Returns the session that this connection is attached to, or the error response.
    fn attached_session(&self, speaker: &ConnectionRef) -> Result<Arc<Mailbox>, SessionResponse> {
        let home = self
            .homes
            .get(&speaker.client)
            .ok_or(SessionResponse::NotAttached)?;
        if home.epoch() > speaker.epoch {
            return Err(SessionResponse::Stale);
        }
        let is_attached = home
            .lock_as(speaker.epoch)
            .is_some_and(|state| state.gateway.is_some());
        if is_attached {
            Ok(home)
        } else {
            Err(SessionResponse::NotAttached)
        }
    }

    /// Persists a PUBREC, after which only PUBREL remains to be sent.
    fn persist_pubrec(
        self: &Arc<Self>,
        speaker: &ConnectionRef,
        sequence: u64,
    ) -> Result<Pending, SessionResponse> {
        let home = self.attached_session(speaker)?;
        let mut state = home
            .lock_as(speaker.epoch)
            .ok_or(SessionResponse::NotAttached)?;
        let is_due = state
            .outbound_if_any()
            .is_some_and(|outbound| outbound.awaits_release(sequence));
        if !is_due {
            return Ok(Pending::Ready(Outcome::Done)); // Already persisted.
        }
        // Propose under the lock, so that the row cannot follow the deletions of a session that
        // ends now.
        let key = rows::queue_key(home.client(), sequence);
        let row = Write::put(Table::Queue, key, rows::encode_released());
        let written = self.write(&home, vec![row]);
        drop(state);
        Ok(written.then(move |outcome| {
            if outcome.is_done()
                && let Some(outbound) = home.lock().outbound_if_any()
            {
                outbound.release(sequence);
            }
            outcome
        }))
    }

    /// Persists the identifier of a processed QoS 2 message. A row that outlives its message makes
    /// the next message with this identifier count as a duplicate. The write therefore happens under
    /// the lock, only for a live session, and only if no newer connection can have released it.
    fn persist_inbound_id(
        self: &Arc<Self>,
        from: NodeId,
        speaker: &ConnectionRef,
        id: NonZeroU16,
    ) -> Result<Pending, SessionResponse> {
        let shard = self.common.shard_of(&speaker.client);
        if !self.is_shard_ready(shard) {
            return Err(SessionResponse::NotHere);
        }
        let over = || Ok(Pending::Ready(Outcome::Done));
        let Some(home) = self.homes.get(&speaker.client) else {
            // A new owner learns of a session without rows when its proxy attaches.
            let fleet = self.common.fleet();
            if fleet.and_then(|fleet| fleet.current_epoch(&speaker.client)) == Some(speaker.epoch) {
                return Err(SessionResponse::NotAttached);
            }
            return over();
        };

        // A session that was just loaded does not know its epoch.
        let is_superseded =
            home.epoch() != speaker.epoch && self.is_superseded(&speaker.client, speaker.epoch);
        let state = home.lock();
        if state.ended || speaker.epoch < home.start_epoch() {
            return over();
        }
        let is_tracked = from == self.common.nodes.me()
            && matches!(state.inbound.get(&id), Some(Inbound::Committing(_)));
        if !is_tracked && (is_superseded || home.epoch() > speaker.epoch) {
            return Err(SessionResponse::Stale);
        }

        let key = rows::inbound_key(home.client(), id);
        let row = Write::put(Table::Inbound, key, rows::encode_inbound());
        let written = self.write(&home, vec![row]);
        drop(state);
        Ok(written.then(move |outcome| {
            if outcome.is_done() {
                home.lock().inbound.insert(id, Inbound::Received);
            }
            outcome
        }))
    }

    /// Handles PUBREL. The identifier is free once its row is deleted.
    fn release_inbound_id(
        self: &Arc<Self>,
        speaker: &ConnectionRef,
        id: NonZeroU16,
    ) -> Result<Pending, SessionResponse> {
        let home = self.attached_session(speaker)?;
        let row = Write::delete(Table::Inbound, rows::inbound_key(home.client(), id));
        Ok(self.write(&home, vec![row]).then(move |outcome| {
            if outcome.is_done() {
                home.lock().inbound.remove(&id);
            }
            outcome
        }))
    }

    fn serve_subscribe(
        self: &Arc<Self>,
        speaker: &ConnectionRef,
        wanted: Vec<SubscriptionRequest>,
    ) -> BoxFuture<'static, SessionResponse> {
        let asked: Vec<_> = wanted.into_iter().map(NewSubscription::try_from).collect();
        let kept = self.attached_session(speaker).and_then(|home| {
            // The gateway validated the filters, so only a faulty one sends an invalid filter.
            let valid: Vec<_> = asked.iter().flatten().cloned().collect();
            self.add_subscriptions(&home, speaker.epoch, &valid)
                .map(|(granted, kept)| {
                    let mut granted = granted.into_iter();
                    let of = |one: &Result<_, _>| one.is_ok() && granted.next().unwrap_or(false);
                    let granted: Vec<_> = asked.iter().map(of).collect();
                    (home, granted, kept)
                })
                .ok_or(SessionResponse::NotAttached)
        });
        let sessions = Arc::clone(self);
        let (home, granted, kept) = match kept {
            Ok(kept) => kept,
            Err(reply) => return Box::pin(std::future::ready(reply)),
        };
        sessions.feed(&home);
        Box::pin(async move { SessionResponse::Subscribed(granted, kept.outcome().await.into()) })
    }

    fn serve_unsubscribe(
        self: &Arc<Self>,
        speaker: &ConnectionRef,
        filters: &[String],
    ) -> BoxFuture<'static, SessionResponse> {
        let filters: Vec<_> = filters
            .iter()
            .map(|text| Filter::parse(text, &Limits::default()).ok())
            .collect();
        let forgotten = self.attached_session(speaker).and_then(|home| {
            self.remove_subscriptions(&home, speaker.epoch, &filters)
                .ok_or(SessionResponse::NotAttached)
        });
        match forgotten {
            Ok((existed, forgotten)) => Box::pin(async move {
                SessionResponse::Unsubscribed(existed, forgotten.outcome().await.into())
            }),
            Err(reply) => Box::pin(std::future::ready(reply)),
        }
    }

    /// Applies a proxy's acknowledgments.
    pub(crate) fn apply_acks(self: &Arc<Self>, home: &Arc<Mailbox>, acked: &Acked) {
        let Some(mut state) = home.lock_as(acked.speaker.epoch) else {
            return;
        };
        let Some(gateway) = state
            .gateway
            .as_mut()
            .filter(|gateway| gateway.generation == acked.generation)
        else {
            return;
        };
        gateway.acked += acked.sequences.len() as u64;
        let Some(outbound) = state.outbound_if_any() else {
            return;
        };
        let mut done = Vec::new();
        for sequence in &acked.sequences {
            if outbound.finish_sequence(*sequence) {
                outbound.begin_delete(*sequence);
                done.push(*sequence);
            }
        }
        drop(state);
        for sequence in done {
            self.delete_soon(home, sequence);
        }
        self.feed(home);
    }

    /// Handles acknowledgments from a remote gateway.
    pub(crate) fn on_remote_acks(self: &Arc<Self>, acked: &Acked) {
        if let Some(home) = self.homes.get(&acked.speaker.client) {
            self.apply_acks(&home, acked);
        }
    }

    /// Returns the indexes of the proxies that must reattach: those that are not attached, and
    /// those with pushes or acknowledgments missing since the last reconciliation.
    fn reconcile(&self, from: NodeId, held: &[ProxyProgress]) -> Vec<u32> {
        let mut lost = Vec::new();
        for (index, held) in (0..).zip(held) {
            let home = self.homes.get(&held.speaker.client);
            let is_whole = home.is_some_and(|home| {
                home.lock_as(held.speaker.epoch).is_some_and(|mut state| {
                    state
                        .gateway
                        .as_mut()
                        .is_some_and(|gateway| gateway.is_in_sync(from, held))
                })
            });
            if !is_whole {
                lost.push(index);
            }
        }
        lost
    }
}

impl super::AttachedProxy {
    fn is_in_sync(&mut self, from: NodeId, held: &ProxyProgress) -> bool {
        let is_it = self.generation == held.generation
            && matches!(self.sink, ProxyLocation::Remote(node) if node == from);
        let is_whole =
            is_it && held.received >= self.pushed_before && self.acked >= self.acked_before;
        self.pushed_before = self.pushed;
        self.acked_before = held.acked;
        is_whole
    }
}

impl TryFrom<SubscriptionRequest> for NewSubscription {
    type Error = umbel_core::topic::TopicError;

    fn try_from(wanted: SubscriptionRequest) -> Result<Self, Self::Error> {
        Ok(Self {
            filter: Filter::parse(&wanted.filter, &Limits::default())?,
            options: Options {
                qos: wanted.qos,
                no_local: wanted.no_local,
                retain_as_published: wanted.retain_as_published,
                id: wanted.id,
            },
            retained_if_known: wanted.retained_if_known,
            retained_if_new: wanted.retained_if_new,
        })
    }
}

impl From<&NewSubscription> for SubscriptionRequest {
    fn from(asked: &NewSubscription) -> Self {
        let id: Option<NonZeroU32> = asked.options.id;
        Self {
            filter: asked.filter.as_str().to_owned(),
            qos: asked.options.qos,
            no_local: asked.options.no_local,
            retain_as_published: asked.options.retain_as_published,
            id,
            retained_if_known: asked.retained_if_known,
            retained_if_new: asked.retained_if_new,
        }
    }
}
