//! Devices that hold no connection, on one node.

use std::time::Duration;

use umbel_core::{
    device::{Heartbeat, Presence, Speaker},
    shadow::Verb,
};

use crate::{
    Configuration, LastWords, Noted,
    ports::Clock as _,
    tests::{World, client, device, eventually, named, quick, request},
};

const CONNECTED: &str = "$aws/events/presence/connected/d";
const DISCONNECTED: &str = "$aws/events/presence/disconnected/d";

pub(crate) fn own() -> Heartbeat {
    Heartbeat {
        speaker: Speaker::Itself,
        ..Heartbeat::default()
    }
}

async fn beat(world: &World, said: Option<&str>) -> Noted {
    let said = said.map(str::to_owned);
    let noted = world.router.heartbeat(&device("d"), own(), said).await;
    noted.expect("an owner").expect("a device")
}

fn told(world: &World, event: &str) -> usize {
    let topics = world.outbox.topics();
    topics.iter().filter(|topic| *topic == event).count()
}

#[tokio::test]
async fn still_here_writes_nothing_and_wakes_nobody() {
    let world = World::new(quick()).await;
    beat(&world, None).await;
    assert_eq!(world.count(Presence::Online), 1);
    world.clock.advance(Duration::from_secs(40));
    world.ledger.hold();
    beat(&world, Some("{}")).await;
    assert_eq!(world.awake(), 0);
    assert_eq!(world.view("d").last_seen, Some(world.clock.wall()));
}

#[tokio::test]
async fn a_device_is_offline_after_three_heartbeats_that_did_not_come_and_not_before() {
    let world = World::new(quick()).await;
    beat(&world, None).await;
    for _ in 0..3 {
        world.clock.advance(Duration::from_secs(89));
        crate::tests::a_while().await;
        assert_eq!(world.count(Presence::Online), 1);
        beat(&world, None).await;
    }
    let seen = world.clock.wall();
    world.clock.advance(Duration::from_secs(91));
    eventually("it is offline", || world.count(Presence::Offline) == 1).await;
    let view = world.view("d");
    assert_eq!(view.record.reason.as_str(), "HEARTBEAT_LATE");
    assert_eq!(view.last_seen, Some(seen));
    eventually("watchers hear of it", || told(&world, DISCONNECTED) == 1).await;
    beat(&world, None).await;
    assert_eq!(world.count(Presence::Online), 1);
    assert_eq!(
        (told(&world, CONNECTED), told(&world, DISCONNECTED)),
        (2, 1)
    );
}

#[tokio::test]
async fn who_is_answered_while_its_silence_is_written_down_is_there() {
    let world = World::new(quick()).await;
    beat(&world, None).await;
    world.ledger.hold();
    world.clock.advance(Duration::from_secs(91));
    eventually("its silence is being written", || world.ledger.held() == 1).await;
    beat(&world, None).await;
    assert_eq!(world.count(Presence::Online), 1);
    world.ledger.release();
    eventually("it is back", || told(&world, CONNECTED) == 2).await;
    eventually("that is done", || world.awake() == 0).await;
    assert_eq!(world.count(Presence::Online), 1);
}

#[tokio::test]
async fn a_restart_gives_every_device_its_time() {
    let world = World::new(quick()).await;
    beat(&world, None).await;
    world.clock.advance(Duration::from_mins(10));
    let world = world.crashed(quick()).await;
    world.clock.advance(Duration::from_secs(89));
    crate::tests::a_while().await;
    assert_eq!(world.count(Presence::Online), 1);
    world.clock.advance(Duration::from_secs(2));
    eventually("it is offline", || world.count(Presence::Offline) == 1).await;
}

#[tokio::test]
async fn a_device_that_never_came_is_not_called_offline() {
    let world = World::new(quick()).await;
    let listed = world.router.create_device(&device("d"), "{}".into()).await;
    listed.expect("listed");
    world.clock.advance(Duration::from_mins(10));
    let world = world.crashed(quick()).await;
    world.clock.advance(Duration::from_mins(10));
    crate::tests::a_while().await;
    assert_eq!(world.count(Presence::Never), 1);
    assert_eq!(world.view("d").record.reason.as_str(), "NEVER_CONNECTED");
}

#[tokio::test]
async fn what_a_device_says_is_kept_until_the_device_goes() {
    let mut config = quick();
    config.last_words_max = 1;
    let world = World::new(config).await;
    assert!(!beat(&world, Some(r#"{"cpu":1}"#)).await.is_unkept);
    beat(&world, None).await;
    let words = LastWords {
        at: world.clock.wall(),
        said: r#"{"cpu":1}"#.to_owned(),
    };
    let last = async |id| world.router.last_words(&device(id)).await;
    assert_eq!(last("d").await, Ok(Some(words)));
    let said = Some("{}".to_owned());
    let other = world.router.heartbeat(&device("e"), own(), said).await;
    assert!(other.expect("noted").expect("a device").is_unkept);
    let deleted = world.router.delete_device(&device("d"), None).await;
    deleted.expect("deleted");
    assert_eq!(last("d").await, Ok(None));
    assert!(!beat(&world, Some("{}")).await.is_unkept);
}

#[tokio::test]
async fn a_heartbeat_tells_of_the_configuration() {
    let world = World::new(quick()).await;
    assert_eq!(beat(&world, None).await, Noted::default());
    let configured = |version: &str, is_waiting| Configuration {
        version: Some(version.to_owned()),
        is_waiting,
    };
    for (section, is_waiting) in [("desired", true), ("reported", false)] {
        let body = format!(r#"{{"state":{{"{section}":{{"version":"v2.3"}}}}}}"#);
        let written = world.shadow("d", named("config", Verb::Update, &body));
        written.await.expect("written");
        let noted = beat(&world, None).await;
        assert_eq!(noted.configuration, configured("v2.3", is_waiting));
    }
}

#[tokio::test]
async fn nobody_is_online_by_the_word_of_others_who_is_not_known() {
    let world = World::new(quick()).await;
    let id = device("d");
    let of_others = || world.router.heartbeat(&id, Heartbeat::default(), None);
    assert_eq!(of_others().await, Ok(None));
    assert_eq!(world.router.local().client(&client("d")), Ok(None));
    // A shadow alone makes no device.
    let shadow = world.shadow(
        "d",
        request(Verb::Update, r#"{"state":{"desired":{"a":1}}}"#),
    );
    shadow.await.expect("written");
    assert_eq!(of_others().await, Ok(None));
    let listed = world.router.create_device(&device("d"), "{}".into()).await;
    listed.expect("listed");
    assert_eq!(world.count(Presence::Never), 1);
    assert_eq!(of_others().await, Ok(Some(Noted::default())));
    assert_eq!(world.count(Presence::Online), 1);
}
