//! Attaches and detaches proxies. The highest epoch wins, then the latest attempt.

use std::sync::Arc;

use tokio::task::coop::consume_budget;
use umbel_actors::Missed;
use umbel_core::{
    ids::{ClientId, NodeId, SessionEpoch},
    message::Qos,
    policy::Compiled,
};

use super::{AttachedProxy, Attachment, ProxyLocation};
use crate::broker::{
    delivery::cost,
    mailbox::{Mailbox, State},
    metrics::{self, DropReason},
    outbound::Row,
    peers::{
        self,
        home::{Attach, ConnectionRef, PacketLimit, SessionNotification},
    },
    sessions::Sessions,
    ticket::{Outcome, Pending},
};

/// Rows per read when a proxy reattaches.
const RESUME_PAGE: usize = 256;
/// A session with more rows in a table waits for its loading shard, because an attach blocks its
/// thread while it reads them.
const EARLY_ROWS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttachRejection {
    /// This node does not own the session, or has not loaded it yet.
    NotOwner,
    /// A newer connection or attempt has already attached.
    Stale,
}

impl Sessions {
    /// Attaches a local proxy. Nothing is pushed before [`Self::feed`] is called.
    pub(crate) fn attach_local(
        self: &Arc<Self>,
        request: &Attach,
        proxy: &Arc<Mailbox>,
    ) -> Result<Attachment, AttachRejection> {
        let state = proxy.lock();
        let policy = state.policy.clone();
        let packet_limit = state.packet_limit();
        drop(state);
        self.attach_proxy(
            request,
            ProxyLocation::Local(Arc::downgrade(proxy)),
            policy,
            packet_limit,
        )
    }

    /// Attaches a remote proxy. Nothing is pushed before [`Self::feed`] is called.
    pub(super) fn attach_remote(
        self: &Arc<Self>,
        request: &Attach,
        node: NodeId,
        policy: Option<Arc<Compiled>>,
        packet_limit: Option<PacketLimit>,
    ) -> Result<Attachment, AttachRejection> {
        self.attach_proxy(request, ProxyLocation::Remote(node), policy, packet_limit)
    }

    pub(super) fn needs_policy(&self, request: &Attach) -> bool {
        let session = self.durable.get(&request.connection.client);
        !request.is_fresh && session.is_some_and(|session| session.lock().has_shared_subscription())
    }

    pub(crate) fn set_policy(
        &self,
        connection: &ConnectionRef,
        policy: Arc<Compiled>,
        packet_limit: Option<PacketLimit>,
    ) {
        if let Some(session) = self.durable.get(&connection.client)
            && let Some(mut state) = session.lock_as(connection.epoch)
        {
            state.policy = Some(policy);
            if let Some(proxy) = &mut state.attached_proxy {
                proxy.packet_limit = packet_limit;
            }
        }
    }

