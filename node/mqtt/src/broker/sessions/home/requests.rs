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
        Acked, Attach, Attached, ConnectionRef, PacketLimit, ProxyProgress, SessionRequest,
        SessionResponse, SubscriptionRequest,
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
        request: SessionRequest,
    ) -> BoxFuture<'static, SessionResponse> {
        let result = match request {
            SessionRequest::Attach(attach) if self.needs_policy(&attach) => {
                Err(SessionResponse::NeedsPolicy)
            },
            SessionRequest::Attach(attach) => return self.serve_attach(from, &attach, None, None),
            SessionRequest::AttachWithPolicy(attach, rules, limit) => {
                return self.serve_attach(from, &attach, Some(Arc::new(rules.into())), limit);
            },
            SessionRequest::Received(connection, sequence) => {
                self.persist_pubrec(&connection, sequence)
            },
            SessionRequest::StorePacketId(connection, id) => {
                self.persist_inbound_id(from, &connection, id)
            },
            SessionRequest::ReleasePacketId(connection, id) => {
                self.release_inbound_id(&connection, id)
            },
            SessionRequest::Subscribe(connection, subscriptions) => {
                return self.serve_subscribe(&connection, subscriptions);
            },
            SessionRequest::Unsubscribe(connection, filters) => {
                return self.serve_unsubscribe(&connection, &filters);
            },
            SessionRequest::ReportProgress(progress) => {
                Err(SessionResponse::Lost(self.reconcile(from, &progress)))
            },
            SessionRequest::Digests(shards) => {
                let digests = shards.into_iter().map(|shard| {
                    let summary = self.common.summaries.of(shard);
                    summary
                        .indexes
                        .lock()
                        .session_digests
                        .get(&from)
                        .cloned()
                        .unwrap_or_default()
                });
                Err(SessionResponse::Digests(digests.collect()))
            },
        };

        Box::pin(async move {
            match result {
                Ok(pending) => SessionResponse::Settled(pending.outcome().await.into()),
                Err(response) => response,
            }
        })
    }

    fn serve_attach(
        self: &Arc<Self>,
        from: NodeId,
        request: &Attach,
        policy: Option<Arc<Compiled>>,
        packet_limit: Option<PacketLimit>,
    ) -> BoxFuture<'static, SessionResponse> {
        let attachment = match self.attach_remote(request, from, policy, packet_limit) {
            Ok(attachment) => attachment,
            Err(rejection) => {
                let response = match rejection {
                    AttachRejection::NotOwner => SessionResponse::NotOwner,
                    AttachRejection::Stale => SessionResponse::Stale,
                };
                return Box::pin(std::future::ready(response));
            },
        };

        let received_id = |(id, entry)| matches!(entry, Inbound::Received).then_some(id);
        let attached = Attached {
            inbound: attachment
                .inbound
                .into_iter()
                .filter_map(received_id)
                .collect(),
            subscriptions: attachment.subscription_count,
        };

        self.feed(&attachment.session);
        Box::pin(async move {
            if attachment.cleanup.outcome().await.is_done() {
                SessionResponse::Attached(Box::new(attached))
            } else {
                SessionResponse::NotOwner
            }
        })
    }

    /// Returns the session that this connection is attached to, or the error response.
    fn attached_session(
        &self,
        connection: &ConnectionRef,
    ) -> Result<Arc<Mailbox>, SessionResponse> {
        let session = self
            .durable
            .get(&connection.client)
            .ok_or(SessionResponse::NotAttached)?;
        if session.epoch() > connection.epoch {
            return Err(SessionResponse::Stale);
        }

        let is_attached = session
            .lock_as(connection.epoch)
            .is_some_and(|state| state.attached_proxy.is_some());
        if is_attached {
            Ok(session)
        } else {
            Err(SessionResponse::NotAttached)
        }
    }

    /// Persists a PUBREC, after which only PUBREL remains to be sent.
    fn persist_pubrec(
        self: &Arc<Self>,
        connection: &ConnectionRef,
        sequence: u64,
    ) -> Result<Pending, SessionResponse> {
        let session = self.attached_session(connection)?;
        let mut state = session
            .lock_as(connection.epoch)
            .ok_or(SessionResponse::NotAttached)?;
        let awaits_release = state
            .outbound_if_any()
            .is_some_and(|outbound| outbound.awaits_release(sequence));
        if !awaits_release {
            return Ok(Pending::Ready(Outcome::Done)); // Already persisted.
        }

        // Propose under the lock, so that the row cannot follow the deletions of a session that
        // ends now.
        let key = rows::queue_key(session.client(), sequence);
        let row = Write::put(Table::Queue, key, rows::encode_released());
        let commit = self.write(&session, vec![row]);
        drop(state);

        Ok(commit.map_outcome(move |outcome| {
            if outcome.is_done()
                && let Some(outbound) = session.lock().outbound_if_any()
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
        connection: &ConnectionRef,
        id: NonZeroU16,
    ) -> Result<Pending, SessionResponse> {
        if !self.is_session_ready(&connection.client) {
            return Err(SessionResponse::NotOwner);
        }
        let already_done = || Ok(Pending::Ready(Outcome::Done));
        let Some(session) = self.durable.get(&connection.client) else {
            // A new owner learns of a session without rows when its proxy attaches.
            let fleet = self.common.fleet();
            if fleet.and_then(|fleet| fleet.current_epoch(&connection.client))
                == Some(connection.epoch)
            {
                return Err(SessionResponse::NotAttached);
            }
            return already_done();
        };

        // A session that was just loaded does not know its epoch.
        let is_superseded = session.epoch() != connection.epoch
            && self.is_superseded(&connection.client, connection.epoch);
        let state = session.lock();
        if state.ended || connection.epoch < session.start_epoch() {
            return already_done();
        }
        let is_tracked = from == self.common.nodes.me()
            && matches!(state.inbound.get(&id), Some(Inbound::Committing(_)));
        if !is_tracked && (is_superseded || session.epoch() > connection.epoch) {
            return Err(SessionResponse::Stale);
        }

        let key = rows::inbound_key(session.client(), id);
        let row = Write::put(Table::Inbound, key, rows::encode_inbound());
        let commit = self.write(&session, vec![row]);
        drop(state);
        Ok(commit.map_outcome(move |outcome| {
            if outcome.is_done() {
                session.lock().inbound.insert(id, Inbound::Received);
            }
            outcome
        }))
    }

    /// Handles PUBREL. The identifier is free once its row is deleted.
    fn release_inbound_id(
        self: &Arc<Self>,
        connection: &ConnectionRef,
        id: NonZeroU16,
    ) -> Result<Pending, SessionResponse> {
        let session = self.attached_session(connection)?;
        let row = Write::delete(Table::Inbound, rows::inbound_key(session.client(), id));
        Ok(self.write(&session, vec![row]).map_outcome(move |outcome| {
            if outcome.is_done() {
                session.lock().inbound.remove(&id);
            }
            outcome
        }))
    }

    fn serve_subscribe(
        self: &Arc<Self>,
        connection: &ConnectionRef,
        requests: Vec<SubscriptionRequest>,
    ) -> BoxFuture<'static, SessionResponse> {
        let subscriptions: Vec<_> = requests
            .into_iter()
            .map(NewSubscription::try_from)
            .collect();
        let pending = self.attached_session(connection).and_then(|session| {
            // The gateway validated the filters, so only a faulty one sends an invalid filter.
            let valid: Vec<_> = subscriptions.iter().flatten().cloned().collect();
            self.add_subscriptions(&session, connection.epoch, &valid)
                .map(|(granted, pending)| {
                    let mut granted = granted.into_iter();
                    let is_granted =
                        |parsed: &Result<_, _>| parsed.is_ok() && granted.next().unwrap_or(false);
                    let granted: Vec<_> = subscriptions.iter().map(is_granted).collect();
                    (session, granted, pending)
                })
                .ok_or(SessionResponse::NotAttached)
        });

        let sessions = Arc::clone(self);
        let (session, granted, pending) = match pending {
            Ok(pending) => pending,
            Err(response) => return Box::pin(std::future::ready(response)),
        };
        sessions.feed(&session);
        Box::pin(
            async move { SessionResponse::Subscribed(granted, pending.outcome().await.into()) },
        )
    }

    fn serve_unsubscribe(
        self: &Arc<Self>,
        connection: &ConnectionRef,
        filters: &[String],
    ) -> BoxFuture<'static, SessionResponse> {
        let filters: Vec<_> = filters
            .iter()
            .map(|text| Filter::parse(text, &Limits::default()).ok())
            .collect();
        let removal = self.attached_session(connection).and_then(|session| {
            self.remove_subscriptions(&session, connection.epoch, &filters)
                .ok_or(SessionResponse::NotAttached)
        });

        match removal {
            Ok((existed, removal)) => Box::pin(async move {
                SessionResponse::Unsubscribed(existed, removal.outcome().await.into())
            }),
            Err(response) => Box::pin(std::future::ready(response)),
        }
    }

    /// Applies a proxy's acknowledgments.
    pub(crate) fn apply_acks(self: &Arc<Self>, session: &Arc<Mailbox>, acked: &Acked) {
        let Some(mut state) = session.lock_as(acked.connection.epoch) else {
            return;
        };
        let Some(proxy) = state
            .attached_proxy
            .as_mut()
            .filter(|proxy| proxy.generation == acked.generation)
        else {
            return;
        };
        proxy.acked_count += acked.sequences.len() as u64;

        let Some(outbound) = state.outbound_if_any() else {
            return;
        };
        let mut finished = Vec::new();
        for sequence in &acked.sequences {
            if outbound.finish_sequence(*sequence) {
                outbound.begin_delete(*sequence);
                finished.push(*sequence);
            }
        }
        drop(state);

        for sequence in finished {
            self.delete_soon(session, sequence);
        }
        self.feed(session);
    }

    /// Handles acknowledgments from a remote gateway.
    pub(crate) fn on_remote_acks(self: &Arc<Self>, acked: &Acked) {
        if let Some(session) = self.durable.get(&acked.connection.client) {
            self.apply_acks(&session, acked);
        }
    }

    /// Returns the indexes of the proxies that must reattach: those that are not attached, and
    /// those with pushes or acknowledgments missing since the last reconciliation.
    fn reconcile(&self, from: NodeId, progress: &[ProxyProgress]) -> Vec<u32> {
        let mut lost_indexes = Vec::new();
        for (index, progress) in (0..).zip(progress) {
            let session = self.durable.get(&progress.connection.client);
            let is_in_sync = session.is_some_and(|session| {
                session
                    .lock_as(progress.connection.epoch)
                    .is_some_and(|mut state| {
                        state
                            .attached_proxy
                            .as_mut()
                            .is_some_and(|proxy| proxy.is_in_sync(from, progress))
                    })
            });
            if !is_in_sync {
                lost_indexes.push(index);
            }
        }
        lost_indexes
    }
}

