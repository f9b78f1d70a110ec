//! F12: behavior when all disks are full.

use umbel_actors::ports::Outbox;
use umbel_core::{
    ids::{SessionEpoch, ShardId},
    message::{Message, Qos},
};
use umbel_storage::{Ledger, ProposeError, Table};

use super::{
    homes::{durable, payloads, subscribe, take},
    net::{SHARDS, TestCluster, eventually, message},
};
use crate::broker::{PublishError, rows};

/// The new owner cannot write its generation row, and still serves everything that needs no write.
#[tokio::test]
async fn f12_a_shard_that_moves_while_all_disks_are_full_is_served() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(1, "device");
    let shard = ShardId::for_key(&name, SHARDS);
    let generation = || {
        let row = net.ledger.get(shard, Table::Queue, &rows::generation_key());
        let row = row.expect("healthy").expect("written");
        rows::decode_generation(&row).expect("decodes")
    };
    let state = format!("$aws/things/{name}/shadow/get/accepted");
    let mut device = net.connect(3, durable(&name)).await;
    subscribe(&mut device, &state, Qos::AtMostOnce).await;
    subscribe(&mut device, "jobs", Qos::AtLeastOnce).await;
    net.converged().await;
    // a topic of the same shard
    let retained = Message {
        retain: true,
        ..message(&name, "kept", Qos::AtLeastOnce)
    };
    assert_eq!(net.broker(2).publish_external(retained).await, Ok(()));
    let before = generation();

    net.ledger.inject_error(Some(ProposeError::StorageFull));
    net.move_shard(shard, 2);
    net.converged().await;
    eventually("the device gets its shadow", || {
        let state = message(&state, "state", Qos::AtMostOnce);
        drop(net.broker(1).publish(state.into()));
        device.payloads().contains(&"state".to_owned())
    })
    .await;
    let retained = net.broker(3).retained_list(None, 10).await;
    assert_eq!(retained.expect("readable").messages.len(), 1);
    let job = |payload| {
        net.broker(3)
            .publish_external(message("jobs", payload, Qos::AtLeastOnce))
    };
    assert_eq!(job("refused").await, Err(PublishError::QuotaExceeded));

    // The first successful write includes the generation, so the next owner reuses no sequence
    // number.
    net.ledger.inject_error(None);
    assert_eq!(job("1").await, Ok(()));
    assert_eq!(generation(), before + 1);
    net.move_shard(shard, 3);
    assert_eq!(job("2").await, Ok(()));
    let mut received = Vec::new();
    while received.len() < 2 {
        let batch = take(&mut device, 1).await;
        received.extend(batch.into_iter().filter(|received| received.qos > 0));
    }
    assert_eq!(payloads(&received), ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn g6_a_will_reaches_a_persistent_session_after_a_full_disk_or_a_lost_quorum() {
    let net = TestCluster::new(3).await;
    let mut monitor = net.connect(3, durable(&net.name_at(1, "monitor"))).await;
    subscribe(&mut monitor, "wills", Qos::AtLeastOnce).await;
    net.converged().await;
    for error in [ProposeError::StorageFull, ProposeError::NotOwner] {
        for node in [1, 2] {
            net.ledger.inject_error(Some(error));
            let will = message("wills", "offline", Qos::AtLeastOnce);
            let published = net.broker(node).publish_will(SessionEpoch(1), will.into());
            tokio::time::sleep(std::time::Duration::from_secs(20)).await;
            net.ledger.inject_error(None);
            published.await;
            assert_eq!(payloads(&take(&mut monitor, 1).await), ["offline"]);
        }
    }
}
