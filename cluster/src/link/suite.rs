//! Transport conformance suite. Each test runs over TCP and in memory.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use umbel_core::ids::NodeId;
use umbel_storage::{
    PeerError,
    nodes::{Boot, Peer, Reachability},
};

use super::{BoxFuture, Handler, Limits, Service, Timing, Transport, memory::MemoryNet};

pub(super) const A: NodeId = NodeId(1);
pub(super) const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

/// Generous timeout that only failing tests reach.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A few nodes that know each other.
pub(super) trait TestNetwork: Sized {
    type Node: Transport;

    async fn new(limits: Limits, timing: Timing) -> Self;
    /// Starts or restarts a node and adds it to all address books.
    async fn node(&mut self, node: NodeId, boot: Boot) -> Arc<Self::Node>;
    /// Kills a node.
    async fn stop(&mut self, node: NodeId);
    /// Blocks traffic in one direction.
    fn cut(&mut self, from: NodeId, to: NodeId);
    fn heal(&mut self);
}

pub(super) struct InMemory(MemoryNet);

impl TestNetwork for InMemory {
    type Node = super::memory::MemoryTransport;

    async fn new(limits: Limits, timing: Timing) -> Self {
        Self(MemoryNet::with_config(limits, timing))
    }

    async fn node(&mut self, node: NodeId, boot: Boot) -> Arc<Self::Node> {
        self.0.node(node, boot)
    }

    async fn stop(&mut self, node: NodeId) {
        self.0.stop(node);
    }

    fn cut(&mut self, from: NodeId, to: NodeId) {
        self.0.cut(from, to);
    }

    fn heal(&mut self) {
        self.0.heal();
    }
}

/// Records messages and can hold back responses.
pub(super) struct Recorder {
    entries: Mutex<Vec<Bytes>>,
    entry_added: Notify,
    /// Requests block while this is `false`.
    is_unblocked: watch::Sender<bool>,
    running: AtomicUsize,
    running_max: AtomicUsize,
}

impl Recorder {
    pub(super) fn new(is_unblocked: bool) -> Arc<Self> {
        Arc::new(Self {
            entries: Mutex::default(),
            entry_added: Notify::new(),
            is_unblocked: watch::Sender::new(is_unblocked),
            running: AtomicUsize::new(0),
            running_max: AtomicUsize::new(0),
        })
    }

    fn write(&self, body: Bytes) {
        self.entries.lock().push(body);
        self.entry_added.notify_waiters();
    }

    pub(super) fn release(&self) {
        self.is_unblocked.send_replace(true);
    }

    pub(super) async fn wait_for_entries(&self, count: usize) -> Vec<Bytes> {
        let wait_for_count = async {
            loop {
                let written = self.entry_added.notified();
                let entries = self.entries.lock().clone();
                if entries.len() >= count {
                    return entries;
                }
                written.await;
            }
        };
        timeout(TEST_TIMEOUT, wait_for_count)
            .await
            .expect("entries in time")
    }
}

/// A recording echo handler. A body starting with `!` is rejected with the remaining text, and
/// `panic` panics.
pub(super) struct RecordingHandler(pub(super) Arc<Recorder>);

impl Handler for RecordingHandler {
    fn request(&self, _: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let recorder = Arc::clone(&self.0);
        recorder.write(body.clone());
        Box::pin(async move {
            if let Some(reason) = body.strip_prefix(b"!") {
                return Err(String::from_utf8_lossy(reason).into_owned());
            }
            assert!(&body[..] != b"panic", "deliberate panic");

            let running = recorder.running.fetch_add(1, Ordering::SeqCst) + 1;
            recorder.running_max.fetch_max(running, Ordering::SeqCst);
            drop(
                recorder
                    .is_unblocked
                    .subscribe()
                    .wait_for(|is_unblocked| *is_unblocked)
                    .await,
            );
            recorder.running.fetch_sub(1, Ordering::SeqCst);
            Ok(body)
        })
    }

