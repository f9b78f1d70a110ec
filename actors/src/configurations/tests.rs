//! Devices get what people defined for them, once.

use std::{sync::Arc, time::Duration};

use umbel_core::{
    catalog::Resource,
    configurations::Held,
    ids::{Name, ShadowName},
    shadow::{ShadowKind, Verb},
    time::Timestamp,
};

use crate::{Config, ConfigurationProgress, FleetRouter, tasks::TaskHandle, tests::*};

/// Resources as the catalog has them, at a revision.
pub(crate) fn configurations(
    revision: u64,
    specs: &[(&str, &str)],
) -> umbel_core::catalog::Resources {
    let resources = specs.iter().map(|(name, spec)| {
        let resource = Resource {
            spec: (*spec).to_owned(),
            revision,
            changed_at: Timestamp::from_millis(1),
            changed_by: "test".to_owned(),
        };
        (Name::parse(name).expect(name), Arc::new(resource))
    });
    resources.collect()
}

/// Has a fleet look after its devices as long as the test runs.
pub(super) fn look_after(router: &FleetRouter) -> TaskHandle {
    router.local().spawn_configuration_delivery()
}

impl World {
    fn define(&self, revision: u64, specs: &[(&str, &str)]) {
        let resources = configurations(revision, specs);
        self.router.local().adopt_configurations(|| resources);
    }

    async fn make(&self, id: &str, patch: &'static str) {
        let made = self.router.create_device(&device(id), patch.into()).await;
        made.expect("created");
    }

    /// What the shadow of a device says, as it is committed.
    fn held(&self, id: &str) -> Held {
        let id = client(id);
        let carrier = ShadowKind::Named(ShadowName::parse("config").expect("a name"));
        let shard = self.router.local().shard(&id);
        Held::of(&shard.rows().shadow(&id, &carrier).expect("readable"))
    }

    fn label(&self, id: &str) -> Option<String> {
        self.held(id).label().map(|label| label.to_string())
    }

