//! Actors run only while they have work, and activation and passivation lose no command.

use std::{mem::size_of, sync::Arc, time::Duration};

use futures_util::future::join_all;
use umbel_core::{
    device::Presence,
    shadow::{Reply, Verb},
};

use super::{Fixture, client, device, eventually, fast_config, let_timers_fire, request, version};
use crate::{Config, Refused, shard::slot::Slot};

const UPDATE: &str = r#"{"state":{"reported":{"n":1}}}"#;

#[tokio::test(start_paused = true)]
async fn a_connection_storm_leaves_no_active_actor() {
    let world = Fixture::new(fast_config()).await;
    let ids: Vec<_> = (0..1_000)
        .map(|number| client(&format!("d{number}")))
        .collect();
    let opened = join_all(
        ids.iter()
            .map(|id| world.router.connect(id, world.connect_request(None))),
    )
    .await;
    assert!(opened.iter().all(Result::is_ok));
    assert_eq!(world.awake(), 0);
    assert_eq!(world.count(Presence::Online), 1_000);
}

#[tokio::test]
async fn a_heartbeat_updates_last_seen_without_an_actor() {
    let world = Fixture::new(fast_config()).await;
    let opened = world.connect("d", None).await;
    world.clock.advance(Duration::from_secs(50));
    let seen = crate::ports::Clock::wall(world.clock.as_ref());
    let now = crate::ports::Clock::tick(world.clock.as_ref());
    opened.activity.touch(now);
    world.clock.advance(Duration::from_secs(5));
    let view = world.view("d");
    assert_eq!((view.last_seen, world.awake()), (Some(seen), 0));
}

#[tokio::test]
async fn an_actor_caches_its_shadow_and_is_passivated_when_idle() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", UPDATE).await.expect("served");
    assert_eq!(world.awake(), 1);
    world.clock.advance(Duration::from_secs(20));
    world.update("d", UPDATE).await.expect("served");
    world.clock.advance(Duration::from_secs(20));
    let_timers_fire().await;
    assert_eq!(world.awake(), 1, "it was used 20 seconds ago");
    world.clock.advance(Duration::from_secs(11));
    eventually("it sleeps", || world.awake() == 0).await;
    assert_eq!(
        version(&world.update("d", UPDATE).await.expect("served")),
        3
    );
}

#[tokio::test]
async fn reading_a_missing_shadow_leaves_no_slot() {
    let world = Fixture::new(fast_config()).await;
    for number in 0..100 {
        let id = device(&format!("nobody-{number}"));
        world
            .router
            .shadow(&id, request(Verb::Get, ""))
            .await
            .expect("answered");
    }
    assert_eq!(world.awake(), 0);
    assert_eq!(world.router.local().slots(), 0);
}

#[tokio::test]
async fn commands_of_a_device_are_processed_in_order() {
    let config = Config {
        sleep_after: Duration::from_millis(1),
        awake_max: 3,
        ..fast_config()
    };
    let world = Fixture::new(config).await;
    let mut expected = 0;
    for round in 0..50 {
        let id = device("d");
        let replies = join_all((0..10).map(|step| {
            let body = format!(r#"{{"state":{{"desired":{{"n":{}}}}}}}"#, round * 10 + step);
            world.router.shadow(&id, request(Verb::Update, &body))
        }))
        .await;
        for reply in replies {
            expected += 1;
            assert_eq!(version(&reply.expect("served")), expected);
        }
        world.clock.advance(Duration::from_secs(1));
        if round % 7 == 0 {
            eventually("it sleeps", || world.awake() == 0).await;
        }
    }
    let reply = world
        .shadow("d", request(Verb::Get, ""))
        .await
        .expect("served");
    let Reply::Accepted(body) = reply else {
        panic!("it exists")
    };
    let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
    assert_eq!(body["state"]["desired"]["n"], 499);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nothing_is_lost_while_actors_sleep_and_wake_under_load() {
    const DEVICES: usize = 24;
    const TASKS: usize = 8;
    const ROUNDS: usize = 300;
    let config = Config {
        sleep_after: Duration::from_millis(1),
        awake_max: 6,
        ..fast_config()
    };
    let world = Arc::new(Fixture::new(config).await);
    let tasks = (0..TASKS).map(|task| {
        let world = Arc::clone(&world);
        tokio::spawn(async move {
            let mut accepted = vec![0_u64; DEVICES];
            for round in 0..ROUNDS {
                let number = (round * 7 + task * 5) % DEVICES;
                world.clock.advance(Duration::from_millis(1));
                loop {
                    match world.update(&format!("d{number}"), UPDATE).await {
                        Ok(reply) => {
                            accepted[number] = accepted[number].max(version(&reply));
                            break;
                        },
                        Err(Refused::Overloaded | Refused::TooManyInFlight) => {
                            tokio::task::yield_now().await;
                        },
                        Err(other) => panic!("{other:?}"),
                    }
                }
            }
            accepted
        })
    });
    let mut highest = [0_u64; DEVICES];
    for accepted in join_all(tasks).await {
        for (highest, version) in highest.iter_mut().zip(accepted.expect("no panic")) {
            *highest = (*highest).max(version);
        }
    }
    // Each update was accepted exactly once, so the versions add up to the number of updates.
    assert_eq!(highest.iter().sum::<u64>(), (TASKS * ROUNDS) as u64);
    for (number, highest) in highest.iter().enumerate() {
        let id = format!("d{number}");
        loop {
            let get = request(Verb::Get, "");
            if let Ok(reply) = world.shadow(&id, get).await {
                assert_eq!(version(&reply), *highest);
                break;
            }
            tokio::task::yield_now().await;
        }
    }
    world.clock.advance(Duration::from_secs(1));
    eventually("all sleep", || world.awake() == 0).await;
    assert_eq!(world.router.local().common.in_flight.permits_in_use(), 0);
}

#[test]
fn a_sleeping_device_costs_at_most_256_bytes_with_its_id() {
    // The slot behind its Arc (two counters), rounded as the allocator does.
    let slot = (size_of::<Slot>() + 2 * size_of::<usize>()).next_multiple_of(16) + 8;
    // An id of 36 bytes (a UUID) behind its Arc.
    let id: usize = (36 + 2 * size_of::<usize>() + 8_usize).next_multiple_of(16);
    // A B-tree leaf holds 11 pairs and is two thirds full after random inserts.
    let pair = size_of::<umbel_core::ids::ClientId>() + size_of::<Arc<Slot>>();
    let entry = (11 * pair + 16 + 16) / 7;
    // The hash set is half full at worst.
    let hashed = 2 * (size_of::<Arc<Slot>>() + 1);
    let total = slot + id + entry + hashed;
    assert!(
        total <= 256,
        "slot {slot} + id {id} + entry {entry} = {total}"
    );
}