    fn notice(&self, _: NodeId, body: Bytes) {
        self.0.write(body);
    }
}

pub(super) fn short_timeouts() -> Timing {
    Timing {
        silence_timeout: Duration::from_millis(400),
        gone_after: Duration::from_millis(1200),
        gone_after_refused: Duration::from_millis(300),
    }
}

/// Waits until the node's view of `peer` satisfies `predicate`.
pub(super) async fn wait_for_peer(
    node: &impl Transport,
    peer: NodeId,
    predicate: impl Fn(&Peer) -> bool,
) -> Peer {
    let mut peers = node.peers();
    let find = |peers: &Vec<Peer>| {
        peers
            .iter()
            .find(|p| p.node == peer && predicate(p))
            .copied()
    };
    let result = timeout(TEST_TIMEOUT, peers.wait_for(|peers| find(peers).is_some())).await;
    let Ok(result) = result else {
        panic!("{peer} stays {:?}", node.peers().borrow());
    };
    find(&result.unwrap()).unwrap()
}

pub(super) async fn wait_for_reachability(
    node: &impl Transport,
    peer: NodeId,
    reachability: Reachability,
) -> Peer {
    wait_for_peer(node, peer, |p| p.reachability == reachability).await
}

fn text(content: &str) -> Bytes {
    Bytes::copy_from_slice(content.as_bytes())
}

async fn send_request(
    node: &impl Transport,
    to: NodeId,
    service: Service,
    body: &str,
) -> Result<Bytes, PeerError> {
    node.request(to, service, text(body), TEST_TIMEOUT).await
}

/// Starts two connected nodes. The second records the messages of every service.
pub(super) async fn connected_pair<W: TestNetwork>(
    limits: Limits,
    recorder: &Arc<Recorder>,
) -> (W, Arc<W::Node>, Arc<W::Node>) {
    let mut network = W::new(limits, short_timeouts()).await;
    let a = network.node(A, Boot(1)).await;
    let b = network.node(B, Boot(1)).await;
    for service in Service::ALL {
        b.serve(service, Arc::new(RecordingHandler(Arc::clone(recorder))));
    }

    wait_for_reachability(&*a, B, Reachability::Connected).await;
    wait_for_reachability(&*b, A, Reachability::Connected).await;
    (network, a, b)
}

async fn messages_of_one_service_arrive_in_order<W: TestNetwork>() {
    let recorder = Recorder::new(true);
    let (_network, a, _b) = connected_pair::<W>(Limits::default(), &recorder).await;

    for service in Service::ALL {
        let sent: Vec<Bytes> = (0..500).map(|i| text(&format!("{service} {i}"))).collect();
        let mut responses = Vec::new();
        for (i, body) in sent.iter().enumerate() {
            if i % 3 == 0 {
                a.notify(B, service, body.clone()).unwrap();
            } else {
                responses.push(a.request(B, service, body.clone(), TEST_TIMEOUT));
            }
        }

        assert_eq!(recorder.wait_for_entries(500).await, sent, "{service}");
        for response in responses {
            response.await.unwrap();
        }
        recorder.entries.lock().clear();
    }
}

async fn responses_may_arrive_out_of_order<W: TestNetwork>() {
    let (_network, a, _b) = connected_pair::<W>(Limits::default(), &Recorder::new(false)).await;
    let blocked = a.request(B, Service::Fleet, text("held"), TEST_TIMEOUT);
    assert!(matches!(
        send_request(&*a, B, Service::Fleet, "!no").await,
        Err(PeerError::Refused { .. })
    ));
    drop(blocked);
}

async fn a_refusal_brings_the_handlers_words<W: TestNetwork>() {
    let (_network, a, _b) = connected_pair::<W>(Limits::default(), &Recorder::new(true)).await;
    let result = send_request(&*a, B, Service::Broker, "!not on a Sunday").await;
    let reason = "not on a Sunday".to_owned();
    assert_eq!(result, Err(PeerError::Refused { node: B, reason }));
}

