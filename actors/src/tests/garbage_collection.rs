//! What has expired is removed, though nobody asks for it.

use std::{sync::Arc, time::Duration};

use umbel_core::{
    device::{Connect, DisconnectReason, Presence, Proof},
    ids::ShardId,
    shadow::Verb,
};
use umbel_storage::{ledger::Ledger as _, table::Table};

use super::{World, client, device, eventually, named, quick, request};

const HOUR: Duration = Duration::from_hours(1);

fn rows(world: &World, table: Table) -> usize {
    let scan = |shard| world.ledger.scan(ShardId(shard), table, &[], None, 10_000);
    (0..4)
        .map(|shard| scan(shard).expect("readable").len())
        .sum()
}

/// Comes once, and goes.
async fn visit(world: &World, id: &str, listener: &str) {
    let hello = Connect {
        listener: listener.to_owned(),
        expiry: 0,
        ..world.hello(None)
    };
    let id = client(id);
    let opened = world.router.connect(&id, hello).await;
    let epoch = opened.expect("admitted").epoch;
    let why = DisconnectReason::ClientInitiated;
    let ended = world.router.disconnect(&id, epoch, why, None, false);
    ended.await.expect("recorded");
}

#[tokio::test]
async fn names_that_were_used_once_without_proof_are_forgotten_and_devices_are_not() {
    let mut config = quick();
    config.rules.proofs = Arc::new([("open".to_owned(), Proof::Claim)].into());
    let world = World::new(config).await;
    for number in 0..300 {
        visit(&world, &format!("random-{number}"), "open").await;
    }
    visit(&world, "camera", "mqtts").await;
    visit(&world, "lamp", "open").await;
    let reported = r#"{"state":{"reported":{"on":true}}}"#;
    world.update("lamp", reported).await.expect("taken");
    world.clock.advance(29 * 24 * HOUR);
    eventually("the random names are forgotten", || {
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
async fn markers_of_deleted_shadows_are_removed_after_two_days_and_shadows_are_not() {
    let world = World::new(quick()).await;
    let body = r#"{"state":{"desired":{"a":1}}}"#;
    for number in 0..100 {
        let id = format!("d{number}");
        world.update(&id, body).await.expect("taken");
        let request = named("config", Verb::Update, body);
        world.shadow(&id, request).await.expect("taken");
        let request = request_to_delete(number);
        world.shadow(&id, request).await.expect("taken");
    }
    assert_eq!(rows(&world, Table::Shadow), 200);
    world.clock.advance(47 * HOUR);
    world.outbox.take();
    eventually("the markers are gone", || {
        world.clock.advance(HOUR / 10);
        rows(&world, Table::Shadow) == 100
    })
    .await;
    assert!(world.outbox.take().is_empty(), "nobody is told");
    for number in 0..100 {
        let id = device(&format!("d{number}"));
        let page = world.router.list_named(&id, None, 10).await;
        let names = page.expect("readable").names;
        assert_eq!(names.len(), usize::from(number % 2 == 0), "{id}");
    }
}

/// Every other device loses its classic shadow, the others the named one.
fn request_to_delete(number: u32) -> umbel_core::shadow::Request {
    if number.is_multiple_of(2) {
        request(Verb::Delete, "")
    } else {
        named("config", Verb::Delete, "")
    }
}
