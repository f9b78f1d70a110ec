//! The records of erased devices.

use std::time::Duration;

use umbel_storage::{Ledger as _, Table};

use super::{SHARD, now, one_shard, read, report};
use crate::{
    changes::retention,
    erasure::marker,
    ports::Clock as _,
    tests::{Fixture, device, fast_config},
};

async fn erase(world: &Fixture) -> u64 {
    world.clock.advance(Duration::from_secs(1));
    let cutoff = world.clock.shared();
    let erasure = world
        .router
        .record_erasure(&device("d"), cutoff)
        .await
        .unwrap();
    let number = erasure.number;
    world.router.clear_erased_device(erasure).await.unwrap();
    number
}

#[tokio::test]
async fn only_the_current_shadow_of_an_erased_device_is_readable_after_a_restart() {
    let world = one_shard(1 << 20).await;
    let cursor = now(&world).await;
    report(&world, "d", 3).await;
    erase(&world).await;

    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(read(&world, &cursor).await.unwrap(), ["d v3 app:tester"]);
    report(&world, "d", 2).await;
    assert_eq!(
        read(&world, &cursor).await.unwrap(),
        ["d v4 app:tester", "d v5 app:tester"]
    );
}

#[tokio::test]
async fn the_marker_of_a_purged_erasure_remains_as_long_as_the_records() {
    let world = one_shard(1 << 20).await;
    report(&world, "d", 2).await;
    let number = erase(&world).await;
    world.router.advance_erasures(number, 0).await.unwrap();
    world.router.refresh_erasures().await.unwrap();

    for (hours, count) in [(1, 1), (24, 0)] {
        world.clock.advance(Duration::from_hours(hours));
        retention::run(world.router.local()).await.unwrap();
        let markers = world
            .ledger
            .scan(SHARD, Table::Erasure, marker::PREFIX, None, 10);
        assert_eq!(markers.unwrap().len(), count);
    }
}