async fn a_service_without_a_handler_rejects_requests<W: TestNetwork>() {
    let (_network, _a, b) = connected_pair::<W>(Limits::default(), &Recorder::new(true)).await;
    let result = send_request(&*b, A, Service::Fleet, "hello").await;
    assert!(matches!(result, Err(PeerError::Refused { node: A, .. })));
}

async fn a_handler_that_panics_leaves_the_outcome_unknown_and_the_link_alive<W: TestNetwork>() {
    let (_network, a, _b) = connected_pair::<W>(Limits::default(), &Recorder::new(true)).await;
    let outcome = send_request(&*a, B, Service::Fleet, "panic").await;
    assert_eq!(outcome, Err(PeerError::Unknown(B)));
    assert_eq!(
        send_request(&*a, B, Service::Fleet, "still").await.unwrap(),
        "still"
    );
}

async fn a_deadline_that_passes_leaves_the_outcome_unknown<W: TestNetwork>() {
    let recorder = Recorder::new(false);
    let (_network, a, _b) = connected_pair::<W>(Limits::default(), &recorder).await;
    let timeout = Duration::from_millis(100);
    let response = a.request(B, Service::Fleet, text("late"), timeout);
    assert_eq!(response.await, Err(PeerError::Unknown(B)));
    recorder.wait_for_entries(1).await;
}

async fn sending_to_a_disconnected_peer_fails<W: TestNetwork>() {
    let recorder = Recorder::new(true);
    let (mut network, a, _b) = connected_pair::<W>(Limits::default(), &recorder).await;
    let to_unknown = send_request(&*a, NodeId(77), Service::Fleet, "hello").await;
    assert_eq!(to_unknown, Err(PeerError::NotConnected(NodeId(77))));
    network.stop(B).await;
    wait_for_reachability(&*a, B, Reachability::Gone).await;
    let to_stopped = send_request(&*a, B, Service::Fleet, "hello").await;
    assert_eq!(to_stopped, Err(PeerError::NotConnected(B)));
    let notification = a.notify(B, Service::Fleet, text("hello"));
    assert_eq!(notification, Err(PeerError::NotConnected(B)));
}

async fn a_full_queue_is_busy_at_once_and_other_services_are_not<W: TestNetwork>() {
    let limits = Limits {
        queue_messages_max: 8,
        requests_max: 2,
        ..Limits::default()
    };
    let recorder = Recorder::new(false);
    let (_network, a, _b) = connected_pair::<W>(limits, &recorder).await;

    let mut pending_responses = Vec::new();
    let mut busy_count = 0;
    for i in 0..100 {
        let mut response = a.request(B, Service::Fleet, text(&i.to_string()), TEST_TIMEOUT);
        match timeout(Duration::ZERO, &mut response).await {
            Ok(result) => {
                assert_eq!(result, Err(PeerError::Busy(B)));
                busy_count += 1;
            },
            Err(_) => pending_responses.push(response),
        }
    }

    assert!(
        (85..=92).contains(&busy_count),
        "{busy_count} of 100 are refused"
    );
    assert!(matches!(
        send_request(&*a, B, Service::Raft, "!heard").await,
        Err(PeerError::Refused { .. })
    ));

    recorder.release();
    for response in pending_responses {
        response.await.unwrap();
    }
    assert!(
        recorder.running_max.load(Ordering::SeqCst) <= 2,
        "two at a time"
    );
}

async fn waiting_bytes_are_bounded<W: TestNetwork>() {
    let limits = Limits {
        queue_bytes_max: 1 << 20,
        requests_max: 1,
        ..Limits::default()
    };
    let (_network, a, _b) = connected_pair::<W>(limits, &Recorder::new(false)).await;

    let body = Bytes::from(vec![7; 400 << 10]);
    let mut pending = Vec::new();
    for _ in 0..10 {
        pending.push(a.request(B, Service::Fleet, body.clone(), TEST_TIMEOUT));
    }

    let mut busy_count = 0;
    for mut pending in pending {
        busy_count +=
            usize::from(timeout(Duration::ZERO, &mut pending).await == Ok(Err(PeerError::Busy(B))));
    }
    assert!(busy_count >= 6, "only {busy_count} of 10 are refused");
}

