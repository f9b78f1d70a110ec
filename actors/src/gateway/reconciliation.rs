//! Reconciliation loop of a gateway: it compares the connections it holds with the owners when they change, tells ends until
//! they are recorded, and reports signs of life.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tracing::{debug, error};
use umbel_core::{
    backoff::{Backoff, Jitter},
    device::Disconnect,
    ids::{ClientId, NodeId, ShardId, Term},
};
use umbel_storage::nodes::{Boot, Owner, Reach};

use super::{
    held_connections,
    resync_client::{self, Manner, PART, settle},
    rpc::{RecordActivity, RecordDisconnects},
};
use crate::{controllers::frames, router::Inner, rpc::route::Way, streams::forwarding};

/// How often the rounds look around if nothing happens.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Comparisons and reports under way at once. They are small; many at once would only wait for each other.
const ERRANDS_MAX: usize = 8;
/// Connects that were given up which are looked at in one go: each may be a question back.
const REVIEWED_MAX: usize = 256;
/// By then a node that called has seen that this one is there.
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Between comparisons that did not come to an end: well within the grace of clients that were called lost.
const COMPARE_AGAIN: Backoff = Backoff {
    first: LOOK_EVERY,
    max: Duration::from_secs(2),
    jitter: Jitter::None,
};

/// How long a node that stops goes on telling ends: a lone one of ten thousand connections needs a fraction of it.
const LAST_ENDS_WITHIN: Duration = Duration::from_secs(2);
/// How often it looks whether all are told.
const LAST_ENDS_LOOK: Duration = Duration::from_millis(10);

/// The rounds of a gateway. Shut them down; dropping this stops them, too.
pub struct Rounds {
    inner: Arc<Inner>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Rounds {
    pub(crate) fn start(inner: Arc<Inner>) -> Self {
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(forwarding::run(Arc::clone(&inner), stopped.clone()));
        tokio::spawn(frames::run(Arc::clone(&inner), stopped.clone()));
        let task = tokio::spawn(walk(Arc::clone(&inner), stopped));
        Self { inner, stop, task }
    }

    /// Stops the rounds, as soon as owners have all reports and know of all connections that ended. What cannot be told soon is told by nobody: they
    /// find it out as they do after a crash.
    pub async fn shutdown(self) {
        let all_told = async {
            while self.inner.gateway.totals().ends > 0
                || !self.inner.frames.is_empty()
                || !self.inner.reports.is_empty()
            {
                sleep(LAST_ENDS_LOOK).await;
            }
        };
        if timeout(LAST_ENDS_WITHIN, all_told).await.is_err() {
            debug!("timed out reporting the last disconnects");
        }
        self.stop.send_replace(true);
        if let Err(why) = self.task.await {
            error!(error = %why, "the gateway's reconciliation loop failed");
        }
    }
}

/// Whom a shard was compared with, over which link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct With {
    node: NodeId,
    term: Term,
    link: u64,
}

/// Comparisons with one owner that did not come to an end.
#[derive(Clone, Copy, Debug)]
struct Failed {
    with: With,
    times: u32,
    not_before: Instant,
}

/// Another node, as it was when the rounds last looked.
struct Seen {
    reach: Reach,
    boot: Option<Boot>,
    /// How often it has called.
    calls: u64,
    /// It has just called, and may still act on what it concluded before: it is compared with once more.
    settles_at: Option<Instant>,
    /// Grows with whatever may have lost something on the way.
    number: u64,
}

/// What an errand came to.
enum Done {
    Compared {
        shard: ShardId,
        with: With,
        manner: Manner,
        is_complete: bool,
    },
    /// Ends were told; whether any was recorded.
    Told(ShardId, bool),
    Reviewed(ShardId),
}

/// What the rounds remember.
struct Round {
    inner: Arc<Inner>,
    errands: JoinSet<Done>,
    /// Shards that somebody is comparing, or telling of ends.
    comparing: BTreeSet<ShardId>,
    telling: BTreeSet<ShardId>,
    reviewing: BTreeSet<ShardId>,
    compared: BTreeMap<ShardId, With>,
    /// Shards whose connections are to be named one by one, whoever was compared with.
    doubted: BTreeSet<ShardId>,
    failed: BTreeMap<ShardId, Failed>,
    links: BTreeMap<NodeId, Seen>,
    next_tell: Instant,
    next_touch: Instant,
    next_any: Instant,
    any: usize,
}