    fn attach_proxy(
        self: &Arc<Self>,
        request: &Attach,
        location: ProxyLocation,
        policy: Option<Arc<Compiled>>,
        packet_limit: Option<PacketLimit>,
    ) -> Result<Attachment, AttachRejection> {
        let ConnectionRef { client, epoch } = &request.connection;
        if self
            .durable
            .is_expected(self.common.shard_of(client), client)
        {
            self.load_ahead(client, EARLY_ROWS_MAX);
        }
        if !self.is_session_ready(client) {
            return Err(AttachRejection::NotOwner);
        }
        if self.is_superseded(client, *epoch) {
            return Err(AttachRejection::Stale);
        }
        let session = self.session_for(request)?;

        // Detach the current proxy. Messages that arrive meanwhile wait in storage.
        let (deleting, base_sequence) = {
            let mut state = session.lock();
            check_attach(&session, &state, request)?;
            let previous_proxy = state.attached_proxy.take();
            self.supersede(
                &session,
                previous_proxy
                    .filter(|_| session.epoch() < *epoch)
                    .as_deref(),
            );
            session.detach_proxy(&mut state, None);
            if session.epoch() == *epoch {
                self.resend_lost_pushes(client, &state);
            }

            session.set_epoch(*epoch);
            if let Some(sent_before) = request.sent_before {
                state.outbound().set_sent_before(sent_before);
            }
            let outbound = state.outbound_if_any();
            outbound.map_or_else(Default::default, |outbound| {
                (outbound.deleting(), outbound.base())
            })
        };

        let rows = self.rows_up_to(&session, base_sequence, request.highest_pushed);
        let mut state = session.lock();
        check_attach(&session, &state, request)?;
        if state.attached_proxy.is_some() {
            return Err(AttachRejection::NotOwner); // Another attempt attached meanwhile, so the rows that were read are outdated.
        }

        let mut acknowledged = Vec::new();
        if request.highest_pushed > 0 {
            acknowledged = state.outbound().resume(
                &rows,
                &deleting,
                &request.unacknowledged,
                request.highest_pushed,
            );
        }
        state.policy = policy;
        session.attach_proxy(
            &mut state,
            Box::new(AttachedProxy::new(request, location, packet_limit)),
        );

        let packet_ids: Vec<_> = state.inbound.keys().copied().collect();
        let inbound = packet_ids
            .into_iter()
            .filter_map(|id| Some((id, state.inbound(id)?)))
            .collect();
        let subscription_count = state.subscriptions.len();
        drop(state);

        for sequence in acknowledged {
            self.delete_soon(&session, sequence);
        }
        self.routing.groups_changed(&session);
        let cleanup = if request.is_fresh {
            self.wait_for_cleanup(&session)
        } else {
            Pending::Ready(Outcome::Done)
        };

        Ok(Attachment {
            session,
            inbound,
            subscription_count,
            cleanup,
        })
    }

    /// Schedules a resend for a connection that attaches again. QoS 0 messages have no rows, so those
    /// since its link broke are lost.
    fn resend_lost_pushes(&self, client: &ClientId, state: &State) {
        let is_affected = state.subscriptions.iter().any(|(filter, options)| {
            options.qos == Qos::AtMostOnce && filter.as_str().starts_with("$aws/")
        });
        if is_affected && let Some(device) = client.as_device() {
            self.common.resends.add(device.clone(), Missed::AllDeltas);
            self.common.resends.add(device, Missed::Executions);
        }
    }

    /// Returns whether the fleet's record of the client has a higher epoch.
    pub(super) fn is_superseded(&self, client: &ClientId, epoch: SessionEpoch) -> bool {
        self.common
            .fleet()
            .and_then(|fleet| fleet.current_epoch(client))
            .is_some_and(|current| current > epoch)
    }

    /// Returns the client's durable session, and creates it if necessary. A fresh start destroys
    /// the old one.
    fn session_for(self: &Arc<Self>, request: &Attach) -> Result<Arc<Mailbox>, AttachRejection> {
        let ConnectionRef { client, epoch } = &request.connection;
        let shard = self.common.shard_of(client);
        let mut mailboxes = self.durable.lock(client);
        // Checked under the lock, so that an empty session never takes the place of unloaded rows.
        let term = self.durable.serving_term(shard, client);
        let term = term.ok_or(AttachRejection::NotOwner)?;

        if let Some(existing) = mailboxes.get(client).cloned() {
            // The messages of a group may move between the sessions of a shard.
            if self.durable.is_loading(shard) && existing.lock().is_group_member() {
                return Err(AttachRejection::NotOwner);
            }
            if existing.epoch() > *epoch {
                return Err(AttachRejection::Stale);
            }
            let has_ended = request.is_fresh && existing.epoch() < *epoch || existing.lock().ended;
            if !has_ended {
                return Ok(existing);
            }
            mailboxes.remove(client);
            self.dispose(&existing, Some(*epoch));
        }

        let start_epoch = if request.is_fresh {
            *epoch
        } else {
            SessionEpoch::default()
        };
        let session = self.new_session(client, term, start_epoch);
        mailboxes.insert(Arc::clone(&session));
        Ok(session)
    }