async fn a_body_above_the_limit_is_refused_before_it_is_sent<W: TestNetwork>() {
    let recorder = Recorder::new(true);
    let (_network, a, _b) = connected_pair::<W>(Limits::default(), &recorder).await;

    let body = Bytes::from(vec![0; Limits::default().body_bytes_max + 1]);
    let result = a
        .request(B, Service::Bulk, body.clone(), TEST_TIMEOUT)
        .await;
    assert!(matches!(result, Err(PeerError::Refused { node: B, .. })));

    let largest_body = body.slice(1..);
    assert_eq!(
        a.request(B, Service::Bulk, largest_body.clone(), TEST_TIMEOUT)
            .await,
        Ok(largest_body)
    );
    assert_eq!(recorder.entries.lock().len(), 1);
}

async fn crash_leaves_in_flight_requests_unknown_and_peer_gone<W: TestNetwork>() {
    let recorder = Recorder::new(false);
    let (mut network, a, _b) = connected_pair::<W>(Limits::default(), &recorder).await;
    let response = a.request(B, Service::Fleet, text("held"), TEST_TIMEOUT);
    recorder.wait_for_entries(1).await;

    network.stop(B).await;
    assert_eq!(response.await, Err(PeerError::Unknown(B)));
    let peer = wait_for_reachability(&*a, B, Reachability::Gone).await;
    assert_eq!(
        peer.boot,
        Some(Boot(1)),
        "the boot of the dead process is kept"
    );
}

async fn a_restarted_peer_is_seen_with_its_new_boot<W: TestNetwork>() {
    let (mut network, a, _b) = connected_pair::<W>(Limits::default(), &Recorder::new(true)).await;
    network.stop(B).await;
    wait_for_peer(&*a, B, |peer| peer.reachability != Reachability::Connected).await;

    let b = network.node(B, Boot(2)).await;
    let recorder = Recorder::new(true);
    b.serve(
        Service::Fleet,
        Arc::new(RecordingHandler(Arc::clone(&recorder))),
    );

    let peer = wait_for_reachability(&*a, B, Reachability::Connected).await;
    assert_eq!(peer.boot, Some(Boot(2)));
    assert_eq!(
        send_request(&*a, B, Service::Fleet, "again").await.unwrap(),
        "again"
    );
    assert_eq!(
        wait_for_reachability(&*b, A, Reachability::Connected)
            .await
            .boot,
        Some(Boot(1))
    );
}

async fn a_one_way_cut_takes_both_directions_down_and_heals<W: TestNetwork>() {
    let recorder = Recorder::new(true);
    let (mut network, a, b) = connected_pair::<W>(Limits::default(), &recorder).await;

    network.cut(A, B);
    let lost_request = a.request(B, Service::Fleet, text("lost"), TEST_TIMEOUT);
    for (node, peer) in [(&a, B), (&b, A)] {
        wait_for_peer(&**node, peer, |peer| {
            peer.reachability != Reachability::Connected
        })
        .await;
        wait_for_reachability(&**node, peer, Reachability::Gone).await;
    }
    assert_eq!(lost_request.await, Err(PeerError::Unknown(B)));
    assert!(recorder.entries.lock().is_empty());

    network.heal();
    for (node, peer) in [(&a, B), (&b, A)] {
        let peer = wait_for_reachability(&**node, peer, Reachability::Connected).await;
        assert_eq!(peer.boot, Some(Boot(1)));
    }
    assert_eq!(
        send_request(&*a, B, Service::Fleet, "back").await.unwrap(),
        "back"
    );
}