async fn walk(inner: Arc<Inner>, mut stopped: watch::Receiver<bool>) {
    let now = Instant::now();
    let mut changes = inner.nodes.changes();
    let mut moves = inner.fleet.common.moves.subscribe();
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut round = Round {
        errands: JoinSet::new(),
        comparing: BTreeSet::new(),
        telling: BTreeSet::new(),
        reviewing: BTreeSet::new(),
        compared: BTreeMap::new(),
        doubted: BTreeSet::new(),
        failed: BTreeMap::new(),
        links: BTreeMap::new(),
        next_tell: now,
        next_touch: now,
        next_any: now,
        any: 0,
        inner: Arc::clone(&inner),
    };
    while !*stopped.borrow() {
        round.look();
        tokio::select! {
            _ = ticks.tick() => {},
            Ok(()) = changes.changed() => {},
            Ok(()) = moves.changed() => {},
            () = inner.prompt.notified() => {},
            Some(done) = round.errands.join_next() => round.done(done),
            told = stopped.changed() => if told.is_err() { return },
        }
    }
}

impl Round {
    fn look(&mut self) {
        let inner = Arc::clone(&self.inner);
        self.follow_links();
        let now = Instant::now();
        self.doubted.append(&mut inner.dirty.lock());
        self.compare_any(now);
        for shard in inner.fleet.shards.iter() {
            match self.with(shard) {
                Some(with) => {
                    inner.orphans.found(shard.id);
                    self.compare(shard.id, with, now);
                },
                None => {
                    inner.orphans.missed(shard.id, now);
                },
            }
        }
        // Many that came at once are told one part after the other.
        let is_free = self.errands.len() < ERRANDS_MAX;
        if now >= self.next_tell || (is_free && inner.has_left.swap(false, Ordering::AcqRel)) {
            self.next_tell = now + inner.timing.retry_every;
            self.tell_ends();
            self.review_doubts();
            inner.meters.show(inner.gateway.totals());
        }
        if now >= self.next_touch {
            self.next_touch = now + inner.timing.touches_every;
            self.tell_touches();
        }
    }

    /// A link that was broken and is back may have lost something, whichever side saw it break: of a node that stood still
    /// the others conclude that it is gone, and to itself nothing has happened.
    fn follow_links(&mut self) {
        let now = Instant::now();
        for peer in self.inner.nodes.peers() {
            let calls = self.inner.nodes.calls(peer.node);
            let link = self.links.entry(peer.node).or_insert(Seen {
                reach: peer.reach,
                boot: peer.boot,
                calls,
                settles_at: None,
                number: 0,
            });
            let is_back = peer.reach == Reach::Connected && link.reach != Reach::Connected;
            let is_settled = link.settles_at.is_some_and(|at| at <= now);
            if is_back || is_settled || link.boot != peer.boot || link.calls != calls {
                link.number += 1;
            }
            if link.calls != calls {
                link.settles_at = Some(now + SETTLED_AFTER);
            } else if is_settled {
                link.settles_at = None;
            }
            (link.reach, link.boot, link.calls) = (peer.reach, peer.boot, calls);
        }
    }

    /// Who owns a shard and can be spoken to.
    fn with(&self, shard: &crate::shard::Shard) -> Option<With> {
        match self.inner.way(shard) {
            Way::Here => Some(With {
                node: self.inner.me,
                // Not before it is known what is recorded.
                term: shard.term().ok()?,
                link: 0,
            }),
            Way::There(owner) => Some(With {
                node: owner.node,
                term: owner.term,
                link: self.links.get(&owner.node).map_or(0, |link| link.number),
            }),
            Way::Nowhere => None,
        }
    }

    /// Compares each shard now and then, whatever happened: what was lost in a way that nobody thought of heals.
    fn compare_any(&mut self, now: Instant) {
        let shards = self.inner.fleet.shards.len();
        if now < self.next_any || shards == 0 {
            return;
        }
        let every = self.inner.timing.compare_all_every;
        self.next_any = now + every / u32::try_from(shards).unwrap_or(u32::MAX);
        self.any = (self.any + 1) % shards;
        let shard = ShardId(u16::try_from(self.any).unwrap_or_default());
        self.doubted.insert(shard);
    }

    fn compare(&mut self, shard: ShardId, with: With, now: Instant) {
        let is_done = self.compared.get(&shard) == Some(&with) && !self.doubted.contains(&shard);
        let failed = self.failed.get(&shard);
        let is_early = failed.is_some_and(|failed| failed.with == with && now < failed.not_before);
        if is_done || is_early || self.errands.len() >= ERRANDS_MAX {
            return;
        }
        if !self.comparing.insert(shard) {
            return;
        }
        let inner = Arc::clone(&self.inner);
        let manner = Manner {
            is_thorough: self.doubted.remove(&shard),
            has_failed: failed.is_some(),
        };
        let owner = Owner {
            node: with.node,
            term: with.term,
        };
        self.errands.spawn(async move {
            let is_complete = resync_client::compare(&inner, shard, owner, manner).await;
            inner.meters.compared(is_complete);
            Done::Compared {
                shard,
                with,
                manner,
                is_complete,
            }
        });
    }

