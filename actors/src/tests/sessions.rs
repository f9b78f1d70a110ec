//! Connect, disconnect, takeover, grace period and wills.

use std::time::Duration;

use futures_util::future::join_all;
use umbel_core::device::{DisconnectReason, Presence};

use super::{
    Fixture, OutboxCall, TEST_TIMEOUT, client, count, device, eventually, fast_config,
    let_timers_fire, will,
};
use crate::{FleetEventKind, Refused, ports::EvictReason};

fn presence(world: &Fixture, id: &str) -> Presence {
    let view = world.view(id);
    view.record.presence
}

async fn lose_connection(world: &Fixture, id: &str, epoch: umbel_core::ids::SessionEpoch) {
    let reason = DisconnectReason::ConnectionLost;
    world.disconnect(id, epoch, reason).await.expect("recorded");
}

#[tokio::test]
async fn a_session_opens_with_its_epoch_committed() {
    let world = Fixture::new(fast_config()).await;
    world.ledger.hold();
    let router = world.router.clone();
    let hello = world.connect_request(None);
    let connect = tokio::spawn(async move { router.connect(&client("d"), hello).await });
    eventually("the epoch is proposed", || {
        world.ledger.held_proposal_count() == 1
    })
    .await;
    assert!(!connect.is_finished() && world.outbox.topics().is_empty());
    world.ledger.release();
    let opened = connect.await.expect("no panic").expect("admitted");
    assert!(!opened.session_present && opened.taken_over.is_none());
    let view = world.view("d");
    assert_eq!(
        (view.record.presence, view.record.epoch),
        (Presence::Online, opened.epoch)
    );
    assert_eq!(world.outbox.topics(), ["$aws/events/presence/connected/d"]);
    assert_eq!(world.count(Presence::Online), 1);
}

#[tokio::test]
async fn epochs_never_repeat_across_connections_and_restarts() {
    let mut world = Fixture::new(fast_config()).await;
    let mut last = umbel_core::ids::SessionEpoch(0);
    for _ in 0..5 {
        for _ in 0..3 {
            let opened = world.connect("d", None).await;
            assert!(opened.epoch > last);
            last = opened.epoch;
        }
        world = world.crash_and_restart(fast_config()).await;
    }
}

#[tokio::test]
async fn a_take_over_evicts_the_old_connection_and_is_one_event() {
    let world = Fixture::new(fast_config()).await;
    let first = world.connect("d", None).await;
    world.outbox.take();
    let mut events = world.router.events(None);
    let second = world.connect("d", None).await;
    assert_eq!(second.taken_over, Some(first.epoch));
    assert!(second.session_present);
    let evicted = OutboxCall::Evicted(client("d"), first.epoch, EvictReason::TakenOver);
    assert_eq!(
        world
            .outbox
            .take()
            .iter()
            .filter(|notice| **notice == evicted)
            .count(),
        1
    );
    // A late disconnect of the old connection changes nothing.
    let reason = DisconnectReason::DuplicateClientId;
    world
        .disconnect("d", first.epoch, reason)
        .await
        .expect("recorded");
    assert_eq!(presence(&world, "d"), Presence::Online);
    world.running.shutdown(Duration::from_secs(1)).await;
    let mut seen = Vec::new();
    while let crate::Delivery::Event(event) = events.next().await {
        seen.push(event.kind.clone());
    }
    assert_eq!(seen.len(), 1, "{seen:?}");
    let online = matches!(&seen[0], FleetEventKind::Presence { presence: "online", epoch, .. }
        if *epoch == second.epoch.0);
    assert!(online, "{seen:?}");
}

#[tokio::test]
async fn only_an_ungraceful_disconnect_publishes_the_will() {
    let world = Fixture::new(fast_config()).await;
    let opened = world.connect("d", Some(will("w", 0))).await;
    lose_connection(&world, "d", opened.epoch).await;
    lose_connection(&world, "d", opened.epoch).await;
    assert_eq!(presence(&world, "d"), Presence::Offline);
    assert_eq!(
        world
            .outbox
            .topics()
            .iter()
            .filter(|topic| *topic == "w")
            .count(),
        1
    );
    let opened = world.connect("d", Some(will("w2", 0))).await;
    let reason = DisconnectReason::ClientInitiated;
    world
        .disconnect("d", opened.epoch, reason)
        .await
        .expect("recorded");
    assert!(!world.outbox.topics().contains(&"w2".to_owned()));
    let world = world.crash_and_restart(fast_config()).await;
    assert!(world.outbox.topics().is_empty());
}