async fn a_short_stall_loses_nothing<W: TestNetwork>() {
    let recorder = Recorder::new(true);
    let (mut network, a, _b) = connected_pair::<W>(Limits::default(), &recorder).await;
    network.cut(B, A);
    let response = a.request(B, Service::Fleet, text("slow"), TEST_TIMEOUT);
    recorder.wait_for_entries(1).await;
    // The stall itself.
    sleep(Duration::from_millis(50)).await;
    network.heal();
    assert_eq!(response.await.unwrap(), "slow");
}

async fn a_partition_between_two_leaves_the_third_alone<W: TestNetwork>() {
    let (mut network, a, b) = connected_pair::<W>(Limits::default(), &Recorder::new(true)).await;
    let c = network.node(C, Boot(5)).await;
    for node in [&a, &b] {
        assert_eq!(
            wait_for_reachability(&**node, C, Reachability::Connected)
                .await
                .boot,
            Some(Boot(5))
        );
    }

    network.cut(A, B);
    network.cut(B, A);
    wait_for_reachability(&*a, B, Reachability::Gone).await;

    let actual: BTreeMap<NodeId, Reachability> = c
        .peers()
        .borrow()
        .iter()
        .map(|peer| (peer.node, peer.reachability))
        .collect();
    let expected = [(A, Reachability::Connected), (B, Reachability::Connected)];
    assert_eq!(actual, expected.into_iter().collect());
}

async fn large_bodies_do_not_delay_raft<W: TestNetwork>() {
    let (_network, a, _b) = connected_pair::<W>(Limits::default(), &Recorder::new(true)).await;
    let body = Bytes::from(vec![1; 8 << 20]);
    let bulk: Vec<_> = (0..3)
        .map(|_| a.request(B, Service::Bulk, body.clone(), TEST_TIMEOUT * 6))
        .collect();
    let bulk = tokio::spawn(async move {
        for response in bulk {
            response.await.unwrap();
        }
    });

    let mut max_latency = Duration::ZERO;
    let mut heartbeats = 0;
    while !bulk.is_finished() || heartbeats == 0 {
        let sent_at = tokio::time::Instant::now();
        send_request(&*a, B, Service::Raft, "beat").await.unwrap();
        max_latency = max_latency.max(sent_at.elapsed());
        heartbeats += 1;
        sleep(Duration::from_millis(1)).await;
    }

    bulk.await.unwrap();
    assert!(
        max_latency < Duration::from_millis(500),
        "{max_latency:?} of {heartbeats}"
    );
}

/// Generates one test per behavior for a transport.
macro_rules! suite {
    ($name:ident, $world:ty, $($behaviour:ident),* $(,)?) => {
        mod $name {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $behaviour() {
                super::$behaviour::<$world>().await;
            })*
        }
    };
}

macro_rules! suites {
    ($behaviours:tt) => {
        suites!(@ memory, super::InMemory, $behaviours);
        suites!(@ tcp, crate::link::tcp::tests::OverTcp, $behaviours);
    };
    (@ $name:ident, $world:ty, ($($behaviour:ident),* $(,)?)) => {
        suite!($name, $world, $($behaviour),*);
    };
}

suites!((
    messages_of_one_service_arrive_in_order,
    responses_may_arrive_out_of_order,
    a_refusal_brings_the_handlers_words,
    a_service_without_a_handler_rejects_requests,
    a_handler_that_panics_leaves_the_outcome_unknown_and_the_link_alive,
    a_deadline_that_passes_leaves_the_outcome_unknown,
    sending_to_a_disconnected_peer_fails,
    a_full_queue_is_busy_at_once_and_other_services_are_not,
    waiting_bytes_are_bounded,
    a_body_above_the_limit_is_refused_before_it_is_sent,
    crash_leaves_in_flight_requests_unknown_and_peer_gone,
    a_restarted_peer_is_seen_with_its_new_boot,
    a_one_way_cut_takes_both_directions_down_and_heals,
    a_short_stall_loses_nothing,
    a_partition_between_two_leaves_the_third_alone,
    large_bodies_do_not_delay_raft,
));
