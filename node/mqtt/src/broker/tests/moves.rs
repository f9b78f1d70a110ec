//! Acknowledged messages arrive even if a shard moves during delivery.

use std::sync::Arc;

use umbel_actors::ports::Outbox;
use umbel_core::{
    ids::{ClientId, NodeId, ShardId, Term},
    message::Qos,
};
use umbel_storage::{Boot, Reachability, Table};

use super::{
    fixture::{ServerPacket, V5, connect_as},
    homes::{durable, payloads, receive_at_least, subscribe, take},
    net::{SHARDS, TestCluster, eventually, message, payloads_of},
};
use crate::broker::{
    PublishError,
    peers::home::{Attach, ConnectionRef, SessionRequest, SessionResponse, Stage},
};

fn shard_of(key: &str) -> ShardId {
    ShardId::for_key(key, SHARDS)
}

/// Lets all runnable tasks make progress.
async fn run_pending_tasks() {
    for _ in 0..100 {
        // Reads run on blocking threads.
        tokio::task::spawn_blocking(std::thread::yield_now)
            .await
            .expect("no panic");
        tokio::task::yield_now().await;
    }
}

/// Publishes on node 1, and moves the shard between the proposal and its result.
async fn publish_while_it_leaves(
    net: &TestCluster,
    shard: ShardId,
    topic: &str,
    payload: &str,
    qos: Qos,
) {
    assert_eq!(net.owner(shard).node, NodeId(1));
    net.ledger.hold();
    let broker = Arc::clone(net.broker(1));
    let outgoing = message(topic, payload, qos);
    let published = tokio::spawn(async move { broker.publish_external(outgoing).await });
    eventually("the message is proposed", || {
        net.ledger.held_proposal_count() > 0
    })
    .await;

    net.move_shard(shard, 2);
    net.ledger.release();
    assert_eq!(published.await.expect("no panic"), Ok(()));
}

/// G1: a message of a device's own topics, such as a delta, follows the device's session to the next owner.
#[tokio::test]
async fn own_topic_messages_follow_the_session_to_the_next_owner() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let net = TestCluster::new(3).await;
        let name = net.name_at(1, "device");
        let topic = format!("$aws/things/{name}/shadow/update/delta");
        let mut device = net.connect(3, durable(&name)).await;
        subscribe(&mut device, &topic, qos).await;
        net.converged().await;
        publish_while_it_leaves(&net, shard_of(&name), &topic, "delta", qos).await;
        assert_eq!(payloads_of(&mut device, 1).await, ["delta"]);
        assert!(device.payloads().is_empty(), "once");
    }
}

/// A client that subscribes to its own topics and to those of all devices gets one message.
#[tokio::test]
async fn overlapping_subscriptions_get_a_rerouted_message_once() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(1, "device");
    let topic = format!("umbel/devices/{name}/x");
    let mut device = net.connect(3, durable(&name)).await;
    subscribe(&mut device, &topic, Qos::AtLeastOnce).await;
    subscribe(&mut device, "umbel/devices/+/x", Qos::AtLeastOnce).await;
    net.converged().await;
    publish_while_it_leaves(&net, shard_of(&name), &topic, "1", Qos::AtLeastOnce).await;
    let end = net
        .broker(2)
        .publish_external(message(&topic, "2", Qos::AtLeastOnce));
    assert_eq!(end.await, Ok(()));
    assert_eq!(payloads_of(&mut device, 2).await, ["1", "2"]);
}

/// G1: if a member's shard moves during delivery, the member gets the message at the new owner, or
/// another member does.
#[tokio::test]
async fn a_shared_message_survives_a_shard_move() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let net = TestCluster::new(3).await;
        let name = net.name_at(1, "member");
        let mut member = net.connect(1, durable(&name)).await;
        subscribe(&mut member, "$share/g/a", qos).await;
        net.converged().await;
        publish_while_it_leaves(&net, shard_of(&name), "a", "job", qos).await;
        assert_eq!(payloads_of(&mut member, 1).await, ["job"]);
        assert!(member.payloads().is_empty(), "once");
    }
}

/// F9: a node that lost and regained a shard without noticing must not report that it has no
/// subscribers.
#[tokio::test]
async fn a_node_that_lost_a_shard_and_has_it_again_reads_it_before_it_answers() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(1, "reader");
    let shard = shard_of(&name);
    net.move_shard_without_notifying(shard, 2, 1);
    let mut reader = net.connect(2, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    eventually("the third node knows", || net.broker(3).routes_len() == 1).await;

    net.move_shard_without_notifying(shard, 1, 1);
    let broker = Arc::clone(net.broker(3));
    let outgoing = message("a", "x", Qos::AtLeastOnce);
    let published = tokio::spawn(async move { broker.publish_external(outgoing).await });
    // The delivery fails until node 1 learns that it owns the shard again.
    eventually("it was asked", || {
        published.is_finished() || net.broker(3).waiting_for_owners() > 0
    })
    .await;

    net.node(1).nodes.set_owner(shard, Some(net.owner(shard)));
    assert_eq!(published.await.expect("no panic"), Ok(()));
    assert_eq!(payloads_of(&mut reader, 1).await, ["x"]);
}

