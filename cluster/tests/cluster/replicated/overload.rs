//! CPU starvation. All nodes share the test's clock, so they stall together.

use std::time::Duration;

use tokio::time::{advance, sleep};

use super::fixture::{SHARD, TestCluster};

async fn stall_all_nodes(span: Duration) {
    advance(span).await;
    sleep(Duration::from_millis(50)).await;
}

/// Each stall is shorter than a lease.
async fn overloaded() -> TestCluster {
    let world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    for _ in 0..6 {
        stall_all_nodes(Duration::from_millis(400)).await;
    }
    world
}

#[tokio::test(start_paused = true)]
async fn f22_an_owner_keeps_its_term_through_a_silence_that_overload_explains() {
    let world = overloaded().await;
    let before = world.wait_for_owner(SHARD).await;
    // Longer than two leases.
    stall_all_nodes(Duration::from_millis(2_500)).await;
    world.put(SHARD, "a", "2").await;
    assert_eq!(world.wait_for_owner(SHARD).await, before);
}

#[tokio::test(start_paused = true)]
async fn f22_overloaded_nodes_still_replace_an_owner_that_died() {
    let mut world = overloaded().await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    world.kill(owner).await;
    world.put(SHARD, "a", "2").await;
    assert_ne!(world.wait_for_owner(SHARD).await.0, owner);
}