impl super::AttachedProxy {
    fn is_in_sync(&mut self, from: NodeId, progress: &ProxyProgress) -> bool {
        let is_same_proxy = self.generation == progress.generation
            && matches!(self.location, ProxyLocation::Remote(node) if node == from);
        let is_in_sync = is_same_proxy
            && progress.received >= self.pushed_at_reconcile
            && self.acked_count >= self.acked_at_reconcile;
        self.pushed_at_reconcile = self.pushed_count;
        self.acked_at_reconcile = progress.acked;
        is_in_sync
    }
}

impl TryFrom<SubscriptionRequest> for NewSubscription {
    type Error = umbel_core::topic::TopicError;

    fn try_from(request: SubscriptionRequest) -> Result<Self, Self::Error> {
        Ok(Self {
            filter: Filter::parse(&request.filter, &Limits::default())?,
            options: Options {
                qos: request.qos,
                no_local: request.no_local,
                retain_as_published: request.retain_as_published,
                id: request.id,
            },
            retained_if_existing: request.retained_if_existing,
            retained_if_new: request.retained_if_new,
        })
    }
}

impl From<&NewSubscription> for SubscriptionRequest {
    fn from(subscription: &NewSubscription) -> Self {
        let id: Option<NonZeroU32> = subscription.options.id;
        Self {
            filter: subscription.filter.as_str().to_owned(),
            qos: subscription.options.qos,
            no_local: subscription.options.no_local,
            retain_as_published: subscription.options.retain_as_published,
            id,
            retained_if_existing: subscription.retained_if_existing,
            retained_if_new: subscription.retained_if_new,
        }
    }
}