/// A session that is still loading must not get the message directly, because the queued retry
/// delivers it.
#[tokio::test]
async fn a_message_for_a_loading_session_arrives_once() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    let shard = shard_of(&name);
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::ExactlyOnce).await;
    net.converged().await;

    // The last table that recovery reads.
    net.read_slowly(shard, Table::Retained, true);
    net.move_shard(shard, 2);
    eventually("the new owner has partly loaded the shard", || {
        net.broker(2).totals().subscriptions == 1
    })
    .await;

    let broker = Arc::clone(net.broker(2));
    let outgoing = message("a", "once", Qos::ExactlyOnce);
    let published = tokio::spawn(async move { broker.publish_external(outgoing).await });
    eventually("it waits", || net.broker(2).waiting_for_owners() > 0).await;
    net.read_slowly(shard, Table::Retained, false);
    assert_eq!(published.await.expect("no panic"), Ok(()));

    let end = message("a", "end", Qos::ExactlyOnce);
    assert_eq!(net.broker(2).publish_external(end).await, Ok(()));
    let received = take(&mut reader, 2).await;
    assert_eq!(payloads(&received), ["once", "end"]);
}

/// F3: an owner that is reelected while it still loads the previous term loads the sessions once.
#[tokio::test]
async fn consecutive_terms_load_the_sessions_sequentially() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    let shard = shard_of(&name);
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    net.converged().await;

    let first_term = Term(net.owner(shard).term.0 + 1);
    net.stall(shard, first_term);
    net.move_shard(shard, 2);
    eventually("the first term begins", || {
        net.stalled(shard, first_term) == 1
    })
    .await;
    net.move_shard(shard, 2);
    // the second would be done by now if it did not wait for the first
    run_pending_tasks().await;
    net.resume(shard, first_term).await;
    eventually("the sessions are loaded in the second term", || {
        net.broker(2).is_shard_ready(shard)
    })
    .await;
    run_pending_tasks().await;

    let outgoing = message("a", "x", Qos::AtLeastOnce);
    assert_eq!(net.broker(2).publish_external(outgoing).await, Ok(()));
    assert_eq!(payloads_of(&mut reader, 1).await, ["x"]);
}

/// A subscription made during a shard move is stored by the next owner.
#[tokio::test]
async fn a_failed_subscribe_is_retried_at_the_next_owner() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(1, "reader");
    let shard = shard_of(&name);
    let mut reader = net.connect(3, durable(&name)).await;

    let term = net.owner(shard).term;
    net.stall(shard, term);
    assert_eq!(reader.subscribe("a", Qos::AtLeastOnce), []);
    eventually("it is proposed", || net.stalled(shard, term) == 1).await;
    net.move_shard(shard, 2);
    net.resume(shard, term).await;

    let packets = receive_at_least(&mut reader, 1).await;
    assert!(
        matches!(&packets[..], [ServerPacket::SubAck(_, codes)] if codes == &[1]),
        "{packets:?}"
    );

    net.converged().await;
    let packets = message("a", "x", Qos::AtLeastOnce);
    assert_eq!(net.broker(1).publish_external(packets).await, Ok(()));
    assert_eq!(payloads_of(&mut reader, 1).await, ["x"]);
}

/// A node that cannot reach all peers must not report "no matching subscribers".
#[tokio::test]
async fn a_partitioned_node_does_not_report_no_subscribers() {
    let net = TestCluster::new(2).await;
    let mut writer = net.connect(1, connect_as("writer", V5)).await;
    let mut puback_code = || match &writer.publish("nobody", "x", Qos::AtLeastOnce)[..] {
        [ServerPacket::PubAck(_, code)] => *code,
        other => panic!("{other:?}"),
    };
    let mut codes = vec![puback_code()];
    for reachability in [Reachability::Unreachable, Reachability::Gone] {
        net.break_link(1, 2, reachability);
        eventually("it notices", || !net.broker(1).sees_all_subscriptions()).await;
        codes.push(puback_code());
        net.heal(1, 2);
        eventually("it is over", || net.broker(1).sees_all_subscriptions()).await;
        codes.push(puback_code());
    }
    assert_eq!(codes, [0x10, 0, 0x10, 0, 0x10]);
}