    fn compare_again(&mut self, shard: ShardId, with: With, manner: Manner) {
        if manner.is_thorough {
            self.doubted.insert(shard);
        }
        let before = self.failed.get(&shard).filter(|failed| failed.with == with);
        let times = before.map_or(0, |failed| failed.times);
        let failed = Failed {
            with,
            times: times.saturating_add(1),
            not_before: Instant::now() + COMPARE_AGAIN.delay(times, 0),
        };
        self.failed.insert(shard, failed);
    }

    fn tell_ends(&mut self) {
        for index in 0..self.inner.fleet.shards.len() {
            let shard = ShardId(u16::try_from(index).unwrap_or_default());
            let ends = self.inner.gateway.ends(shard, PART);
            if ends.is_empty() || self.errands.len() >= ERRANDS_MAX {
                continue;
            }
            if self.telling.insert(shard) {
                let inner = Arc::clone(&self.inner);
                self.errands.spawn(async move {
                    let is_recorded = tell(&inner, shard, ends).await;
                    Done::Told(shard, is_recorded)
                });
            }
        }
    }

    /// Connects that were given up: their owners look what became of them.
    fn review_doubts(&mut self) {
        let when = (Instant::now(), self.inner.timing.sure_after);
        for index in 0..self.inner.fleet.shards.len() {
            let shard = ShardId(u16::try_from(index).unwrap_or_default());
            if self.errands.len() >= ERRANDS_MAX || self.reviewing.contains(&shard) {
                continue;
            }
            let clients = self.inner.gateway.doubts(shard, when, REVIEWED_MAX);
            if clients.is_empty() {
                continue;
            }
            self.reviewing.insert(shard);
            let inner = Arc::clone(&self.inner);
            self.errands.spawn(async move {
                held_connections::review(&inner, shard, clients).await;
                Done::Reviewed(shard)
            });
        }
    }

    /// Signs of life, to each owner in few messages. One that is lost is made up for by the next.
    fn tell_touches(&self) {
        let inner = &self.inner;
        let now = inner.fleet.common.clock.tick();
        let mut touched: BTreeMap<NodeId, Vec<(ClientId, u32)>> = BTreeMap::new();
        for shard in inner.fleet.shards.iter() {
            let Some(with) = self.with(shard) else {
                continue;
            };
            let clients = inner.gateway.touched(shard.id, now);
            if with.node == inner.me {
                // Also those who connected when another node was the owner.
                inner.fleet.touched(clients);
            } else {
                touched.entry(with.node).or_default().extend(clients);
            }
        }
        for (node, clients) in touched {
            for part in clients.chunks(PART) {
                let request = RecordActivity {
                    clients: part.to_vec(),
                };
                if let Err(why) = inner.notify(node, request) {
                    debug!(error = %why, "cannot report client activity");
                    break;
                }
            }
        }
    }

    fn done(&mut self, done: Result<Done, tokio::task::JoinError>) {
        match done {
            Ok(Done::Compared {
                shard,
                with,
                manner,
                is_complete,
            }) => {
                self.comparing.remove(&shard);
                if is_complete {
                    self.compared.insert(shard, with);
                    self.failed.remove(&shard);
                } else {
                    self.compare_again(shard, with, manner);
                }
            },
            Ok(Done::Told(shard, is_recorded)) => {
                self.telling.remove(&shard);
                if is_recorded {
                    self.inner.has_left.store(true, Ordering::Release);
                }
            },
            Ok(Done::Reviewed(shard)) => {
                self.reviewing.remove(&shard);
            },
            Err(why) => {
                // Which one is not known: everything is compared again.
                error!(error = %why, "a reconciliation task of the gateway failed");
                self.comparing.clear();
                self.telling.clear();
                self.reviewing.clear();
                let shards = self.inner.fleet.shards.iter();
                self.doubted.extend(shards.map(|shard| shard.id));
            },
        }
    }
}

/// Tells an owner of ends that it has not recorded; true if it recorded any.
async fn tell(inner: &Inner, shard: ShardId, ends: Vec<(ClientId, Disconnect)>) -> bool {
    let request = RecordDisconnects {
        shard,
        ends: ends.clone(),
    };
    let Ok(recorded) = inner.call(request).await else {
        return false;
    };
    settle(inner, shard, &ends, &recorded);
    !recorded.is_empty()
}
