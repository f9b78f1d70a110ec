//! Start with many stored devices.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use umbel_core::{
    device::{DisconnectReason, Presence},
    ids::ShardId,
};
use umbel_storage::{
    ledger::Ledger as _,
    memory::MemoryLedger,
    table::{Table, Write},
};

use super::{Told, World, a_while, eventually, quick, will};
use crate::Config;

const DEVICES: usize = 100_000;

/// A ledger in which so many devices have the record that `d` has in this world.
async fn crowded(world: World, shards: u16, devices: usize) -> MemoryLedger {
    let row = world
        .ledger
        .get(ShardId::of("d", 4), Table::Device, b"d")
        .expect("readable")
        .expect("stored");
    let ledger = MemoryLedger::new(shards);
    let mut rows = vec![Vec::new(); usize::from(shards)];
    for number in 0..devices {
        let id = format!("device-{number:06}");
        let shard = ShardId::of(&id, shards);
        rows[usize::from(shard.0)].push(Write::put(Table::Device, id, row.clone()));
    }
    for (shard, writes) in (0..).map(ShardId).zip(rows) {
        let term = ledger.term(shard).expect("owned");
        ledger
            .propose(shard, term, writes)
            .await
            .expect("committed");
    }
    ledger
}

#[tokio::test]
async fn a_hundred_thousand_devices_are_recovered_without_waking_one() {
    let before = World::new(quick()).await;
    before.connect("d", None).await;
    let ledger = crowded(before, 16, DEVICES).await;
    let decisions = Arc::<AtomicUsize>::default();
    let counted = Arc::clone(&decisions);
    let config = Config {
        fail_point: Some(Arc::new(move |_| {
            counted.fetch_add(1, Ordering::SeqCst);
        })),
        ..quick()
    };
    let start = Instant::now();
    let world = World::over(ledger, config, Arc::default()).await;
    let took = start.elapsed();
    // The budget is 5 s on a release build with a disk; this is a debug build on a busy machine, without one.
    assert!(
        took < Duration::from_mins(1),
        "{DEVICES} connected devices took {took:?}"
    );
    assert_eq!(world.count(Presence::Stale), DEVICES);
    let view = world.view("device-000007");
    assert_eq!(view.record.presence, Presence::Stale);
    a_while().await;
    assert_eq!(decisions.load(Ordering::SeqCst), 0, "nobody had to look");
}

#[tokio::test]
async fn what_came_due_while_the_node_was_down_happens_though_the_clock_ticks_while_a_shard_is_read()
 {
    const DEVICES: usize = 5_000;
    let before = World::new(quick()).await;
    let opened = before.connect("d", Some(will("w", 60))).await;
    let why = DisconnectReason::ConnectionLost;
    let left = before.disconnect("d", opened.epoch, why).await;
    left.expect("recorded");
    let clock = Arc::clone(&before.clock);
    let ledger = crowded(before, 1, DEVICES).await;
    clock.advance(Duration::from_hours(2));
    let hands = Arc::clone(&clock);
    let ticking = tokio::spawn(async move {
        loop {
            hands.advance(Duration::from_secs(1));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let world = World::over(ledger, quick(), clock).await;
    let ended = |told: &&Told| matches!(told, Told::Ended(..));
    eventually("every session expires", || {
        world.outbox.0.lock().iter().filter(ended).count() == DEVICES
    })
    .await;
    let wills = world
        .outbox
        .topics()
        .into_iter()
        .filter(|topic| topic == "w");
    assert_eq!(wills.count(), DEVICES);
    ticking.abort();
}
