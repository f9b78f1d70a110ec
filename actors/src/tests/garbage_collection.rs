//! The background sweep deletes expired data.

use std::{sync::Arc, time::Duration};

use umbel_core::{
    device::{ClientIdProof, Connect, DisconnectReason, Presence},
    ids::ShardId,
    shadow::Verb,
};
use umbel_storage::{ledger::Ledger as _, table::Table};

use super::{Fixture, client, device, eventually, fast_config, named_shadow_request, request};

const HOUR: Duration = Duration::from_hours(1);

fn rows(world: &Fixture, table: Table) -> usize {
    let scan = |shard| world.ledger.scan(ShardId(shard), table, &[], None, 10_000);
    (0..4)
        .map(|shard| scan(shard).expect("readable").len())
        .sum()
}

/// Connects and disconnects once.
async fn visit(world: &Fixture, id: &str, listener: &str) {
    let request = Connect {
        listener: listener.to_owned(),
        session_expiry: 0,
        ..world.connect_request(None)
    };
    let id = client(id);
    let opened = world.router.connect(&id, request).await;
    let epoch = opened.expect("admitted").epoch;
    let reason = DisconnectReason::ClientInitiated;
    let ended = world.router.disconnect(&id, epoch, reason, None, false);
    ended.await.expect("recorded");
}

#[tokio::test]
async fn unauthenticated_one_off_clients_expire_but_devices_do_not() {
    let mut config = fast_config();
    config.rules.listener_proofs = Arc::new([("open".to_owned(), ClientIdProof::Claim)].into());
    let world = Fixture::new(config).await;
    for number in 0..300 {
        visit(&world, &format!("random-{number}"), "open").await;
    }
    visit(&world, "camera", "mqtts").await;
    visit(&world, "lamp", "open").await;
    let reported = r#"{"state":{"reported":{"on":true}}}"#;
    world.update("lamp", reported).await.expect("taken");
    world.clock.advance(29 * 24 * HOUR);
    eventually("the random client IDs are deleted", || {
        world.clock.advance(HOUR / 10);
        rows(&world, Table::Device) == 2
    })
    .await;
    for id in ["camera", "lamp"] {
        let view = world.router.device(&device(id)).await;
        assert!(view.expect("readable").is_some(), "{id}");
    }
    assert_eq!(world.count(Presence::Offline), 2);
}

#[tokio::test]
async fn only_shadow_tombstones_are_deleted_after_two_days() {
    let world = Fixture::new(fast_config()).await;
    let body = r#"{"state":{"desired":{"a":1}}}"#;
    for number in 0..100 {
        let id = format!("d{number}");
        world.update(&id, body).await.expect("taken");
        let request = named_shadow_request("config", Verb::Update, body);
        world.shadow(&id, request).await.expect("taken");
        let request = request_to_delete(number);
        world.shadow(&id, request).await.expect("taken");
    }
    assert_eq!(rows(&world, Table::Shadow), 200);
    world.clock.advance(47 * HOUR);
    world.outbox.take();
    eventually("the tombstones are deleted", || {
        world.clock.advance(HOUR / 10);
        rows(&world, Table::Shadow) == 100
    })
    .await;
    assert_eq!(rows(&world, Table::ShadowHistory), 100);
    assert!(world.outbox.take().is_empty(), "nothing is published");
    for number in 0..100 {
        let id = device(&format!("d{number}"));
        let page = world.router.list_named(&id, None, 10).await;
        let names = page.expect("readable").names;
        assert_eq!(names.len(), usize::from(number % 2 == 0), "{id}");
    }
}

/// Deletes the classic shadow of even devices and the named shadow of odd ones.
fn request_to_delete(number: u32) -> umbel_core::shadow::Request {
    if number.is_multiple_of(2) {
        request(Verb::Delete, "")
    } else {
        named_shadow_request("config", Verb::Delete, "")
    }
}
