//! HTTP heartbeats on a single node.

use std::time::Duration;

use umbel_core::{
    device::{Heartbeat, HeartbeatSender, Presence},
    shadow::Verb,
};

use crate::{
    Configuration, HeartbeatAck, HeartbeatPayload,
    ports::Clock as _,
    tests::{Fixture, client, device, eventually, fast_config, named_shadow_request, request},
};

const CONNECTED: &str = "$aws/events/presence/connected/d";
const DISCONNECTED: &str = "$aws/events/presence/disconnected/d";

pub(crate) fn device_heartbeat() -> Heartbeat {
    Heartbeat {
        sender: HeartbeatSender::Itself,
        ..Heartbeat::default()
    }
}

async fn beat(world: &Fixture, payload: Option<&str>) -> HeartbeatAck {
    let payload = payload.map(str::to_owned);
    let ack = world
        .router
        .heartbeat(&device("d"), device_heartbeat(), payload)
        .await;
    ack.expect("an owner").expect("a device")
}

fn count_published(world: &Fixture, event: &str) -> usize {
    let topics = world.outbox.topics();
    topics.iter().filter(|topic| *topic == event).count()
}

#[tokio::test]
async fn a_repeated_heartbeat_writes_nothing_and_starts_no_actor() {
    let world = Fixture::new(fast_config()).await;
    beat(&world, None).await;
    assert_eq!(world.count(Presence::Online), 1);
    world.clock.advance(Duration::from_secs(40));
    world.ledger.hold();
    beat(&world, Some("{}")).await;
    assert_eq!(world.awake(), 0);
    assert_eq!(world.view("d").last_seen, Some(world.clock.wall()));
}

#[tokio::test]
async fn a_device_goes_offline_after_exactly_three_missed_heartbeats() {
    let world = Fixture::new(fast_config()).await;
    beat(&world, None).await;
    for _ in 0..3 {
        world.clock.advance(Duration::from_secs(89));
        crate::tests::let_timers_fire().await;
        assert_eq!(world.count(Presence::Online), 1);
        beat(&world, None).await;
    }
    let seen = world.clock.wall();
    world.clock.advance(Duration::from_secs(91));
    eventually("it is offline", || world.count(Presence::Offline) == 1).await;
    let view = world.view("d");
    assert_eq!(view.record.reason.as_str(), "HEARTBEAT_LATE");
    assert_eq!(view.last_seen, Some(seen));
    eventually("the disconnect event is published", || {
        count_published(&world, DISCONNECTED) == 1
    })
    .await;
    beat(&world, None).await;
    assert_eq!(world.count(Presence::Online), 1);
    assert_eq!(
        (
            count_published(&world, CONNECTED),
            count_published(&world, DISCONNECTED)
        ),
        (2, 1)
    );
}

#[tokio::test]
async fn a_heartbeat_during_the_timeout_commit_keeps_the_device_online() {
    let world = Fixture::new(fast_config()).await;
    beat(&world, None).await;
    world.ledger.hold();
    world.clock.advance(Duration::from_secs(91));
    eventually("the timeout is being committed", || {
        world.ledger.held_proposal_count() == 1
    })
    .await;
    beat(&world, None).await;
    assert_eq!(world.count(Presence::Online), 1);
    world.ledger.release();
    eventually("the device is online again", || {
        count_published(&world, CONNECTED) == 2
    })
    .await;
    eventually("the actor is passivated", || world.awake() == 0).await;
    assert_eq!(world.count(Presence::Online), 1);
}

#[tokio::test]
async fn a_restart_resets_heartbeat_timeouts() {
    let world = Fixture::new(fast_config()).await;
    beat(&world, None).await;
    world.clock.advance(Duration::from_mins(10));
    let world = world.crash_and_restart(fast_config()).await;
    world.clock.advance(Duration::from_secs(89));
    crate::tests::let_timers_fire().await;
    assert_eq!(world.count(Presence::Online), 1);
    world.clock.advance(Duration::from_secs(2));
    eventually("it is offline", || world.count(Presence::Offline) == 1).await;
}

#[tokio::test]
async fn a_never_connected_device_is_not_marked_offline() {
    let world = Fixture::new(fast_config()).await;
    let listed = world.router.create_device(&device("d"), "{}".into()).await;
    listed.expect("listed");
    world.clock.advance(Duration::from_mins(10));
    let world = world.crash_and_restart(fast_config()).await;
    world.clock.advance(Duration::from_mins(10));
    crate::tests::let_timers_fire().await;
    assert_eq!(world.count(Presence::Never), 1);
    assert_eq!(world.view("d").record.reason.as_str(), "NEVER_CONNECTED");
}

#[tokio::test]
async fn the_heartbeat_payload_is_kept_until_the_device_is_deleted() {
    let mut config = fast_config();
    config.last_heartbeats_max = 1;
    let world = Fixture::new(config).await;

    assert!(!beat(&world, Some(r#"{"cpu":1}"#)).await.is_payload_dropped);
    beat(&world, None).await;
    let payload = HeartbeatPayload {
        at: world.clock.wall(),
        json: r#"{"cpu":1}"#.to_owned(),
    };
    let last = async |id| world.router.last_heartbeat_payload(&device(id)).await;
    assert_eq!(last("d").await, Ok(Some(payload)));

    let json = Some("{}".to_owned());
    let other = world
        .router
        .heartbeat(&device("e"), device_heartbeat(), json)
        .await;
    assert!(other.expect("noted").expect("a device").is_payload_dropped);

    let deleted = world.router.delete_device(&device("d"), None).await;
    deleted.expect("deleted");
    assert_eq!(last("d").await, Ok(None));
    assert!(!beat(&world, Some("{}")).await.is_payload_dropped);
}

#[tokio::test]
async fn a_heartbeat_returns_the_configuration_status() {
    let world = Fixture::new(fast_config()).await;
    assert_eq!(beat(&world, None).await, HeartbeatAck::default());
    let configured = |version: &str, has_pending_change| Configuration {
        version: Some(version.to_owned()),
        has_pending_change,
    };
    for (section, has_pending_change) in [("desired", true), ("reported", false)] {
        let body = format!(r#"{{"state":{{"{section}":{{"version":"v2.3"}}}}}}"#);
        let written = world.shadow("d", named_shadow_request("config", Verb::Update, &body));
        written.await.expect("written");
        let ack = beat(&world, None).await;
        assert_eq!(ack.configuration, configured("v2.3", has_pending_change));
    }
}

#[tokio::test]
async fn a_third_party_heartbeat_requires_a_registered_device() {
    let world = Fixture::new(fast_config()).await;
    let id = device("d");
    let of_others = || world.router.heartbeat(&id, Heartbeat::default(), None);
    assert_eq!(of_others().await, Ok(None));
    assert_eq!(world.router.local().client_view(&client("d")), Ok(None));
    // A shadow alone does not register a device.
    let shadow = world.shadow(
        "d",
        request(Verb::Update, r#"{"state":{"desired":{"a":1}}}"#),
    );
    shadow.await.expect("written");
    assert_eq!(of_others().await, Ok(None));
    let listed = world.router.create_device(&device("d"), "{}".into()).await;
    listed.expect("listed");
    assert_eq!(world.count(Presence::Never), 1);
    assert_eq!(of_others().await, Ok(Some(HeartbeatAck::default())));
    assert_eq!(world.count(Presence::Online), 1);
}