    async fn says(&self, id: &str, version: &str) {
        let body = format!(r#"{{"state":{{"reported":{{"version":"{version}"}}}}}}"#);
        let said = self.shadow(id, named("config", Verb::Update, &body)).await;
        said.expect("accepted");
    }

    async fn progress(&self, wanted: ConfigurationProgress) {
        let until = tokio::time::Instant::now() + PATIENCE;
        loop {
            let now = self.router.configured().await.expect("counted");
            if now == wanted {
                return;
            }
            let is_late = tokio::time::Instant::now() >= until;
            assert!(!is_late, "{now:?}, and not {wanted:?}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

const CAMERAS: &str = r#"{"type":"camera","versions":{"v1.0":{"interval":30,"mode":"day"}}}"#;
const NEXT: &str =
    r#"{"type":"camera","versions":{"v1.0":{"interval":30,"mode":"day"},"v1.1":{"interval":60}}}"#;

#[tokio::test]
async fn devices_get_what_is_for_them_and_are_counted_until_they_follow() {
    let world = World::new(quick()).await;
    world.make("before", r#"{"type":"camera"}"#).await;
    world.make("door", r#"{"type":"door"}"#).await;
    let task = look_after(&world.router);
    world.define(1, &[("cameras", CAMERAS)]);
    eventually("it is told", || world.label("before").is_some()).await;
    world.make("after", r#"{"type":"camera"}"#).await;
    eventually("a new one, too", || world.label("after").is_some()).await;
    let waiting = ConfigurationProgress {
        waiting: 2,
        ..ConfigurationProgress::default()
    };
    world.progress(waiting.clone()).await;
    assert_eq!(world.view("before").record.config_version, 0);
    world.says("before", "v1.0").await;
    let half = ConfigurationProgress {
        following: 1,
        waiting: 1,
        ..ConfigurationProgress::default()
    };
    world.progress(half).await;
    assert_eq!(world.view("before").record.config_version, 1_000_000);
    let version = world.held("before").version;
    world.define(2, &[("cameras", NEXT)]);
    eventually("all are told of the next", || {
        ["before", "after"].map(|id| world.label(id))
            == ["v1.1", "v1.1"].map(|v| Some(v.to_owned()))
    })
    .await;
    assert!(world.held("before").body().get("mode").is_none());
    assert_eq!(
        world.held("before").version,
        version.map(|version| version + 1)
    );
    world.progress(waiting.clone()).await;
    // The same under another revision is nothing new.
    world.outbox.take();
    world.define(3, &[("cameras", NEXT)]);
    world.progress(waiting).await;
    assert_eq!(world.outbox.topics(), [""; 0]);
    assert_eq!(world.held("door").version, None);
    drop(task);
}

#[tokio::test]
async fn a_device_gets_another_one_when_people_say_something_else_of_it() {
    let world = World::new(quick()).await;
    let task = look_after(&world.router);
    let hq = r#"{"site":"hq","versions":{"v2.0":{"at":"hq"}}}"#;
    world.define(1, &[("cameras", CAMERAS), ("hq", hq)]);
    world.connect("a", None).await;
    let say = async |patch: &'static str| {
        let id = device("a");
        let said = world.router.set_attributes(&id, patch.into(), None);
        said.await.expect("changed");
    };
    say(r#"{"type":"camera"}"#).await;
    eventually("its type", || world.label("a").as_deref() == Some("v1.0")).await;
    say(r#"{"site":"hq"}"#).await;
    eventually("its site", || world.label("a").as_deref() == Some("v2.0")).await;
    assert_eq!(world.held("a").body().len(), 3, "of both");
    say(r#"{"attributes":{"config-patch":"{\"mode\":null}"}}"#).await;
    eventually("its own", || world.held("a").body().len() == 2).await;
    let label = world.label("a").expect("a label");
    assert!(label.starts_with("v2.0+"), "{label} may be confused");
    say(r#"{"attributes":{"config-pin":"v9.9"}}"#).await;
    eventually("its record says what is wrong", || {
        let view = world.view("a");
        let error = view.record.last_error.as_ref();
        error.is_some_and(|error| error.message.contains("config-pin"))
    })
    .await;
    assert_eq!(world.label("a"), Some(label), "it keeps what it has");
    drop(task);
}

#[tokio::test]
async fn the_shadow_of_somebody_else_is_left_alone_and_reported() {
    let world = World::new(quick()).await;
    world.make("a", r#"{"type":"camera"}"#).await;
    let theirs = named(
        "config",
        Verb::Update,
        r#"{"state":{"desired":{"theirs":1}}}"#,
    );
    world.shadow("a", theirs).await.expect("accepted");
    let task = look_after(&world.router);
    world.define(1, &[("cameras", CAMERAS)]);
    let alone = ConfigurationProgress {
        left_alone: 1,
        stuck: vec![device("a")],
        ..ConfigurationProgress::default()
    };
    world.progress(alone).await;
    eventually("its record says so", || {
        let view = world.view("a");
        let error = view.record.last_error.as_ref();
        error.is_some_and(|error| error.message.contains("another client created"))
    })
    .await;
    assert!(world.held("a").desired.get("theirs").is_some());
    let delete = named("config", Verb::Delete, "");
    world.shadow("a", delete).await.expect("deleted");
    eventually("it is free", || world.label("a").as_deref() == Some("v1.0")).await;
    drop(task);
}

#[tokio::test]
async fn updates_wait_for_their_turn_and_go_on_after_a_restart() {
    let slow = Config {
        configurations_per_second: 50,
        ..quick()
    };
    let world = World::new(slow.clone()).await;
    for number in 0..30 {
        world
            .make(&format!("d{number}"), r#"{"type":"camera"}"#)
            .await;
    }
    let told = |world: &World| {
        let all = (0..30).filter(|number| world.label(&format!("d{number}")).is_some());
        all.count()
    };
    let began = tokio::time::Instant::now();
    let task = look_after(&world.router);
    world.define(1, &[("cameras", CAMERAS)]);
    eventually("some are told", || told(&world) > 3).await;
    drop(task);
    let world = world.crashed(slow).await;
    assert!(told(&world) < 30, "30 take more than half a second");
    let task = look_after(&world.router);
    world.define(1, &[("cameras", CAMERAS)]);
    eventually("all are told", || told(&world) == 30).await;
    assert!(began.elapsed() > Duration::from_millis(450));
    drop(task);
}

#[tokio::test]
async fn the_next_owner_tells_again_what_a_device_with_a_session_has_not_confirmed() {
    let world = World::new(quick()).await;
    for id in ["waits", "follows", "away"] {
        world.make(id, r#"{"type":"camera"}"#).await;
    }
    world.connect("waits", None).await;
    world.connect("follows", None).await;
    let task = look_after(&world.router);
    world.define(1, &[("cameras", CAMERAS)]);
    eventually("all is written", || {
        ["waits", "follows", "away"]
            .iter()
            .all(|id| world.label(id).is_some())
    })
    .await;
    world.says("follows", "v1.0").await;
    drop(task);
    let before = world.held("waits");
    let world = world.crashed(quick()).await;
    let task = look_after(&world.router);
    world.define(1, &[("cameras", CAMERAS)]);
    let delta = "$aws/things/waits/shadow/name/config/update/delta".to_owned();
    eventually("it is told", || world.outbox.topics().contains(&delta)).await;
    world
        .progress(ConfigurationProgress {
            following: 1,
            waiting: 2,
            ..ConfigurationProgress::default()
        })
        .await;
    assert_eq!(
        world.held("waits"),
        Held {
            version: Some(2),
            ..before
        }
    );
    assert_eq!(
        ["follows", "away"].map(|id| world.held(id).version),
        [Some(2), Some(1)]
    );
    drop(task);
}
