//! Nodes that get too little of the processor. All share the one thread of their test, so they stand still together.

use std::time::Duration;

use tokio::time::sleep;

use super::fixture::{SHARD, World};

#[expect(clippy::disallowed_methods, reason = "nobody is to run meanwhile")]
async fn stand_still(span: Duration) {
    std::thread::sleep(span);
    sleep(Duration::from_millis(50)).await;
}

/// Each stall is shorter than a lease.
async fn overloaded() -> World {
    let world = World::of(3, 1).await;
    world.put(SHARD, "a", "1").await;
    for _ in 0..6 {
        stand_still(Duration::from_millis(400)).await;
    }
    world
}

#[tokio::test]
async fn f22_an_owner_keeps_its_term_through_a_silence_that_overload_explains() {
    let world = overloaded().await;
    let before = world.served(SHARD).await;
    // Longer than two leases.
    stand_still(Duration::from_millis(2_500)).await;
    world.put(SHARD, "a", "2").await;
    assert_eq!(world.served(SHARD).await, before);
}

#[tokio::test]
async fn f22_overloaded_nodes_still_replace_an_owner_that_died() {
    let mut world = overloaded().await;
    let (owner, _) = world.served(SHARD).await;
    world.kill(owner).await;
    world.put(SHARD, "a", "2").await;
    assert_ne!(world.served(SHARD).await.0, owner);
}
