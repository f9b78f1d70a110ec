//! Attaches and detaches proxies. The highest epoch wins, then the latest attempt.

use std::sync::Arc;

use tokio::task::coop::consume_budget;
use umbel_actors::Missed;
use umbel_core::{
    cluster::Release,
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
        home::{Attach, ConnectionRef, SessionNotification},
    },
    sessions::Sessions,
    ticket::{Outcome, Pending},
};

/// Rows per read when a proxy reattaches.
const RESUME_PAGE: usize = 256;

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
        window: &Arc<Mailbox>,
    ) -> Result<Attachment, AttachRejection> {
        let policy = window.lock().policy.clone();
        self.attach_proxy(
            request,
            ProxyLocation::Local(Arc::downgrade(window)),
            policy,
        )
    }

    /// Attaches a remote proxy. Nothing is pushed before [`Self::feed`] is called.
    pub(super) fn attach_remote(
        self: &Arc<Self>,
        request: &Attach,
        node: NodeId,
        policy: Option<Arc<Compiled>>,
    ) -> Result<Attachment, AttachRejection> {
        self.attach_proxy(request, ProxyLocation::Remote(node), policy)
    }

    pub(super) fn needs_policy(&self, request: &Attach) -> bool {
        let home = self.homes.get(&request.speaker.client);
        !request.fresh
            && home.is_some_and(|home| home.lock().has_shared_subscription())
            && self.common.nodes.oldest_release() >= Release::V0_4
    }

    pub(crate) fn set_policy(&self, connection: &ConnectionRef, policy: Arc<Compiled>) {
        if let Some(home) = self.homes.get(&connection.client)
            && let Some(mut state) = home.lock_as(connection.epoch)
        {
            state.policy = Some(policy);
        }
    }

    fn attach_proxy(
        self: &Arc<Self>,
        request: &Attach,
        sink: ProxyLocation,
        policy: Option<Arc<Compiled>>,
    ) -> Result<Attachment, AttachRejection> {
        let ConnectionRef { client, epoch } = &request.speaker;
        if !self.is_shard_ready(self.common.shard_of(client)) {
            return Err(AttachRejection::NotOwner);
        }
        if self.is_superseded(client, *epoch) {
            return Err(AttachRejection::Stale);
        }
        let home = self.session_for(request)?;
        // Detach the current proxy. Messages that arrive meanwhile wait in storage.
        let (deleting, base) = {
            let mut state = home.lock();
            check(&home, &state, request)?;
            let before = state.gateway.take();
            self.supersede(&home, before.filter(|_| home.epoch() < *epoch).as_deref());
            home.detach_proxy(&mut state, None);
            if home.epoch() == *epoch {
                self.resend_lost_pushes(client, &state);
            }
            home.set_epoch(*epoch);
            if let Some(sent) = request.sent {
                state.outbound().set_sent(sent);
            }
            let outbound = state.outbound_if_any();
            outbound.map_or_else(Default::default, |outbound| {
                (outbound.deleting(), outbound.base())
            })
        };
        let rows = self.rows_up_to(&home, base, request.highest);
        let mut state = home.lock();
        check(&home, &state, request)?;
        if state.gateway.is_some() {
            return Err(AttachRejection::NotOwner); // Another attempt attached meanwhile, so the rows that were read are outdated.
        }
        let mut done = Vec::new();
        if request.highest > 0 {
            done =
                state
                    .outbound()
                    .resume(&rows, &deleting, &request.unacknowledged, request.highest);
        }
        state.policy = policy;
        home.attach_proxy(&mut state, Box::new(AttachedProxy::new(request, sink)));
        let ids: Vec<_> = state.inbound.keys().copied().collect();
        let inbound = ids
            .into_iter()
            .filter_map(|id| Some((id, state.inbound(id)?)))
            .collect();
        let subscriptions = state.subscriptions.len();
        drop(state);
        for sequence in done {
            self.delete_soon(&home, sequence);
        }
        self.routing.groups_changed(&home);
        let cleared = if request.fresh {
            self.wait_for_cleanup(&home)
        } else {
            Pending::Ready(Outcome::Done)
        };
        Ok(Attachment {
            home,
            inbound,
            subscriptions,
            cleared,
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
        let ConnectionRef { client, epoch } = &request.speaker;
        let mut place = self.homes.lock(client);
        if let Some(known) = place.get(client).cloned() {
            if known.epoch() > *epoch {
                return Err(AttachRejection::Stale);
            }
            let is_over = request.fresh && known.epoch() < *epoch || known.lock().ended;
            if !is_over {
                return Ok(known);
            }
            place.remove(client);
            self.dispose(&known, Some(*epoch));
        }
        let shard = self.common.shard_of(client);
        let (term, floor) = (self.loaded_term(shard), self.homes.floor(shard));
        let began = if request.fresh {
            *epoch
        } else {
            SessionEpoch::default()
        };
        let home = Arc::new(Mailbox::durable(
            client.clone(),
            self.common.summaries.of(shard),
            term,
            began,
            floor,
        ));
        place.insert(Arc::clone(&home));
        Ok(home)
    }

    /// Notifies the proxy of an older connection that it is superseded. The fleet also evicts it,
    /// and the first notice wins.
    fn supersede(&self, home: &Mailbox, before: Option<&AttachedProxy>) {
        if let Some(ProxyLocation::Remote(node)) = before.map(|before| &before.sink) {
            let speaker = ConnectionRef {
                client: home.client().clone(),
                epoch: home.epoch(),
            };
            // If this is lost, the proxy closes when it tries to reattach.
            drop(self.notify_peer(*node, SessionNotification::Ended(speaker)));
        }
    }

    fn rows_up_to(&self, home: &Mailbox, base: u64, highest: u64) -> Vec<Row> {
        let mut rows: Vec<Row> = Vec::new();
        let mut after = base;
        while after < highest {
            let (page, is_last) = self.read_queue(home, after, RESUME_PAGE);
            after = page.last().map_or(highest, |last| last.sequence);
            let known = page.into_iter().filter(|row| row.sequence <= highest);
            rows.extend(known.map(|row| Row {
                sequence: row.sequence,
                cost: cost(&row.message),
                qos: row.qos,
                released: row.released,
            }));
            if is_last {
                break;
            }
        }
        rows
    }

    /// Detaches the proxy of this epoch.
    pub(crate) fn detach_proxy(&self, home: &Arc<Mailbox>, epoch: SessionEpoch, sent: Option<u64>) {
        let Some(mut state) = home.lock_as(epoch) else {
            return;
        };
        let lost = home.detach_proxy(&mut state, sent);
        drop(state);
        metrics::dropped(DropReason::ConnectionEnded, lost);
        self.routing.groups_changed(home);
    }

    /// Handles a detach from a remote gateway.
    pub(crate) fn on_detach(&self, speaker: &ConnectionRef, sent: Option<u64>) {
        if let Some(home) = self.homes.get(&speaker.client) {
            self.detach_proxy(&home, speaker.epoch, sent);
        }
    }

    /// Detaches the proxies of failed gateways.
    pub(super) async fn detach_lost(
        &self,
        is_lost: impl Fn(NodeId, umbel_storage::nodes::Boot) -> bool,
    ) {
        let mut lost = 0_usize;
        for home in self.homes.iter() {
            consume_budget().await;
            let mut state = home.lock();
            let gone = state
                .gateway
                .as_ref()
                .is_some_and(|gateway| match gateway.sink {
                    ProxyLocation::Remote(node) => is_lost(node, gateway.boot),
                    ProxyLocation::Local(_) => false,
                });
            if gone {
                home.detach_proxy(&mut state, None);
                drop(state);
                self.routing.groups_changed(&home);
                lost += 1;
            }
        }
        if lost > 0 {
            tracing::info!(sessions = lost, "detached sessions from failed gateways");
        }
    }

    /// Sends a session notification to another node.
    pub(crate) fn notify_peer(
        &self,
        node: NodeId,
        tell: SessionNotification,
    ) -> Result<(), umbel_storage::PeerError> {
        self.common
            .peers
            .notify(node, peers::PeerNotification::Home(tell))
    }
}

/// Checks that an attach attempt is still current.
fn check(home: &Mailbox, state: &State, request: &Attach) -> Result<(), AttachRejection> {
    if state.ended {
        return Err(AttachRejection::NotOwner);
    }
    let is_over = home.epoch() > request.speaker.epoch
        || home.epoch() == request.speaker.epoch
            && state
                .gateway
                .as_ref()
                .is_some_and(|gateway| gateway.generation > request.generation);
    if is_over {
        return Err(AttachRejection::Stale);
    }
    Ok(())
}

impl AttachedProxy {
    fn new(request: &Attach, sink: ProxyLocation) -> Self {
        Self {
            sink,
            boot: request.boot,
            generation: request.generation,
            window: usize::from(request.window),
            pushed: 0,
            pushed_before: 0,
            acked: 0,
            acked_before: 0,
        }
    }
}
