//! How far the wall clocks of the other nodes are from this node's.
//!
//! Nodes ask each other for the time, and say so where the answers are more than a second apart. Nothing here corrects a
//! clock; what the nodes share for what expires is worked out from the answers ([`SharedTime`]).

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    task::{JoinHandle, JoinSet},
    time::MissedTickBehavior,
};
use umbel_core::{cluster::Release, ids::NodeId, time::Timestamp};
use umbel_storage::{Nodes, Reach};

use crate::{
    clock::Moment,
    control::{Control, Kind},
    link::{BoxFuture, Handler, Service, Transport},
    meta::Clock,
    shared_time::SharedTime,
    wire,
};

/// Clocks have to agree within this.
const TOLERANCE: Duration = Duration::from_secs(1);
/// How often the others are asked. The median follows a clock that was set after three answers.
const EVERY: Duration = Duration::from_secs(2);
/// So many are asked at a time, so that in a large cluster the questions do not grow with the square of its nodes.
const ASKED_AT_ONCE: usize = 3;
/// A slower answer says too little about the time.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Answers of a node that count: one that came late, or while a clock was set, does not decide.
const ANSWERS: usize = 5;

/// The clock of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset {
    /// Whose.
    pub node: NodeId,
    /// By how many milliseconds it is ahead of this node's clock; below zero it is behind.
    pub ahead_ms: i64,
    /// How far from the truth that may be: half of what the answer took.
    pub error: Duration,
    /// Whether it is more than [`TOLERANCE`] away for certain.
    pub differs: bool,
}

/// The clocks of the other nodes, as this one measures them.
pub struct ClockOffsets {
    transport: Arc<dyn Transport>,
    nodes: Arc<dyn Nodes>,
    wall: Clock,
    shared: Arc<SharedTime>,
    known: Mutex<BTreeMap<NodeId, Answers>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl ClockOffsets {
    /// Begins to ask, and to answer; keeps the shared time right from then on.
    pub fn start(
        transport: Arc<dyn Transport>,
        nodes: Arc<dyn Nodes>,
        control: &Control,
        (wall, shared): (Clock, Arc<SharedTime>),
    ) -> Arc<Self> {
        control.register(Kind::Clock, Arc::new(Tells(Arc::clone(&wall))));
        let offsets = Arc::new(Self {
            transport,
            nodes,
            wall,
            shared,
            known: Mutex::default(),
            task: Mutex::default(),
        });
        let task = tokio::spawn(measure(Arc::downgrade(&offsets)));
        *offsets.task.lock() = Some(task);
        offsets
    }

    /// The clocks of all nodes that answer.
    pub fn all(&self) -> Vec<ClockOffset> {
        let known = self.known.lock();
        let found = known
            .iter()
            .filter_map(|(node, answers)| answers.offset(*node));
        found.collect()
    }

    /// The clock that is furthest from this node's, if this node's is as likely to be wrong.
    pub fn own_fault(&self) -> Option<ClockOffset> {
        own_fault(&self.all())
    }

    /// Whom to ask now: some in each round, in turn, and in between who is there since.
    fn due(&self, round: Option<usize>) -> Vec<NodeId> {
        let peers = self.nodes.peers().into_iter();
        let mut connected: Vec<NodeId> = peers
            .filter(|peer| peer.reach == Reach::Connected)
            .map(|peer| peer.node)
            .collect();
        let mut known = self.known.lock();
        known.retain(|node, _| connected.contains(node));
        let Some(round) = round else {
            connected.retain(|node| !known.contains_key(node));
            connected.truncate(ASKED_AT_ONCE);
            return connected;
        };
        let rounds = connected.len().div_ceil(ASKED_AT_ONCE).max(1);
        let turn = connected.into_iter().skip(round % rounds);
        turn.step_by(rounds).collect()
    }

    async fn ask_all(self: &Arc<Self>, nodes: Vec<NodeId>) {
        if self.nodes.oldest_release() < Release::V0_2 {
            return;
        }
        let mut asking = JoinSet::new();
        for node in nodes {
            let offsets = Arc::clone(self);
            asking.spawn(async move { offsets.ask(node).await });
        }
        while asking.join_next().await.is_some() {}
        let others = self.nodes.peers().into_iter().map(|peer| peer.node);
        let members: Vec<NodeId> = others.chain([self.nodes.me()]).collect();
        self.shared.follow(&members, (self.wall)(), Moment::now());
    }

    async fn ask(&self, node: NodeId) {
        let (question, asked) = (Control::frame(Kind::Clock, &[]), Moment::now());
        let answer = self
            .transport
            .request(node, Service::Control, question, ANSWER_WITHIN)
            .await;
        let (answered, ours) = (Moment::now(), (self.wall)());
        let took = answered.since(asked);
        let theirs = answer.map_err(|error| error.to_string());
        let theirs = theirs
            .and_then(|bytes| wire::decode::<Timestamp>(&bytes).map_err(|error| error.to_string()));
        match theirs {
            Ok(theirs) => {
                self.shared.heard(node, theirs, asked.plus(took / 2));
                let mut known = self.known.lock();
                let answers = known.entry(node).or_default();
                answers.add(Answer::new(theirs, ours, took));
                answers.tell(self.nodes.me(), node);
            },
            Err(error) => tracing::trace!(node = node.0, %error, "cannot read a node's clock"),
        }
    }
}

impl Drop for ClockOffsets {
    fn drop(&mut self) {
        let task = self.task.lock().take();
        if let Some(task) = task {
            task.abort();
        }
    }
}

async fn measure(offsets: Weak<ClockOffsets>) {
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let Some(mut changes) = offsets.upgrade().map(|offsets| offsets.nodes.changes()) else {
        return;
    };
    let mut rounds = 0..;
    loop {
        // At once when a node is there, which is before it can vote for this one: an owner has to know the time.
        let round = tokio::select! {
            _ = ticks.tick() => rounds.next(),
            Ok(()) = changes.changed() => None,
        };
        let Some(offsets) = offsets.upgrade() else {
            return;
        };
        let due = offsets.due(round);
        if round.is_some() || !due.is_empty() {
            offsets.ask_all(due).await;
        }
    }
}

/// Tells other nodes the time.
struct Tells(Clock);

impl Handler for Tells {
    fn request(&self, _from: NodeId, _body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let now = wire::encode(&(self.0)());
        Box::pin(std::future::ready(Ok(now)))
    }

