//! A peer of the address book: this node's connections to it, and what it thinks of it.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use umbel_core::ids::NodeId;
use umbel_storage::{
    PeerError,
    nodes::{Boot, Peer},
};

use super::{
    super::Timing,
    conn::{Conn, End},
    failure_detector::FailureDetector,
    handshake::Lane,
};

/// A peer.
pub(super) struct Remote {
    pub(super) node: NodeId,
    lanes: [ArcSwapOption<Conn>; Lane::ALL.len()],
    detector: Mutex<FailureDetector>,
    addresses: Mutex<Vec<String>>,
    /// Where a seed led to it, or where it said it listens. Kept beside the book, which may go on naming where it was.
    found: Mutex<Option<SocketAddr>>,
    /// Where the link to it leads, while there is one.
    linked: Mutex<Option<SocketAddr>>,
    /// Something was asked of it since this was last looked at.
    is_asked: AtomicBool,
    /// It may have to be watched closely again.
    pub(super) roused: Notify,
    /// How often it has opened its link to this node.
    calls: AtomicU64,
    /// A reason to try again now.
    pub(super) kick: Notify,
    /// Not in the book any more.
    dropped: watch::Sender<bool>,
    /// Tells that the detector may have changed.
    changed: Arc<Notify>,
}

impl Remote {
    pub(super) fn new(node: NodeId, addresses: Vec<String>, changed: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            node,
            lanes: Default::default(),
            detector: Mutex::new(FailureDetector::new(Instant::now())),
            addresses: Mutex::new(addresses),
            found: Mutex::new(None),
            linked: Mutex::new(None),
            is_asked: AtomicBool::new(false),
            roused: Notify::new(),
            calls: AtomicU64::new(0),
            kick: Notify::new(),
            dropped: watch::Sender::new(false),
            changed,
        })
    }

    /// Where it is said to be, and where it was found.
    pub(super) fn addresses(&self) -> Vec<String> {
        let mut addresses = self.addresses.lock().clone();
        let found = self.found.lock().map(|socket| socket.to_string());
        addresses.extend(found.filter(|found| !addresses.contains(found)));
        addresses
    }

    /// It answered at this address. `true`: that is news.
    pub(super) fn found_at(&self, socket: SocketAddr) -> bool {
        let is_useless = socket.port() == 0 || socket.ip().is_unspecified();
        let is_known = is_useless || self.addresses().contains(&socket.to_string());
        if !is_known {
            *self.found.lock() = Some(socket);
            self.kick.notify_one();
        }
        !is_known
    }

    /// The link to it leads there now, or nowhere.
    pub(super) fn set_linked(&self, socket: Option<SocketAddr>) {
        *self.linked.lock() = socket;
    }

    /// Whether it is linked at this address by the book, so that no other node can be there. Where it was only found, a
    /// balancer may lead to others, too.
    pub(super) fn occupies(&self, socket: SocketAddr) -> bool {
        *self.linked.lock() == Some(socket) && *self.found.lock() != Some(socket)
    }

    /// It is said to be elsewhere.
    pub(super) fn moved(&self, addresses: &[String]) {
        let mut known = self.addresses.lock();
        if *known != addresses {
            addresses.clone_into(&mut known);
            self.kick.notify_one();
        }
    }

    /// It is not in the book any more: its connections end, and no more are made.
    pub(super) fn leave(&self, why: &'static str) {
        self.dropped.send_replace(true);
        self.cut(why);
    }

    /// Waits until it is out of the book.
    pub(super) async fn left(&self) {
        drop(self.dropped.subscribe().wait_for(|left| *left).await);
    }

    /// Ends all connections to it.
    pub(super) fn cut(&self, why: &'static str) {
        for conn in self.conns() {
            conn.cut(why);
        }
    }

    /// All connections to it that are up.
    pub(super) fn conns(&self) -> impl Iterator<Item = Arc<Conn>> {
        self.lanes.iter().filter_map(ArcSwapOption::load_full)
    }

    /// The connection of a lane, to ask something.
    pub(super) fn conn(&self, lane: Lane) -> Result<Arc<Conn>, PeerError> {
        if lane != Lane::Control && !self.is_asked.swap(true, Ordering::Relaxed) {
            self.roused.notify_one();
        }
        self.lanes
            .get(lane as usize - 1)
            .and_then(ArcSwapOption::load_full)
            .ok_or(PeerError::NotConnected(self.node))
    }

    /// Whether something was asked of it since this was last called.
    pub(super) fn take_asked(&self) -> bool {
        self.is_asked.swap(false, Ordering::Relaxed)
    }

    /// A connection works from here on.
    pub(super) fn up(&self, lane: Lane, boot: Boot, conn: &Arc<Conn>) {
        if let Some(place) = self.lanes.get(lane as usize - 1) {
            place.store(Some(Arc::clone(conn)));
        }
        self.detector.lock().up(lane, boot);
        self.changed.notify_one();
    }

    /// It does not any more; what waits on it is told.
    pub(super) fn down(&self, lane: Lane, conn: &Conn, end: &End) {
        if let Some(place) = self.lanes.get(lane as usize - 1) {
            place.store(None);
        }
        self.detector
            .lock()
            .down(lane, end.is_reset(), Instant::now());
        conn.outbox.close();
        self.changed.notify_one();
    }

    /// No connection could be made.
    pub(super) fn failed(&self, refused: bool) {
        self.detector.lock().failed(refused, Instant::now());
        self.changed.notify_one();
    }

    /// It has opened its link to this node.
    pub(super) fn called(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// How often it has.
    pub(super) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// It has introduced itself on a connection of its own. What leads to an older life of it leads nowhere.
    pub(super) fn heard(&self, boot: Boot) {
        if self.detector.lock().heard(boot, Instant::now()) {
            self.cut("the peer restarted");
        }
        self.changed.notify_one();
        self.kick.notify_one();
    }

    /// What others are told about it, and when that changes by itself.
    pub(super) fn seen(&self, timing: &Timing, now: Instant) -> (Peer, Option<Instant>) {
        let mut detector = self.detector.lock();
        let peer = Peer {
            node: self.node,
            reach: detector.reach(timing, now),
            boot: detector.boot(),
        };
        (peer, detector.changes_at(timing))
    }
}
