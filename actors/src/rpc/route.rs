//! From a question to whoever owns its subject: asked, asked again where it moved to, and given up in time.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout, timeout_at};
use umbel_core::ids::ShardId;
use umbel_storage::{
    PeerError,
    nodes::{Owner, Reach},
};

use super::{FleetRequest, FleetResponse, Rpc as _, server};
use crate::{
    bookkeeping::congestion::{PATIENCE, Turn},
    metrics,
    model::Refused,
    ports::BoxFuture,
    router::{Inner, Timing},
    shard::Shard,
};

/// Sendings of one question. Each follows news of an owner or a pause, so more than a few mean that the shard moves
/// back and forth, and the deadline ends it.
const SENDINGS_MAX: u32 = 24;
/// Before the same node is asked again, or the next look at who owns a shard if nobody brings news.
const PAUSE: Duration = Duration::from_millis(100);
/// Before a busy owner is asked again to let a client in. The client stays, and need not greet us anew.
const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// How long a request waits while its shard has no owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    Short,
    Long,
}

impl Timing {
    const fn of(&self, patience: Patience) -> Duration {
        match patience {
            Patience::Short => self.deadline,
            Patience::Long => self.patient_deadline,
        }
    }
}

/// Where a shard is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Here,
    There(Owner),
    /// Nobody is known to own it, or who does cannot be reached.
    Nowhere,
}

/// What is to be done after a sending.
enum Next {
    Return(FleetResponse),
    Refuse(Refused),
    /// Somebody else may know better; nothing was done.
    Elsewhere(Option<Owner>),
    /// It may have been done.
    Doubt,
    /// The owner lets nobody in at the moment; nothing was done.
    Busy,
}

impl Next {
    /// Gives a turn back. Only connects have one, and they may wait for a busy owner: their clients would only come again.
    fn after(self, turn: Option<Turn<'_>>, began: Instant) -> Self {
        match (self, turn) {
            (Self::Refuse(Refused::Overloaded), Some(mut turn)) => {
                turn.refused();
                if began.elapsed() < PATIENCE {
                    Self::Busy
                } else {
                    Self::Refuse(Refused::Overloaded)
                }
            },
            (next, _) => next,
        }
    }
}

impl Inner {
    pub(crate) fn way(&self, shard: &Shard) -> Way {
        if shard.is_owned() {
            return Way::Here;
        }
        match self.nodes.owner(shard.id) {
            Some(owner) if owner.node != self.me && self.is_connected(owner) => Way::There(owner),
            Some(_) | None => Way::Nowhere,
        }
    }

    /// Shards that nobody serves who can be asked.
    pub(crate) fn out_of_reach(&self) -> Vec<ShardId> {
        let shards = self.fleet.shards.iter();
        let lost = shards.filter(|shard| self.way(shard) == Way::Nowhere);
        lost.map(|shard| shard.id).collect()
    }

    fn is_connected(&self, owner: Owner) -> bool {
        let peers = self.nodes.peers();
        let mut connected = peers.iter().filter(|peer| peer.reach == Reach::Connected);
        connected.any(|peer| peer.node == owner.node)
    }

