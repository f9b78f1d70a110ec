//! Requests from a proxy to the session owner. All are idempotent, and are retried while the owner
//! changes.

use std::{
    num::NonZeroU16,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::time::{Instant, timeout};
use umbel_core::{
    ids::{NodeId, SessionEpoch},
    topic::Filter,
};
use umbel_storage::Reachability;

use super::LinkState;
use crate::broker::{
    connections::Connections,
    mailbox::Mailbox,
    peers::{
        self,
        home::{
            CommitOutcome, ConnectionRef, SessionRequest, SessionResponse, SubscriptionRequest,
        },
    },
    sessions::NewSubscription,
    ticket::{Outcome, Pending, start},
};

/// Total retry time. Many devices never repeat a rejected SUBSCRIBE, and a failure of the other
/// requests closes the connection.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for which a SUBSCRIBE waits out a node failure. Matches that of a publish.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which an unanswered request checks whether its shard has another owner.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// The result for each filter, set when the owner responds.
pub(crate) type FilterResults = Arc<OnceLock<Vec<bool>>>;

enum Route {
    Local,
    Remote(NodeId),
    Unavailable,
}

impl Connections {
    /// Persists a PUBREC. This must complete before PUBREL is sent.
    pub(crate) fn persist_pubrec(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        sequence: u64,
    ) -> Pending {
        self.request_outcome(window, epoch, |speaker| {
            SessionRequest::Received(speaker, sequence)
        })
    }

    /// Persists the identifier of a processed QoS 2 message, even if its connection has closed.
    pub(crate) async fn persist_inbound_id(
        self: &Arc<Self>,
        window: &Mailbox,
        epoch: SessionEpoch,
        id: NonZeroU16,
    ) -> Outcome {
        let began = Instant::now();
        loop {
            // A newer connection on this node may have inherited the message.
            let holder = window
                .lock()
                .inbound
                .contains_key(&id)
                .then(|| window.epoch());
            let ask =
                SessionRequest::Remember(identify_connection(window, holder.unwrap_or(epoch)), id);
            let reply = match self.session_owner(window.shard()) {
                Some(owner) if owner.node == self.common.nodes.me() => {
                    Some(self.sessions.handle_request(owner.node, ask).await)
                },
                Some(owner) => self.request_remote(window, owner.node, ask).await,
                None => None,
            };
            match reply {
                // The message has had its effect. If a busy shard failed it, a retry would repeat that.
                Some(SessionResponse::Settled(settled))
                    if !is_retryable(settled)
                        && Outcome::from(settled) != Outcome::QuotaExceeded =>
                {
                    return settled.into();
                },
                Some(SessionResponse::Stale) if holder.is_none() => return Outcome::Unavailable,
                _ if began.elapsed() > RETRY_TIMEOUT => return Outcome::Unavailable,
                _ => tokio::time::sleep(retry_delay(began)).await,
            }
        }
    }

    /// Releases a packet identifier after PUBREL. This must complete before PUBCOMP is sent.
    pub(crate) fn release_inbound_id(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        id: NonZeroU16,
    ) -> Pending {
        self.request_outcome(window, epoch, |speaker| SessionRequest::Free(speaker, id))
    }

    /// Subscribes. The results show which filters were within the limit.
    pub(crate) fn request_subscribe(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        asked: &[NewSubscription],
        after: Vec<Pending>,
    ) -> (FilterResults, Pending) {
        let wanted: Vec<_> = asked.iter().map(SubscriptionRequest::from).collect();
        self.request_filter_results(window, epoch, after, |speaker| {
            SessionRequest::Subscribe(speaker, wanted)
        })
    }

    /// Unsubscribes. The results show which subscriptions existed.
    pub(crate) fn request_unsubscribe(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        filters: &[Filter],
        after: Vec<Pending>,
    ) -> (FilterResults, Pending) {
        let filters = filters.iter().map(|filter| filter.as_str().to_owned());
        let filters = filters.collect();
        self.request_filter_results(window, epoch, after, |speaker| {
            SessionRequest::Unsubscribe(speaker, filters)
        })
    }

    fn request_outcome(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        ask: impl FnOnce(ConnectionRef) -> SessionRequest,
    ) -> Pending {
        let ask = ask(identify_connection(window, epoch));
        let answer = self.request_with_retries(window, epoch, ask);
        start(Box::pin(async move {
            match answer.await {
                Some(SessionResponse::Settled(settled)) => settled.into(),
                _ => Outcome::Unavailable,
            }
        }))
    }

    /// Sends the request once `after` is complete.
    fn request_filter_results(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        after: Vec<Pending>,
        ask: impl FnOnce(ConnectionRef) -> SessionRequest,
    ) -> (FilterResults, Pending) {
        let answer =
            self.request_with_retries(window, epoch, ask(identify_connection(window, epoch)));
        let verdicts = FilterResults::default();
        let said = Arc::clone(&verdicts);
        let settled = start(Box::pin(async move {
            for earlier in after {
                earlier.outcome().await;
            }
            let (each, settled) = match answer.await {
                Some(
                    SessionResponse::Subscribed(each, settled)
                    | SessionResponse::Unsubscribed(each, settled),
                ) => (each, settled),
                _ => (Vec::new(), CommitOutcome::Unavailable),
            };
            // This is the only writer.
            said.get_or_init(|| each);
            settled.into()
        }));
        (verdicts, settled)
    }

    /// Retries until the owner responds, the connection closes or the timeout expires.
    fn request_with_retries(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        ask: SessionRequest,
    ) -> impl Future<Output = Option<SessionResponse>> + Send + 'static + use<> {
        let (connections, window) = (Arc::clone(self), Arc::clone(window));
        let outage_timeout = self.common.config.timeout_scale.apply(OUTAGE_TIMEOUT);
        let is_subscribe = matches!(ask, SessionRequest::Subscribe(..));
        async move {
            let began = Instant::now();
            let mut available_at = began;
            loop {
                match connections
                    .request_once(&window, epoch, ask.clone())
                    .await?
                {
                    Some(SessionResponse::Stale) => {
                        let client = window.client().clone();
                        connections.on_proxy_superseded(&ConnectionRef { client, epoch });
                        return None;
                    },
                    Some(SessionResponse::NotHere | SessionResponse::NotAttached) => {
                        connections.reattach(&window, epoch);
                    },
                    Some(
                        SessionResponse::Settled(settled)
                        | SessionResponse::Subscribed(_, settled)
                        | SessionResponse::Unsubscribed(_, settled),
                    ) if is_retryable(settled) => {},
                    Some(reply) => return Some(reply),
                    // A proxy with a request does not wait for its turn after a shard move.
                    None if !connections.is_owner_unchanged(&window, epoch) => {
                        connections.reattach(&window, epoch);
                    },
                    None => {},
                }

                if !is_subscribe || !connections.is_in_outage(&window) {
                    available_at = Instant::now();
                }
                if began.elapsed() > RETRY_TIMEOUT || available_at.elapsed() > outage_timeout {
                    return None;
                }
                tokio::time::sleep(retry_delay(began)).await;
            }
        }
    }

    /// Whether a node is down and the session has no reachable owner. Otherwise its shard is only
    /// busy or moving.
    fn is_in_outage(&self, window: &Mailbox) -> bool {
        let owner = self.session_owner(window.shard());
        self.common.nodes.peers().iter().any(|peer| {
            peer.reach != Reachability::Connected
                && owner.is_none_or(|owner| owner.node == peer.node)
        })
    }

    /// Returns `Some(None)` if no owner responds, and `None` if the connection is closed.
    async fn request_once(
        self: &Arc<Self>,
        window: &Mailbox,
        epoch: SessionEpoch,
        ask: SessionRequest,
    ) -> Option<Option<SessionResponse>> {
        let route = {
            let state = window.lock_as(epoch)?;
            let link = state.link.as_ref()?;
            match (link.way, &link.home) {
                (LinkState::Open, Some(_)) => Route::Local,
                (LinkState::Open, None) => Route::Remote(link.node),
                (LinkState::Attaching | LinkState::Lost, _) => Route::Unavailable,
            }
        };
        Some(match route {
            Route::Local => Some(
                self.sessions
                    .handle_request(self.common.nodes.me(), ask)
                    .await,
            ),
            Route::Remote(node) => self.request_remote(window, node, ask).await,
            Route::Unavailable => None,
        })
    }

    /// Waits for a slow owner, because a second copy of the request would only add to its load.
    async fn request_remote(
        &self,
        window: &Mailbox,
        node: NodeId,
        ask: SessionRequest,
    ) -> Option<SessionResponse> {
        let is_owner = || {
            self.session_owner(window.shard())
                .is_some_and(|owner| owner.node == node)
        };
        let mut pending =
            self.common
                .peers
                .request(node, peers::PeerRequest::Home(ask), RETRY_TIMEOUT);
        let response = loop {
            match timeout(OWNER_CHECK_INTERVAL, &mut pending).await {
                Ok(response) => break response,
                Err(_slow) if is_owner() => {},
                Err(_moved) => return None,
            }
        };
        match response {
            Ok(peers::PeerResponse::Home(reply)) => Some(reply),
            Ok(peers::PeerResponse::Routes(_)) => None,
            Err(error) => {
                tracing::debug!(%error, "the session owner is unreachable");
                None
            },
        }
    }
}

/// The shard was busy, or its owner may have lost it.
fn is_retryable(settled: CommitOutcome) -> bool {
    settled == CommitOutcome::Unavailable
}

/// Grows with the time spent, so that retries do not keep a shard busy.
fn retry_delay(began: Instant) -> Duration {
    (began.elapsed() / 4).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)
}

fn identify_connection(window: &Mailbox, epoch: SessionEpoch) -> ConnectionRef {
    ConnectionRef {
        client: window.client().clone(),
        epoch,
    }
}