    /// Notifies the proxy of an older connection that it is superseded. The fleet also evicts it,
    /// and the first notice wins.
    fn supersede(&self, session: &Mailbox, previous_proxy: Option<&AttachedProxy>) {
        if let Some(ProxyLocation::Remote(node)) =
            previous_proxy.map(|previous_proxy| &previous_proxy.location)
        {
            let connection = ConnectionRef {
                client: session.client().clone(),
                epoch: session.epoch(),
            };
            // If this is lost, the proxy closes when it tries to reattach.
            drop(self.notify_peer(*node, SessionNotification::Ended(connection)));
        }
    }

    fn rows_up_to(&self, session: &Mailbox, base_sequence: u64, highest_sequence: u64) -> Vec<Row> {
        let mut rows: Vec<Row> = Vec::new();
        let mut after = base_sequence;
        while after < highest_sequence {
            let (page, is_last_page) = self.read_queue(session, after, RESUME_PAGE);
            after = page.last().map_or(highest_sequence, |last| last.sequence);
            let in_range = page
                .into_iter()
                .filter(|row| row.sequence <= highest_sequence);
            rows.extend(in_range.map(|row| Row {
                sequence: row.sequence,
                cost_bytes: cost(&row.message),
                qos: row.qos,
                released: row.released,
            }));
            if is_last_page {
                break;
            }
        }
        rows
    }

    /// Detaches the proxy of this epoch.
    pub(crate) fn detach_proxy(
        &self,
        session: &Arc<Mailbox>,
        epoch: SessionEpoch,
        highest_sent: Option<u64>,
    ) {
        let Some(mut state) = session.lock_as(epoch) else {
            return;
        };
        let lost_count = session.detach_proxy(&mut state, highest_sent);
        drop(state);
        metrics::dropped(DropReason::ConnectionEnded, lost_count);
        self.routing.groups_changed(session);
    }

    /// Handles a detach from a remote gateway.
    pub(crate) fn on_detach(&self, connection: &ConnectionRef, highest_sent: Option<u64>) {
        if let Some(session) = self.durable.get(&connection.client) {
            self.detach_proxy(&session, connection.epoch, highest_sent);
        }
    }

    /// Detaches the proxies of failed gateways.
    pub(super) async fn detach_lost(
        &self,
        is_lost: impl Fn(NodeId, umbel_storage::nodes::Boot) -> bool,
    ) {
        let mut detached_count = 0_usize;
        for session in self.durable.iter() {
            consume_budget().await;
            let mut state = session.lock();
            let is_gateway_lost =
                state
                    .attached_proxy
                    .as_ref()
                    .is_some_and(|proxy| match proxy.location {
                        ProxyLocation::Remote(node) => is_lost(node, proxy.boot),
                        ProxyLocation::Local(_) => false,
                    });
            if is_gateway_lost {
                session.detach_proxy(&mut state, None);
                drop(state);
                self.routing.groups_changed(&session);
                detached_count += 1;
            }
        }

        if detached_count > 0 {
            tracing::info!(
                sessions = detached_count,
                "detached sessions from failed gateways"
            );
        }
    }

    /// Sends a session notification to another node.
    pub(crate) fn notify_peer(
        &self,
        node: NodeId,
        notification: SessionNotification,
    ) -> Result<(), umbel_storage::PeerError> {
        self.common
            .peers
            .notify(node, peers::PeerNotification::Home(notification))
    }
}

/// Checks that an attach attempt is still current.
fn check_attach(session: &Mailbox, state: &State, request: &Attach) -> Result<(), AttachRejection> {
    if state.ended {
        return Err(AttachRejection::NotOwner);
    }
    let is_stale = session.epoch() > request.connection.epoch
        || session.epoch() == request.connection.epoch
            && state
                .attached_proxy
                .as_ref()
                .is_some_and(|proxy| proxy.generation > request.generation);
    if is_stale {
        return Err(AttachRejection::Stale);
    }
    Ok(())
}

impl AttachedProxy {
    fn new(request: &Attach, location: ProxyLocation, packet_limit: Option<PacketLimit>) -> Self {
        Self {
            location,
            boot: request.boot,
            generation: request.generation,
            window: usize::from(request.window),
            packet_limit,
            pushed_count: 0,
            pushed_at_reconcile: 0,
            acked_count: 0,
            acked_at_reconcile: 0,
        }
    }
}
