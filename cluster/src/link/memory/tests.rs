//! Delay and partition tests of the in-memory network, with paused time.

use tokio::time::Instant;
use umbel_storage::nodes::Reachability;

use super::{
    super::suite::{A, B, Recorder, RecordingHandler, wait_for_reachability},
    *,
};

const C: NodeId = NodeId(3);
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[tokio::test(start_paused = true)]
async fn a_delay_is_paid_in_each_direction_and_keeps_the_order() {
    let net = MemoryNet::new();
    let (a, b) = (net.node(A, Boot(1)), net.node(B, Boot(1)));
    let diary = Recorder::new(true);
    b.serve(
        Service::Raft,
        Arc::new(RecordingHandler(Arc::clone(&diary))),
    );
    net.set_delay(ms(30));
    net.set_delay_between(B, A, ms(70));
    let sent = Instant::now();
    let first = a.request(B, Service::Raft, Bytes::from_static(b"1"), REQUEST_TIMEOUT);
    net.set_delay_between(A, B, ms(1));
    let second = a.request(B, Service::Raft, Bytes::from_static(b"2"), REQUEST_TIMEOUT);
    first.await.unwrap();
    second.await.unwrap();
    assert!((ms(71)..ms(105)).contains(&sent.elapsed()));
    assert_eq!(diary.wait_for_entries(2).await, [&b"1"[..], b"2"]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_is_noticed_and_healed_at_the_times_of_the_net() {
    let net = MemoryNet::with_config(Limits::default(), Timing::default());
    let (a, b, c) = (
        net.node(A, Boot(1)),
        net.node(B, Boot(1)),
        net.node(C, Boot(1)),
    );
    let started_at = Instant::now();
    net.partition(&[&[A], &[B, C]]);
    wait_for_reachability(&*a, B, Reachability::Unreachable).await;
    assert!((ms(1200)..ms(1250)).contains(&started_at.elapsed()));
    for peer in [B, C] {
        wait_for_reachability(&*a, peer, Reachability::Gone).await;
    }
    assert!((ms(4200)..ms(4250)).contains(&started_at.elapsed()));
    wait_for_reachability(&*b, C, Reachability::Connected).await;
    wait_for_reachability(&*c, B, Reachability::Connected).await;
    net.heal();
    for (node, peer) in [(&a, B), (&b, A), (&c, A)] {
        wait_for_reachability(&**node, peer, Reachability::Connected).await;
    }
    assert!(started_at.elapsed() < ms(4250), "healed at once");
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_node_leaves_all_address_books() {
    let net = MemoryNet::new();
    let a = net.node(A, Boot(1));
    net.node(B, Boot(1));
    wait_for_reachability(&*a, B, Reachability::Connected).await;
    net.forget(B);
    assert!(a.peers().borrow().is_empty());
    net.node(B, Boot(2));
    assert_eq!(
        wait_for_reachability(&*a, B, Reachability::Connected)
            .await
            .boot,
        Some(Boot(2))
    );
}