#[tokio::test]
async fn a_delayed_will_is_published_when_due_and_not_if_the_session_came_back() {
    let world = Fixture::new(fast_config()).await;
    for (id, topic) in [("stays-away", "w1"), ("returns", "w2")] {
        let opened = world.connect(id, Some(will(topic, 60))).await;
        lose_connection(&world, id, opened.epoch).await;
    }

    world.clock.advance(Duration::from_secs(30));
    world.connect("returns", None).await;
    world.clock.advance(Duration::from_secs(40));
    eventually("the will is published", || {
        world.outbox.topics().contains(&"w1".to_owned())
    })
    .await;

    world.clock.advance(Duration::from_secs(4000));
    eventually("the session expires", || {
        world
            .outbox
            .0
            .lock()
            .iter()
            .any(|call| matches!(call, OutboxCall::Ended(..)))
    })
    .await;
    let topics = world.outbox.topics();
    assert_eq!(topics.iter().filter(|topic| *topic == "w1").count(), 1);
    assert!(!topics.contains(&"w2".to_owned()));
}

#[tokio::test]
async fn after_a_crash_sessions_are_stale_then_offline_with_one_will_unless_they_came_back() {
    let world = Fixture::new(fast_config()).await;
    for id in ["back", "gone"] {
        world.connect(id, Some(will(id, 0))).await;
    }
    let world = world.crash_and_restart(fast_config()).await;
    let mut events = world.router.events(Some(0));
    assert_eq!(world.count(Presence::Stale), 2);
    assert_eq!(presence(&world, "back"), Presence::Stale);
    assert_eq!(world.outbox.topics(), Vec::<String>::new());
    world.clock.advance(Duration::from_secs(10));
    let opened = world.connect("back", None).await;
    assert!(opened.session_present);
    world.clock.advance(Duration::from_secs(25));
    eventually("the other is offline", || {
        world.count(Presence::Offline) == 1
    })
    .await;
    eventually("the will is published", || {
        world.outbox.topics().contains(&"gone".to_owned())
    })
    .await;
    world.clock.advance(Duration::from_secs(100));
    assert_eq!(world.count(Presence::Online), 1);
    let topics = world.outbox.topics();
    assert_eq!(topics.iter().filter(|topic| *topic == "gone").count(), 1);
    assert!(!topics.contains(&"back".to_owned()));
    world.running.shutdown(Duration::from_secs(1)).await;
    let mut presence_changes = Vec::new();
    loop {
        match events.next().await {
            crate::Delivery::Event(event) if event.device == client("back") => {
                if let FleetEventKind::Presence { presence, .. } = event.kind {
                    presence_changes.push(presence);
                }
            },
            crate::Delivery::Event(_) | crate::Delivery::Lagged { .. } => {},
            crate::Delivery::Closed => break,
        }
    }
    assert_eq!(presence_changes, ["stale", "online"], "no flap");
}

#[tokio::test]
async fn a_second_crash_within_the_grace_still_publishes_one_will() {
    let world = Fixture::new(fast_config()).await;
    world.connect("d", Some(will("w", 0))).await;
    let world = world.crash_and_restart(fast_config()).await;
    world.clock.advance(Duration::from_secs(20));
    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(presence(&world, "d"), Presence::Stale);
    world.clock.advance(Duration::from_secs(31));
    eventually("the will is published", || {
        world.outbox.topics().contains(&"w".to_owned())
    })
    .await;
    eventually("it is offline", || world.count(Presence::Offline) == 1).await;
    let world = world.crash_and_restart(fast_config()).await;
    world.clock.advance(Duration::from_secs(100));
    assert_eq!(world.count(Presence::Offline), 1);
    assert!(!world.outbox.topics().contains(&"w".to_owned()));
}

#[tokio::test]
async fn listed_admission_accepts_only_registered_devices() {
    let mut config = fast_config();
    config.rules.admission = umbel_core::device::Admission::Listed;
    let world = Fixture::new(config).await;
    let refused = world
        .router
        .connect(&client("d"), world.connect_request(None))
        .await
        .map(|_| ());
    assert_eq!(refused, Err(Refused::NotListed));
    world
        .router
        .create_device(&device("d"), "{}".into())
        .await
        .expect("created");
    world.connect("d", None).await;
}