/// G1: the shard leaves between the table lookup and the router lookup.
#[tokio::test]
async fn a_message_follows_a_shard_that_moves_during_the_lookup() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        for filter in ["umbel/devices/+/x", "$share/g/umbel/devices/+/x"] {
            let net = TestCluster::new(3).await;
            let device = net.name_at(1, "device");
            let mut names = (0..).map(|number| net.name_at(1, &format!("reader{number}-")));
            let name = names.find(|name| shard_of(name) != shard_of(&device));
            let name = name.expect("one of many");
            let mut reader = net.connect(3, durable(&name)).await;
            subscribe(&mut reader, filter, qos).await;
            net.converged().await;

            let (links, ledger) = (Arc::clone(&net.links), net.ledger.clone());
            let nodes = Arc::clone(&net.node(1).nodes);
            let (broker, shard) = (Arc::clone(net.broker(1)), shard_of(&name));
            net.on_term_check(1, shard_of(&device), move || {
                let owner = links.move_shard(&ledger, shard, NodeId(2));
                nodes.set_owner(shard, Some(owner));
                broker.follow_shards();
            });

            let outgoing = message(&format!("umbel/devices/{device}/x"), "x", qos);
            let published = net.broker(1).publish_external(outgoing);
            let mut published = std::pin::pin!(published);
            // Poll before any other task runs.
            let first_poll = futures_util::poll!(&mut published);
            assert!(first_poll.is_pending(), "it waits for the next owner");

            for node in &net.sites {
                node.nodes.set_owner(shard, Some(net.owner(shard)));
            }
            assert_eq!(published.await, Ok(()));
            assert_eq!(payloads_of(&mut reader, 1).await, ["x"], "{filter}");
            assert!(reader.payloads().is_empty(), "once");
        }
    }
}

/// F3: a will or delta waits longer for the next owner than a client's message, which the client
/// can resend.
#[tokio::test]
async fn cluster_messages_wait_longer_for_an_owner() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    let shard = shard_of(&name);
    let mut reader = net.connect(2, durable(&name)).await;
    for filter in ["will", "said"] {
        subscribe(&mut reader, filter, Qos::AtLeastOnce).await;
    }
    net.converged().await;

    net.node(2).nodes.set_owner(shard, None);
    let will = message("will", "will", Qos::AtLeastOnce);
    let will_task = tokio::spawn(net.broker(2).publish(Arc::new(will)));
    let external = message("said", "said", Qos::AtLeastOnce);
    let refused = net.broker(2).publish_external(external).await;
    assert_eq!(refused, Err(PublishError::Unavailable));
    assert!(!will_task.is_finished());

    net.node(2).nodes.set_owner(shard, Some(net.owner(shard)));
    will_task.await.expect("no panic");
    assert_eq!(payloads_of(&mut reader, 1).await, ["will"]);
}

/// Of two overlapping attach attempts only one succeeds, so no message is in flight twice.
#[tokio::test]
async fn an_interleaved_attach_attempt_is_retried() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    let client = ClientId::parse(&name).expect("an id");
    let mut reader = net.connect(2, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    net.converged().await;

    let outgoing = message("a", "x", Qos::AtLeastOnce);
    assert_eq!(net.broker(1).publish_external(outgoing).await, Ok(()));
    eventually("it came", || !reader.messages().is_empty()).await;

    let view = net
        .broker(2)
        .client(&client)
        .and_then(|view| view.connection);
    let epoch = view.expect("connected").epoch;
    let attempt = |generation| {
        SessionRequest::Attach(Box::new(Attach {
            connection: ConnectionRef {
                client: client.clone(),
                epoch,
            },
            generation,
            boot: Boot(1),
            is_fresh: false,
            window: 10,
            unacknowledged: vec![(1 << 32, Stage::Sent)],
            highest_pushed: 1 << 32,
            sent_before: None,
        }))
    };

    let (broker, older) = (Arc::clone(net.broker(1)), attempt(100));
    net.on_read(1, shard_of(&name), move || {
        drop(broker.handle_session_request(NodeId(2), older));
    });
    let newer = net
        .broker(1)
        .handle_session_request(NodeId(2), attempt(101))
        .await;
    assert!(matches!(newer, SessionResponse::NotOwner), "{newer:?}");
    assert_eq!(net.broker(1).totals().inflight, 1);

    let newer = net
        .broker(1)
        .handle_session_request(NodeId(2), attempt(102))
        .await;
    assert!(matches!(newer, SessionResponse::Attached(_)), "{newer:?}");
    assert_eq!(net.broker(1).totals().inflight, 1);
}
