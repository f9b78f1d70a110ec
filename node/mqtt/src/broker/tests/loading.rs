//! Sessions that are served while their new owner still loads the shard.

use std::sync::Arc;

use umbel_core::{
    ids::{ClientId, ShardId},
    message::Qos,
};
use umbel_storage::{Ledger as _, Table, Write};

use super::{
    fixture::{ConnectBuilder, ServerPacket, V5, connect_as, messages},
    homes::{receive_at_least, subscribe, take},
    net::{TestCluster, eventually, message, payloads_of},
};
use crate::broker::rows;

fn durable(name: &str) -> ConnectBuilder {
    connect_as(name, V5).persistent()
}

/// Leaves an offline session with one queued message, and moves its shard to node 2. That node
/// reads the rows of all sessions, and then waits before it installs them.
async fn begin_load(net: &TestCluster, name: &str) -> (ShardId, std::sync::mpsc::Sender<()>) {
    let mut reader = net.connect(1, durable(name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    reader.lose_connection().await;
    net.converged().await;
    let queued = message("a", "queued", Qos::AtLeastOnce);
    assert_eq!(net.broker(1).publish_external(queued).await, Ok(()));

    let shard = ShardId::for_key(name, net.ledger.shards());
    let (has_read, resume) = net.pause_after_scan(shard, Table::Subscription);
    net.move_shard(shard, 2);
    has_read.await.expect("the new owner reads the shard");
    (shard, resume)
}

#[tokio::test]
async fn a_connecting_client_waits_only_for_its_own_rows() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    let (shard, resume) = begin_load(&net, &name).await;

    let mut reader = net.connect(1, durable(&name)).await;
    assert_eq!(take(&mut reader, 1).await[0].payload, "queued");
    subscribe(&mut reader, "a", Qos::ExactlyOnce).await;
    assert!(!net.broker(2).is_shard_ready(shard));

    // Other nodes would not learn this filter yet.
    assert_eq!(reader.subscribe("b", Qos::AtLeastOnce), []);
    let broker = Arc::clone(net.broker(1));
    let later = message("a", "later", Qos::ExactlyOnce);
    let published = tokio::spawn(async move { broker.publish_external(later).await });
    eventually("it waits", || net.broker(1).waiting_for_owners() > 0).await;
    assert_eq!(reader.receive(), []);

    drop(resume);
    assert_eq!(published.await.expect("no panic"), Ok(()));
    let mut packets = receive_at_least(&mut reader, 2).await;
    packets.retain(|packet| *packet != ServerPacket::SubAck(2, vec![1]));
    assert_eq!(packets.len(), 1, "{packets:?}");
    let received = messages(packets);
    assert_eq!(
        (received[0].payload.as_str(), received[0].qos),
        ("later", 2)
    );
}

#[tokio::test]
async fn a_session_that_ends_during_the_load_does_not_return() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    let (shard, resume) = begin_load(&net, &name).await;

    let mut clean = net.connect(1, connect_as(&name, V5)).await;
    drop(resume);
    eventually("it is loaded", || net.broker(2).is_shard_ready(shard)).await;
    let totals = net.broker(2).totals();
    assert_eq!((totals.subscriptions, totals.queued), (0, 0));

    subscribe(&mut clean, "a", Qos::AtLeastOnce).await;
    let later = message("a", "later", Qos::AtLeastOnce);
    assert_eq!(net.broker(2).publish_external(later).await, Ok(()));
    assert_eq!(payloads_of(&mut clean, 1).await, ["later"]);
}

#[tokio::test]
async fn a_new_owner_numbers_messages_above_those_that_overflowed_their_generation() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    let shard = ShardId::for_key(&name, net.ledger.shards());
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    reader.lose_connection().await;

    let key = rows::queue_key(&ClientId::parse(&name).expect("valid"), 9 << 32);
    let row = Write::put(Table::Queue, key, rows::encode_released());
    let written = net.ledger.propose(shard, net.owner(shard).term, vec![row]);
    assert_eq!(written.await, Ok(()));
    net.move_shard(shard, 2);
    net.converged().await;

    let later = message("a", "later", Qos::AtLeastOnce);
    assert_eq!(net.broker(2).publish_external(later).await, Ok(()));
    let row = net.ledger.get(shard, Table::Queue, &rows::generation_key());
    assert_eq!(rows::decode_generation(&row.unwrap().unwrap()), Ok(10));
}
