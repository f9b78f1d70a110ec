//! Attaches a proxy to its durable session, and reattaches it after an owner change.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use tokio::{task::coop::consume_budget, time::Instant};
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::{SessionEpoch, ShardId, Term},
    supervision::critical,
};
use umbel_storage::nodes::Owner;

use super::{ATTACHING_MAX, LinkState, policy::force_reconnect};
use crate::broker::{
    connections::Connections,
    mailbox::{Inbound, Mailbox},
    peers::{
        self,
        home::{Acked, Attach, ConnectionRef, SessionRequest, SessionResponse},
    },
    sessions::AttachRejection,
};

pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);

/// Time that a CONNECT waits for the session owner. Covers an election and a shard recovery.
const FIRST_ATTACH_TIMEOUT: Duration = Duration::from_secs(4);

/// Initial delay between attempts.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(20),
    max: Duration::from_secs(1),
    jitter: Jitter::None,
};

enum AttachOutcome {
    Attached(Vec<(std::num::NonZeroU16, Inbound)>),
    /// The owner is not available yet.
    Retry,
    /// A newer connection has taken over.
    Stale,
    /// The connection is gone.
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttachError {
    /// No node serves the client's shard.
    Unavailable,
    /// A newer connection has taken over.
    Stale,
}

impl Connections {
    /// Attaches the proxy of a new connection.
    pub(crate) async fn attach_first(
        self: &Arc<Self>,
        proxy: &Arc<Mailbox>,
        epoch: SessionEpoch,
    ) -> Result<(), AttachError> {
        let deadline =
            Instant::now() + self.common.config.timeout_scale.apply(FIRST_ATTACH_TIMEOUT);
        let mut retries = 0;

        loop {
            let retry_delay = BACKOFF.delay(retries, 0);
            match self.attach_once(proxy, epoch).await {
                AttachOutcome::Attached(inbound) => {
                    let mut state = proxy.lock();
                    for (id, entry) in inbound {
                        state.inbound.entry(id).or_insert(entry);
                    }
                    drop(state);
                    // The scan after a shard move skips proxies that are attaching.
                    if !self.is_owner_unchanged(proxy, epoch) {
                        self.reattach(proxy, epoch);
                    }
                    return Ok(());
                },
                AttachOutcome::Stale | AttachOutcome::Gone => return Err(AttachError::Stale),

                AttachOutcome::Retry if Instant::now() + retry_delay > deadline => {
                    return Err(AttachError::Unavailable);
                },
                AttachOutcome::Retry => {},
            }

            tokio::time::sleep(retry_delay).await;
            retries += 1;
        }
    }

    /// Reattaches in the background, until it succeeds or the connection closes.
    pub(crate) fn reattach(self: &Arc<Self>, proxy: &Arc<Mailbox>, epoch: SessionEpoch) {
        if begin_reattach(proxy, epoch) {
            let connections = Arc::clone(self);
            let proxy = Arc::clone(proxy);
            tokio::spawn(async move { connections.retry_attach(&proxy, epoch).await });
        }
    }

    async fn retry_attach(self: &Arc<Self>, proxy: &Arc<Mailbox>, epoch: SessionEpoch) {
        for retries in 0.. {
            let outcome = match self.proxies.attach_permits.acquire().await {
                Ok(_permit) => self.attach_once(proxy, epoch).await,
                Err(_closed) => return,
            };
            match outcome {
                AttachOutcome::Attached(_) if self.is_owner_unchanged(proxy, epoch) => return,
                AttachOutcome::Gone => return,
                AttachOutcome::Stale => {
                    let client = proxy.client().clone();
                    return self.on_proxy_superseded(&ConnectionRef { client, epoch });
                },
                AttachOutcome::Attached(_) | AttachOutcome::Retry => {},
            }
            tokio::time::sleep(BACKOFF.delay(retries, 0)).await;
        }
    }

