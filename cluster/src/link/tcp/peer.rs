//! State of one peer in the address book: outbound connections and reachability.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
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
    conn::{CloseReason, Conn},
    failure_detector::FailureDetector,
    handshake::Lane,
};

/// Time for which a peer counts as stopped after its `Goaway`. A stopped pod has no port that could refuse.
const GOAWAY_LIFETIME: Duration = Duration::from_mins(5);

pub(super) struct Remote {
    pub(super) node: NodeId,
    lanes: [ArcSwapOption<Conn>; Lane::ALL.len()],
    detector: Mutex<FailureDetector>,
    addresses: Mutex<Vec<String>>,
    /// An address learned from a seed or the peer's hello. The address book may be stale.
    discovered_address: Mutex<Option<SocketAddr>>,
    /// Remote address of the current link.
    link_address: Mutex<Option<SocketAddr>>,
    /// The peer was sent a message since the last keepalive check.
    is_used: AtomicBool,
    /// The peer closed a lane of the last link.
    has_closed: AtomicBool,
    goaway_at: Mutex<Option<Instant>>,
    /// Signals that fast failure detection may be needed again.
    pub(super) wakeup: Notify,
    /// Number of times the peer has connected to this node.
    inbound_connects: AtomicU64,
    /// Triggers an immediate reconnect.
    pub(super) reconnect: Notify,
    /// Set when the peer leaves the address book.
    dropped: watch::Sender<bool>,
    /// Signals that the reachability may have changed.
    reachability_changed: Arc<Notify>,
}

impl Remote {
    pub(super) fn new(
        node: NodeId,
        addresses: Vec<String>,
        reachability_changed: Arc<Notify>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            lanes: Default::default(),
            detector: Mutex::new(FailureDetector::new(Instant::now())),
            addresses: Mutex::new(addresses),
            discovered_address: Mutex::new(None),
            link_address: Mutex::new(None),
            is_used: AtomicBool::new(false),
            has_closed: AtomicBool::new(false),
            goaway_at: Mutex::new(None),
            wakeup: Notify::new(),
            inbound_connects: AtomicU64::new(0),
            reconnect: Notify::new(),
            dropped: watch::Sender::new(false),
            reachability_changed,
        })
    }

    /// The listed addresses, followed by the discovered one.
    pub(super) fn addresses(&self) -> Vec<String> {
        let mut addresses = self.addresses.lock().clone();
        let discovered = self
            .discovered_address
            .lock()
            .map(|socket| socket.to_string());
        addresses.extend(discovered.filter(|discovered| !addresses.contains(discovered)));
        addresses
    }

    /// Records a discovered address. Returns `true` if it is new.
    pub(super) fn add_discovered_address(&self, address: SocketAddr) -> bool {
        let is_unspecified = address.port() == 0 || address.ip().is_unspecified();
        let is_known = is_unspecified || self.addresses().contains(&address.to_string());
        if !is_known {
            *self.discovered_address.lock() = Some(address);
            self.reconnect.notify_one();
        }
        !is_known
    }

    pub(super) fn set_link_address(&self, address: Option<SocketAddr>) {
        *self.link_address.lock() = address;
    }

    /// Returns `true` if the peer is connected at this listed address, so no other node can be
    /// there. A discovered address may be a load balancer.
    pub(super) fn is_linked_at_listed_address(&self, address: SocketAddr) -> bool {
        *self.link_address.lock() == Some(address)
            && *self.discovered_address.lock() != Some(address)
    }

    /// Updates the listed addresses.
    pub(super) fn set_addresses(&self, addresses: &[String]) {
        let mut current = self.addresses.lock();
        if *current != addresses {
            addresses.clone_into(&mut current);
            self.reconnect.notify_one();
        }
    }

    /// Closes all connections and stops reconnecting.
    pub(super) fn mark_dropped(&self, reason: &'static str) {
        self.dropped.send_replace(true);
        self.close_connections(reason);
    }

    /// Waits until the peer leaves the address book.
    pub(super) async fn wait_until_dropped(&self) {
        drop(
            self.dropped
                .subscribe()
                .wait_for(|is_dropped| *is_dropped)
                .await,
        );
    }

    /// Closes all connections to the peer.
    pub(super) fn close_connections(&self, reason: &'static str) {
        for conn in self.conns() {
            conn.close(reason);
        }
    }

    /// All established connections to the peer.
    pub(super) fn conns(&self) -> impl Iterator<Item = Arc<Conn>> {
        self.lanes.iter().filter_map(ArcSwapOption::load_full)
    }

    /// Returns a lane's connection for sending.
    pub(super) fn conn(&self, lane: Lane) -> Result<Arc<Conn>, PeerError> {
        if lane != Lane::Control && !self.is_used.swap(true, Ordering::Relaxed) {
            self.wakeup.notify_one();
        }
        self.lanes
            .get(lane as usize - 1)
            .and_then(ArcSwapOption::load_full)
            .ok_or(PeerError::NotConnected(self.node))
    }

    /// Returns and clears the flag that the peer was sent a message.
    pub(super) fn take_used(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    /// Installs a lane's connection.
    pub(super) fn up(&self, lane: Lane, boot: Boot, conn: &Arc<Conn>) {
        if let Some(slot) = self.lanes.get(lane as usize - 1) {
            slot.store(Some(Arc::clone(conn)));
        }
        self.has_closed.store(false, Ordering::Relaxed);
        *self.goaway_at.lock() = None;
        self.detector.lock().on_lane_up(lane, boot);
        self.reachability_changed.notify_one();
    }

    /// Removes a lane's connection and fails its pending requests.
    pub(super) fn down(&self, lane: Lane, conn: &Conn, reason: &CloseReason) {
        if let Some(slot) = self.lanes.get(lane as usize - 1) {
            slot.store(None);
        }

        self.detector
            .lock()
            .on_lane_down(lane, reason.is_reset(), Instant::now());
        self.has_closed
            .fetch_or(reason.is_closed_by_peer(), Ordering::Relaxed);
        if matches!(reason, CloseReason::Goaway(_)) {
            *self.goaway_at.lock() = Some(Instant::now());
        }

        conn.outbox.close();
        self.reachability_changed.notify_one();
    }

    pub(super) fn has_stopped(&self) -> bool {
        let is_announced = self
            .goaway_at
            .lock()
            .is_some_and(|at| at.elapsed() < GOAWAY_LIFETIME);
        is_announced || self.has_closed.load(Ordering::Relaxed) && self.detector.lock().is_refused()
    }

    /// Records a failed dial.
    pub(super) fn failed(&self, is_refused: bool) {
        self.detector
            .lock()
            .on_dial_failed(is_refused, Instant::now());
        self.reachability_changed.notify_one();
    }

    pub(super) fn record_inbound_connect(&self) {
        self.inbound_connects.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn inbound_connects(&self) -> u64 {
        self.inbound_connects.load(Ordering::Relaxed)
    }

    /// Handles an inbound hello. Closes connections to an earlier boot.
    pub(super) fn observe_boot(&self, boot: Boot) {
        if self.detector.lock().observe_boot(boot, Instant::now()) {
            self.close_connections("the peer restarted");
        }
        self.reachability_changed.notify_one();
        self.reconnect.notify_one();
    }

    /// Returns the peer's status and the time of its next timeout.
    pub(super) fn status(&self, timing: &Timing, now: Instant) -> (Peer, Option<Instant>) {
        let mut detector = self.detector.lock();
        let peer = Peer {
            node: self.node,
            reachability: detector.update_reachability(timing, now),
            boot: detector.boot(),
        };
        (peer, detector.changes_at(timing))
    }
}
