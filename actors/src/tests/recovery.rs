//! Start-up with many stored devices.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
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

use super::{Fixture, OutboxCall, eventually, fast_config, let_timers_fire, will};
use crate::Config;

const DEVICES: usize = 100_000;

/// Builds a ledger with `devices` copies of the record of `d`.
async fn populate_ledger(world: Fixture, shards: u16, devices: usize) -> MemoryLedger {
    let row = world
        .ledger
        .get(ShardId::for_key("d", 4), Table::Device, b"d")
        .expect("readable")
        .expect("stored");
    let ledger = MemoryLedger::new(shards);
    let mut rows = vec![Vec::new(); usize::from(shards)];
    for number in 0..devices {
        let id = format!("device-{number:06}");
        let shard = ShardId::for_key(&id, shards);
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
#[ignore = "slow"]
async fn a_hundred_thousand_devices_are_recovered_without_waking_one() {
    let before = Fixture::new(fast_config()).await;
    before.connect("d", None).await;
    let ledger = populate_ledger(before, 16, DEVICES).await;
    let decisions = Arc::<AtomicUsize>::default();
    let counter = Arc::clone(&decisions);
    let config = Config {
        fail_point: Some(Arc::new(move |_| {
            counter.fetch_add(1, Ordering::SeqCst);
        })),
        ..fast_config()
    };
    let world = Fixture::with_ledger(ledger, config, Arc::default()).await;
    assert_eq!(world.count(Presence::Stale), DEVICES);
    let view = world.view("device-000007");
    assert_eq!(view.record.presence, Presence::Stale);
    let_timers_fire().await;
    assert_eq!(decisions.load(Ordering::SeqCst), 0, "no actor was started");
}

#[tokio::test(start_paused = true)]
async fn timers_that_expired_during_downtime_fire_while_the_clock_advances_in_recovery() {
    const DEVICES: usize = 5_000;
    let before = Fixture::new(fast_config()).await;
    let opened = before.connect("d", Some(will("w", 60))).await;
    let reason = DisconnectReason::ConnectionLost;
    let disconnected = before.disconnect("d", opened.epoch, reason).await;
    disconnected.expect("recorded");

    let clock = Arc::clone(&before.clock);
    let ledger = populate_ledger(before, 1, DEVICES).await;
    clock.advance(Duration::from_hours(2));
    let task_clock = Arc::clone(&clock);
    let ticker = tokio::spawn(async move {
        loop {
            task_clock.advance(Duration::from_secs(1));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });

    let world = Fixture::with_ledger(ledger, fast_config(), clock).await;
    let is_ended = |call: &&OutboxCall| matches!(call, OutboxCall::Ended(..));
    eventually("every session expires", || {
        world.outbox.0.lock().iter().filter(is_ended).count() == DEVICES
    })
    .await;
    let wills = world
        .outbox
        .topics()
        .into_iter()
        .filter(|topic| topic == "w");
    assert_eq!(wills.count(), DEVICES);
    ticker.abort();
}

#[tokio::test(start_paused = true)]
async fn expired_grace_periods_leave_the_log_to_a_connect_storm() {
    const DEVICES: usize = 2_000;
    let before = Fixture::new(fast_config()).await;
    before.connect("d", None).await;
    let ledger = populate_ledger(before, 4, DEVICES).await;
    let world = Fixture::with_ledger(ledger, fast_config(), Arc::default()).await;
    let window = &world.router.local().common.connect_window;
    let connects: Vec<_> = std::iter::from_fn(|| window.try_acquire()).collect();

    world.ledger.hold();
    world.clock.advance(Duration::from_hours(1));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!((1..=connects.len() / 4).contains(&world.ledger.held_proposal_count()));

    // The timers still finish if the storm does not end.
    world.ledger.release();
    eventually("all are offline", || {
        world.count(Presence::Offline) == DEVICES
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_storm_of_missed_evictions_causes_few_full_reconciliations() {
    let world = Fixture::with_ledger(MemoryLedger::new(1), fast_config(), Arc::default()).await;
    for number in 0..500 {
        world.connect(&format!("d{number}"), None).await;
    }
    let rounds = || world.router.0.next_request_number.load(Ordering::Relaxed);
    let before = rounds();

    for _ in 0..300 {
        world.router.on_missed_eviction(&super::client("d0"));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    assert!((2..=4).contains(&(rounds() - before)));
}