    /// Returns the last known owner of a shard's durable sessions.
    pub(super) fn session_owner(&self, shard: ShardId) -> Option<Owner> {
        if self.sessions.durable.is_following() {
            return self.common.nodes.owner(shard);
        }
        Some(Owner {
            node: self.common.nodes.me(),
            term: Term::default(),
        })
    }

    async fn attach_once(
        self: &Arc<Self>,
        proxy: &Arc<Mailbox>,
        epoch: SessionEpoch,
    ) -> AttachOutcome {
        let Some(owner) = self.session_owner(proxy.shard()) else {
            return AttachOutcome::Retry;
        };
        let Some(request) = self.attach_request(proxy, epoch, owner) else {
            return AttachOutcome::Gone;
        };

        if owner.node == self.common.nodes.me() {
            return match self.sessions.attach_local(&request, proxy) {
                Ok(attachment) => {
                    if !attachment.cleanup.outcome().await.is_done() {
                        return AttachOutcome::Retry;
                    }
                    let session = Arc::clone(&attachment.session);
                    if self.open_link(proxy, epoch, request.generation, Some(attachment.session)) {
                        self.sessions.feed(&session);
                    }
                    AttachOutcome::Attached(attachment.inbound)
                },
                Err(AttachRejection::NotOwner) => AttachOutcome::Retry,
                Err(AttachRejection::Stale) => AttachOutcome::Stale,
            };
        }

        let generation = request.generation;
        let receive_rules = Self::rules_for_owner(&proxy.lock());
        let peer_request = peers::PeerRequest::Home(match receive_rules {
            Some(receive_rules) => {
                let packet_limit = proxy.lock().packet_limit();
                SessionRequest::AttachWithPolicy(Box::new(request), receive_rules, packet_limit)
            },
            None => SessionRequest::Attach(Box::new(request)),
        });

        match self
            .common
            .peers
            .request(owner.node, peer_request, ATTACH_TIMEOUT)
            .await
        {
            Ok(peers::PeerResponse::Home(SessionResponse::Attached(attached))) => {
                self.open_link(proxy, epoch, generation, None);
                let received = attached.inbound.into_iter();
                AttachOutcome::Attached(received.map(|id| (id, Inbound::Received)).collect())
            },
            Ok(peers::PeerResponse::Home(SessionResponse::Stale)) => AttachOutcome::Stale,

            Ok(peers::PeerResponse::Home(SessionResponse::NeedsPolicy)) => {
                self.mark_group_member(proxy, epoch);
                AttachOutcome::Retry
            },
            Ok(_) => AttachOutcome::Retry,
            Err(error) => {
                tracing::debug!(%error, "the session owner is unreachable");
                AttachOutcome::Retry
            },
        }
    }

    /// Starts an attach attempt. Pushes for older attempts are ignored from now on.
    fn attach_request(&self, proxy: &Mailbox, epoch: SessionEpoch, owner: Owner) -> Option<Attach> {
        let mut state = proxy.lock_as(epoch)?;
        if state.link.as_ref()?.has_returned_messages {
            force_reconnect(&mut state);
            return None;
        }

        let unacknowledged = state
            .outbound_if_any()
            .map_or(Vec::new(), |outbound| outbound.unacknowledged());
        let highest_pushed = state.next_sequence() - 1; // A proxy's next sequence number is one above the highest that it received.

        let link = state.link.as_mut()?;
        link.state = LinkState::Attaching;
        link.owner_node = owner.node;
        link.term = owner.term;
        link.local_session = None;
        link.generation = self.proxies.next_generation();
        link.received_count = 0;
        link.acked_count = 0;
        link.late_acks.clear(); // Late acknowledgments are implied by their absence from `unacknowledged`.

        Some(Attach {
            connection: ConnectionRef {
                client: proxy.client().clone(),
                epoch,
            },
            generation: link.generation,
            boot: self.common.nodes.boot(),
            is_fresh: link.is_fresh,
            window: link.window,
            unacknowledged,
            highest_pushed,
            sent_before: link.sent_before,
        })
    }