    fn notice(&self, _from: NodeId, _body: Bytes) {}
}

/// What one answer says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Answer {
    ahead_ms: i64,
    error: Duration,
}

impl Answer {
    /// The other clock was read while the question was on its way: in the middle, give or take half of it.
    fn new(theirs: Timestamp, ours: Timestamp, took: Duration) -> Self {
        let millis = |time: Timestamp| i64::try_from(time.millis()).unwrap_or(i64::MAX);
        let error = took / 2;
        Self {
            ahead_ms: millis(theirs + error).saturating_sub(millis(ours)),
            error,
        }
    }
}

/// The last answers of a node.
#[derive(Debug, Default)]
struct Answers {
    last: VecDeque<Answer>,
    differs: bool,
}

impl Answers {
    fn add(&mut self, answer: Answer) {
        self.last.truncate(ANSWERS - 1);
        self.last.push_front(answer);
    }

    fn median(&self) -> Option<Answer> {
        let mut sorted: Vec<Answer> = self.last.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied()
    }

    fn offset(&self, node: NodeId) -> Option<ClockOffset> {
        let Answer { ahead_ms, error } = self.median()?;
        Some(ClockOffset {
            node,
            ahead_ms,
            error,
            differs: self.differs,
        })
    }

    /// Looks whether the clocks differ, and says so when that begins and when it ends. Between certainly too far and
    /// certainly near enough it stays as it was.
    fn tell(&mut self, me: NodeId, node: NodeId) {
        let Some(Answer { ahead_ms, error }) = self.median() else {
            return;
        };
        let away = Duration::from_millis(ahead_ms.unsigned_abs());
        if !self.differs && away > TOLERANCE + error {
            self.differs = true;
            tracing::warn!(
                node = me.0,
                other = node.0,
                other_is_ahead_ms = ahead_ms,
                error_ms = error.as_millis(),
                "the clocks of two nodes differ: timestamps in shadows and logs are wrong, and certificates and logins can be accepted too early or too long; synchronize the clocks with chrony or NTP"
            );
        } else if self.differs && away + error <= TOLERANCE {
            self.differs = false;
            tracing::info!(
                node = me.0,
                other = node.0,
                other_is_ahead_ms = ahead_ms,
                "the clocks of two nodes agree again"
            );
        }
    }
}

/// Where two clocks differ, the one is wrong that differs from more others; if it is as many, either may be.
fn own_fault(offsets: &[ClockOffset]) -> Option<ClockOffset> {
    let apart = |one: i64, other: i64| Duration::from_millis(one.abs_diff(other)) > TOLERANCE;
    let differing = |ahead_ms: i64| {
        let others = offsets.iter().map(|offset| offset.ahead_ms);
        let with_me = std::iter::once(0).chain(others);
        with_me.filter(|other| apart(*other, ahead_ms)).count()
    };
    let mine = differing(0);
    let apart = offsets.iter().filter(|offset| offset.differs);
    let as_wrong = apart.filter(|offset| differing(offset.ahead_ms) <= mine);
    as_wrong.copied().max_by_key(|offset| offset.ahead_ms.abs())
}

#[cfg(test)]
mod tests;
