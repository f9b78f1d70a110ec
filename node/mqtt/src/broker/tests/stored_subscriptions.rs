//! The rows of a persistent session's subscriptions, and the requests that need no commit.

use umbel_core::message::Qos;
use umbel_storage::{Ledger as _, ProposeError, Table, memory::MemoryLedger};

use super::{
    fixture::{Client, Fixture, ServerPacket, V5, connect_as},
    homes::{receive_at_least, subscribe},
    net::{TestCluster, eventually},
};
use crate::broker::Broker;

fn row_count(ledger: &MemoryLedger) -> usize {
    let shards = (0..ledger.shards()).map(umbel_core::ids::ShardId);
    let pages = shards.map(|shard| ledger.scan(shard, Table::Subscription, &[], None, 1_000));
    pages.map(|page| page.expect("readable").len()).sum()
}

fn subscriptions(broker: &Broker, client: &str) -> Vec<(String, Qos)> {
    let views = broker.subscriptions(&umbel_core::ids::ClientId::parse(client).expect("valid"));
    let views = views.unwrap_or_default().into_iter();
    views.map(|view| (view.filter, view.qos)).collect()
}

/// Returns the reader's filters, which must be the same after a crash.
fn stored_filters(world: &Fixture) -> Vec<String> {
    let stored = subscriptions(&world.crash().broker, "reader");
    assert_eq!(stored, subscriptions(&world.broker, "reader"));
    stored.into_iter().map(|(filter, _)| filter).collect()
}

async fn reader(world: &Fixture) -> Client {
    world.connect(connect_as("reader", V5).persistent()).await
}

#[tokio::test]
async fn only_a_changed_subscription_is_committed() {
    let world = Fixture::new();
    reader(&world).await.subscribe("a", Qos::AtLeastOnce);
    let world = world.crash();
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.retain("a", "retained");
    let mut reader = reader(&world).await;
    assert_eq!(reader.payloads(), ["retained"]);

    let before = world.ledger.proposals();
    assert_eq!(reader.unsubscribe("b").len(), 1);
    subscribe(&mut reader, "b", Qos::AtMostOnce).await;
    subscribe(&mut reader, "b", Qos::AtMostOnce).await;
    assert_eq!(world.ledger.proposals(), before + 1);
    reader.subscribe_with("b", Some(7), |options| options.qos = Qos::AtMostOnce);
    subscribe(&mut reader, "b", Qos::AtLeastOnce).await;
    assert_eq!(world.ledger.proposals(), before + 3);
    assert_eq!(stored_filters(&world), ["a", "b"]);
    assert_eq!(row_count(&world.ledger), 1);

    let mut packets = reader.subscribe("a", Qos::AtLeastOnce);
    if packets.len() < 2 {
        packets.extend(receive_at_least(&mut reader, 1).await);
    }
    assert_eq!(packets.len(), 2, "the retained message is sent again");
}

#[tokio::test]
async fn a_repeated_subscription_waits_for_the_first_commit() {
    let world = Fixture::new();
    let mut reader = reader(&world).await;
    world.ledger.hold();
    assert_eq!(reader.subscribe("a", Qos::AtLeastOnce), []);
    assert_eq!(reader.subscribe("a", Qos::AtLeastOnce), []);
    assert_eq!(world.ledger.held_proposal_count(), 1);

    let mut successor = self::reader(&world).await;
    assert_eq!(successor.subscribe("a", Qos::AtLeastOnce), []);
    world.ledger.release();
    let packets = receive_at_least(&mut successor, 1).await;
    assert_eq!(packets, [ServerPacket::SubAck(1, vec![1])]);
}

#[tokio::test(start_paused = true)]
async fn no_request_skips_its_commit_after_a_write_with_unknown_outcome() {
    for filter_count in [1, 40] {
        let world = Fixture::new();
        let mut reader = reader(&world).await;
        for number in 0..filter_count {
            subscribe(&mut reader, &format!("{number:0200}"), Qos::AtLeastOnce).await;
        }

        world.ledger.drop_responses(true);
        reader.subscribe("rejected", Qos::AtLeastOnce);
        reader.lose_connection().await;
        world.ledger.drop_responses(false);
        assert_eq!(subscriptions(&world.broker, "reader").len(), filter_count);

        let packets = self::reader(&world).await.unsubscribe("rejected");
        assert_eq!(packets, [ServerPacket::UnsubAck(1, vec![0x11])]);
        assert_eq!(stored_filters(&world).len(), filter_count);
    }
}

#[tokio::test]
async fn a_rejected_change_does_not_undo_one_that_is_still_committing() {
    let world = Fixture::new();
    let mut reader = reader(&world).await;
    world.ledger.hold();
    reader.subscribe("a", Qos::AtLeastOnce);
    world.ledger.inject_error(Some(ProposeError::StorageFull));
    reader.subscribe("a", Qos::ExactlyOnce);
    world.ledger.inject_error(None);
    reader.subscribe("a", Qos::ExactlyOnce);
    world.ledger.release();

    let packets = receive_at_least(&mut reader, 3).await;
    let expected = [(1, 1), (2, 0x97), (3, 0x97)];
    assert_eq!(
        packets,
        expected.map(|(id, code)| ServerPacket::SubAck(id, vec![code]))
    );
    assert_eq!(stored_filters(&world), ["a"]);
}

#[tokio::test]
async fn a_session_that_outgrows_its_list_writes_one_row_per_change() {
    let world = Fixture::new();
    let mut client = reader(&world).await;
    let filter = |number| format!("{number:0200}");
    for number in 0..30 {
        subscribe(&mut client, &filter(number), Qos::AtLeastOnce).await;
        let rows = if number < 20 { 1 } else { number + 1 };
        assert_eq!(row_count(&world.ledger), rows);
    }

    let world = world.crash();
    let mut client = reader(&world).await;
    let before = world.ledger.writes();
    for number in 1..30 {
        client.unsubscribe(&filter(number));
    }
    assert_eq!(world.ledger.writes(), before + 29);
    assert_eq!(stored_filters(&world), [filter(0)]);
}

#[tokio::test]
async fn a_session_has_the_rows_of_the_previous_release_until_the_upgrade_is_final() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "reader");
    net.node(1).nodes.set_upgraded(false);
    let mut reader = net.connect(1, connect_as(&name, V5).persistent()).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    subscribe(&mut reader, "b", Qos::AtLeastOnce).await;
    assert_eq!(row_count(&net.ledger), 2);

    let shard = umbel_core::ids::ShardId::for_key(&name, net.ledger.shards());
    net.move_shard(shard, 2);
    subscribe(&mut reader, "a", Qos::ExactlyOnce).await;
    net.move_shard(shard, 1);
    let expected = [("a", Qos::ExactlyOnce), ("b", Qos::AtLeastOnce)];
    let expected = expected.map(|(filter, qos)| (filter.to_owned(), qos));
    eventually("the first owner has loaded both", || {
        subscriptions(net.broker(1), &name) == expected
    })
    .await;
}