#[tokio::test]
async fn a_failed_disconnect_commit_is_retried_in_the_background() {
    let world = Fixture::new(fast_config()).await;
    let opened = world.connect("d", None).await;
    world
        .ledger
        .inject_error(Some(umbel_storage::ledger::ProposeError::StorageFull));
    let reason = DisconnectReason::ConnectionLost;
    let refused = world.disconnect("d", opened.epoch, reason).await;
    assert_eq!(refused, Err(Refused::StorageFull));
    assert_eq!(presence(&world, "d"), Presence::Online);
    world.ledger.inject_error(None);
    eventually("the disconnect is recorded", || {
        presence(&world, "d") == Presence::Offline
    })
    .await;
}

// Time is paused so that a busy machine cannot trigger the shutdown timeout.
#[tokio::test(start_paused = true)]
async fn a_mass_disconnect_is_recorded_during_shutdown() {
    const DEVICES: usize = 3_000;
    let world = Fixture::new(fast_config()).await;
    let ids: Vec<_> = (0..DEVICES).map(|number| format!("d{number}")).collect();
    let opened = join_all(ids.iter().map(|id| world.connect(id, None))).await;
    let reason = DisconnectReason::ConnectionLost;
    let disconnects = ids.iter().zip(&opened);
    let disconnects = disconnects.map(|(id, opened)| world.disconnect(id, opened.epoch, reason));
    assert!(join_all(disconnects).await.iter().all(Result::is_ok));
    let Fixture {
        router,
        rounds,
        running,
        ..
    } = world;
    rounds.shutdown().await;
    assert_eq!(count(&router, Presence::Offline), DEVICES);
    running.shutdown(TEST_TIMEOUT).await;
}

#[tokio::test]
async fn an_expired_session_is_deleted() {
    let world = Fixture::new(fast_config()).await;
    let opened = world.connect("d", None).await;
    lose_connection(&world, "d", opened.epoch).await;
    world.clock.advance(Duration::from_secs(3601));
    let ended = OutboxCall::Ended(client("d"), opened.epoch);
    eventually("the session ends", || {
        world.outbox.0.lock().contains(&ended)
    })
    .await;
    let opened = world.connect("d", None).await;
    assert!(!opened.session_present);
}

#[tokio::test]
async fn a_disconnect_survives_a_term_change() {
    let world = Fixture::new(fast_config()).await;
    let opened = world.connect("d", None).await;
    let shard = umbel_core::ids::ShardId::for_key("d", 4);
    world.ledger.set_term(shard, None);
    let reason = DisconnectReason::ConnectionLost;
    let refused = world.disconnect("d", opened.epoch, reason).await;
    assert_eq!(refused, Err(Refused::Unavailable));
    world.ledger.set_term(shard, Some(umbel_core::ids::Term(7)));
    eventually("the disconnect is recorded", || {
        let view = world.router.local().client_view(&client("d"));
        view.is_ok_and(|view| view.expect("known").record.presence == Presence::Offline)
    })
    .await;
}

#[tokio::test]
async fn a_session_that_stayed_connected_through_a_change_of_term_stays_online() {
    let world = Fixture::new(fast_config()).await;
    world.connect("d", Some(will("w", 0))).await;
    let shard = umbel_core::ids::ShardId::for_key("d", 4);
    world.ledger.set_term(shard, Some(umbel_core::ids::Term(7)));
    eventually("the shard serves again", || {
        world.router.local().client_view(&client("d")).is_ok()
    })
    .await;
    let shards = &world.router.local().shards;
    eventually("the connection was found at this node", || {
        shards.iter().all(|shard| !shard.sweeps.is_any_open())
    })
    .await;
    world.clock.advance(Duration::from_mins(2));
    let_timers_fire().await;
    assert_eq!(presence(&world, "d"), Presence::Online);
    assert_eq!(world.count(Presence::Online), 1);
    assert!(!world.outbox.topics().contains(&"w".to_owned()));
}

#[tokio::test]
async fn timers_due_during_a_lease_lapse_fire_after_renewal() {
    let world = Fixture::new(fast_config()).await;
    let opened = world.connect("d", Some(will("w", 5))).await;
    lose_connection(&world, "d", opened.epoch).await;
    let shard = umbel_core::ids::ShardId::for_key("d", 4);
    world.ledger.set_term(shard, None);
    world.clock.advance(Duration::from_secs(6));
    let_timers_fire().await;
    assert!(!world.outbox.topics().contains(&"w".to_owned()));
    world.ledger.set_term(shard, Some(umbel_core::ids::Term(1)));
    eventually("the will is published", || {
        world.clock.advance(Duration::from_millis(100));
        world.outbox.topics().contains(&"w".to_owned())
    })
    .await;
}