    /// Boxed, so that callers do not compile the retry loop again.
    #[inline(never)]
    pub(super) fn route_to_target(
        &self,
        request: FleetRequest,
        patience: Patience,
    ) -> BoxFuture<'_, Result<FleetResponse, Refused>> {
        Box::pin(async move {
            let shard = request.target().shard(&self.fleet);
            self.route(shard.ok_or(Refused::Unavailable)?, request, patience)
                .await
        })
    }

    /// Asks whoever owns the shard. A change carries its request id, so it is applied once however often it is sent.
    pub(super) async fn route(
        &self,
        shard: &Arc<Shard>,
        mut request: FleetRequest,
        patience: Patience,
    ) -> Result<FleetResponse, Refused> {
        let began = Instant::now();
        let label = request.label();
        let mut deadline = began + self.timing.of(patience);
        let mut is_in_doubt = false;
        let mut hint = None;
        let mut sendings = 0_u32;
        let outcome = loop {
            // Subscribed before looking, so that no news is missed.
            let news = News::of(self);
            let way = hint
                .take()
                .map_or_else(|| self.way(shard), |owner| self.hinted(owner));
            let turn = match self.turn(shard, &request, way, &mut deadline).await {
                Ok(turn) => turn,
                Err(_) if is_in_doubt => break Err(Refused::Unavailable),
                Err(why) => break Err(why),
            };
            let next = match way {
                Way::Nowhere => {
                    if self.is_hopeless(shard.id, deadline, patience) {
                        break Err(Refused::Unavailable);
                    }
                    Next::Elsewhere(None)
                },
                Way::Here if self.fleet.common.is_stopping() => break Err(Refused::Stopping),
                Way::Here | Way::There(_) if sendings >= SENDINGS_MAX => {
                    break Err(Refused::Unavailable);
                },
                Way::Here | Way::There(_) => {
                    sendings += 1;
                    judge(self.send(way, &request, deadline).await)
                },
            };
            match next.after(turn, began) {
                Next::Busy => {
                    sleep(BUSY_PAUSE).await;
                    deadline = Instant::now() + self.timing.of(patience);
                },
                Next::Return(response) => {
                    self.orphans.found(shard.id);
                    break Ok(response);
                },
                Next::Refuse(why) => break Err(why),
                Next::Elsewhere(better) if sendings < 2 && better.is_some() => hint = better,
                Next::Elsewhere(_) => news.wait(self, (shard, way), deadline).await,
                Next::Doubt => {
                    is_in_doubt = true;
                    request.mark_retry();
                    news.wait(self, (shard, way), deadline).await;
                },
            }
            if Instant::now() >= deadline {
                break Err(Refused::Unavailable);
            }
        };
        if sendings > 1 {
            self.meters.retries.increment(u64::from(sendings - 1));
        }
        let outcome = match outcome {
            // Whatever became of the last sending: an earlier one may have been applied.
            Err(why) if is_in_doubt && request.is_write() && !is_final(why) => {
                Err(Refused::Unknown)
            },
            other => other,
        };
        metrics::count_forward(label, outcome.as_ref().err().copied(), began.elapsed());
        outcome
    }

    /// One sending.
    async fn send(
        &self,
        way: Way,
        request: &FleetRequest,
        deadline: Instant,
    ) -> Result<FleetResponse, PeerError> {
        if let Way::There(owner) = way {
            let left = deadline.saturating_duration_since(Instant::now());
            let within = left.min(self.timing.deadline);
            return self.peers.ask(owner.node, request, within).await;
        }
        let response = server::serve(&self.fleet, self.me, request.clone());
        let response = timeout_at(deadline, response).await;
        response.map_err(|_late| PeerError::Unknown(self.me))
    }

    /// Waits for a command that was given straight to a device of this node. What is committed late is committed all the
    /// same: only the waiting ends. A disk that hangs is the reason as a rule, and nobody else could be asked, so there is
    /// time for one that is merely slow. The timer costs 0.4 µs, a command a hundred times as much.
    pub(crate) async fn here<T, E: From<Refused>>(
        &self,
        command: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        match timeout(self.timing.patient_deadline, command).await {
            Ok(done) => done,
            Err(_late) => {
                self.fleet.common.meters.refused(Refused::Unknown);
                Err(Refused::Unknown.into())
            },
        }
    }

    /// The turn of a connect that somebody can serve. To wait for it is not to wait for an owner: the deadline moves.
    async fn turn(
        &self,
        shard: &Shard,
        request: &FleetRequest,
        way: Way,
        deadline: &mut Instant,
    ) -> Result<Option<Turn<'_>>, Refused> {
        if !matches!(request, FleetRequest::Connect(_)) || way == Way::Nowhere {
            return Ok(None);
        }
        let began = Instant::now();
        let turn = self.turns.take(shard.id).await?;
        *deadline += began.elapsed();
        Ok(turn)
    }

    fn hinted(&self, owner: Owner) -> Way {
        if owner.node == self.me {
            Way::Here
        } else if self.is_connected(owner) {
            Way::There(owner)
        } else {
            Way::Nowhere
        }
    }

    /// Whether nobody has served the shard for so long that waiting for somebody is no use.
    fn is_hopeless(&self, shard: ShardId, deadline: Instant, patience: Patience) -> bool {
        let now = Instant::now();
        let since = self.orphans.missed(shard, now);
        self.fleet.common.is_stopping()
            || (patience == Patience::Short
                && now.duration_since(since) >= self.timing.nobody_within)
            || now >= deadline
    }
}

/// Whether a command that was refused so was never applied, and will not be.
const fn is_final(why: Refused) -> bool {
    matches!(
        why,
        Refused::NotListed | Refused::TooLarge | Refused::Superseded
    )
}

fn judge(told: Result<FleetResponse, PeerError>) -> Next {
    match told {
        Ok(FleetResponse::NotOwner(hint)) => Next::Elsewhere(hint),
        // One that stops hands over.
        Ok(FleetResponse::Refused(Refused::NotOwner | Refused::Stopping))
        | Err(PeerError::NotConnected(_) | PeerError::Refused { .. }) => Next::Elsewhere(None),
        Ok(FleetResponse::Refused(Refused::Unknown)) | Err(PeerError::Unknown(_)) => Next::Doubt,
        Ok(FleetResponse::Refused(why)) => Next::Refuse(why),
        Ok(response) => Next::Return(response),
        Err(PeerError::Busy(_)) => Next::Refuse(Refused::Overloaded),
    }
}

/// What wakes somebody who waits for an owner.
struct News {
    nodes: tokio::sync::watch::Receiver<u64>,
    shards: tokio::sync::watch::Receiver<u64>,
}

impl News {
    fn of(inner: &Inner) -> Self {
        Self {
            nodes: inner.nodes.changes(),
            shards: inner.fleet.common.moves.subscribe(),
        }
    }

    /// Waits until somebody else serves the shard, or a little.
    async fn wait(mut self, inner: &Inner, (shard, way): (&Shard, Way), deadline: Instant) {
        let until = deadline.min(Instant::now() + PAUSE);
        loop {
            tokio::select! {
                // A sender that is gone brings no news.
                Ok(()) = self.nodes.changed() => {},
                Ok(()) = self.shards.changed() => {},
                () = tokio::time::sleep_until(until) => return,
            }
            if inner.way(shard) != way {
                return;
            }
        }
    }
}

/// Since when each shard has had nobody to serve it, as far as this node has noticed.
pub(crate) struct Orphans(Vec<parking_lot::Mutex<Option<Instant>>>);

impl Orphans {
    pub(crate) fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| parking_lot::Mutex::default()).collect())
    }

    pub(crate) fn found(&self, shard: ShardId) {
        if let Some(since) = self.0.get(usize::from(shard.0)) {
            *since.lock() = None;
        }
    }

    pub(crate) fn missed(&self, shard: ShardId, now: Instant) -> Instant {
        match self.0.get(usize::from(shard.0)) {
            Some(since) => *since.lock().get_or_insert(now),
            None => now,
        }
    }
}