    /// Marks the link as open. Returns false if this attempt is obsolete.
    fn open_link(
        self: &Arc<Self>,
        proxy: &Arc<Mailbox>,
        epoch: SessionEpoch,
        generation: u64,
        session: Option<Arc<Mailbox>>,
    ) -> bool {
        let is_group_member = session
            .as_ref()
            .is_some_and(|session| session.lock().is_group_member());
        let Some(mut state) = proxy.lock_as(epoch) else {
            // The connection closed meanwhile, and its detach reached the owner before the attach.
            self.undo_attach(proxy, epoch, session.as_ref());
            return false;
        };
        let Some(link) = state
            .link
            .as_mut()
            .filter(|link| link.generation == generation)
        else {
            return false;
        };

        let sequences = std::mem::take(&mut link.late_acks);
        link.acked_count += sequences.len() as u64;
        link.local_session.clone_from(&session);
        // A push may have revealed a gap before the response arrived.
        let has_no_gap = link.state == LinkState::Attaching;
        link.state = LinkState::Open;
        link.is_fresh = false;
        link.is_group_member |= is_group_member;
        let node = link.owner_node;
        drop(state);

        self.send_policy(proxy, epoch); // It may have changed during the attach.
        let acked = Acked {
            connection: ConnectionRef {
                client: proxy.client().clone(),
                epoch,
            },
            generation,
            sequences,
        };
        match session {
            _ if acked.sequences.is_empty() => {},
            Some(session) => self.sessions.apply_acks(&session, &acked),
            None => self.queue_acks(node, acked),
        }

        if !has_no_gap {
            self.reattach(proxy, epoch);
        }
        true
    }

    fn undo_attach(&self, proxy: &Mailbox, epoch: SessionEpoch, session: Option<&Arc<Mailbox>>) {
        if let Some(session) = session {
            self.sessions.detach_proxy(session, epoch, None);
        } else if let Some(owner) = self.session_owner(proxy.shard()) {
            let connection = ConnectionRef {
                client: proxy.client().clone(),
                epoch,
            };
            let notification = peers::home::SessionNotification::Detach(connection, None);
            drop(self.sessions.notify_peer(owner.node, notification));
        }
    }

    /// Reattaches the proxies of a shard whose owner has changed. Only the first ones retry while the
    /// owner loads the shard.
    pub(crate) fn reattach_shard_proxies(self: &Arc<Self>, shard: ShardId) {
        let connections = Arc::clone(self);
        tokio::spawn(critical("proxy_reattach", async move {
            let connections = &connections;
            let reattach = |proxy: Arc<Mailbox>| async move {
                consume_budget().await;
                let epoch = proxy.epoch();
                if proxy.is_proxy()
                    && !connections.is_owner_unchanged(&proxy, epoch)
                    && begin_reattach(&proxy, epoch)
                {
                    connections.retry_attach(&proxy, epoch).await;
                }
            };
            stream::iter(connections.connected.scan_shard(shard))
                .for_each_concurrent(ATTACHING_MAX, reattach)
                .await;
        }));
    }

    /// Returns whether the owner is unchanged since the proxy attached. True if the owner is
    /// unknown or there is no link.
    pub(super) fn is_owner_unchanged(&self, proxy: &Mailbox, epoch: SessionEpoch) -> bool {
        let Some(owner) = self.session_owner(proxy.shard()) else {
            return true;
        };
        proxy.lock_as(epoch).is_none_or(|state| {
            state
                .link
                .as_ref()
                .is_none_or(|link| (owner.node, owner.term) == (link.owner_node, link.term))
        })
    }
}

/// Returns false if the connection is closed, or a reattachment is already running.
fn begin_reattach(proxy: &Mailbox, epoch: SessionEpoch) -> bool {
    let mut state = proxy.lock_as(epoch);
    let link = state.as_mut().and_then(|state| state.link.as_mut());
    link.is_some_and(|link| {
        std::mem::replace(&mut link.state, LinkState::Attaching) != LinkState::Attaching
    })
}
