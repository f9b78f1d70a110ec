//! Each device receives its configuration once.

use std::{sync::Arc, time::Duration};

use umbel_core::{
    catalog::Resource,
    configurations::ConfigShadow,
    ids::{Name, ShadowName},
    shadow::{ShadowKind, Verb},
    time::Timestamp,
};

use crate::{Config, ConfigurationProgress, FleetRouter, tasks::TaskHandle, tests::*};

/// Builds catalog resources at a revision.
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

/// Runs the configuration task for the duration of the test.
pub(super) fn spawn_configuration_task(router: &FleetRouter) -> TaskHandle {
    router.local().spawn_configuration_delivery()
}

impl Fixture {
    fn set_configurations(&self, revision: u64, specs: &[(&str, &str)]) {
        let resources = configurations(revision, specs);
        self.router.local().reload_configurations(|| resources);
    }

    async fn create_device(&self, id: &str, patch: &'static str) {
        let created = self.router.create_device(&device(id), patch.into()).await;
        created.expect("created");
    }

    /// Reads the committed configuration shadow of a device.
    fn config_shadow(&self, id: &str) -> ConfigShadow {
        let id = client(id);
        let carrier = ShadowKind::Named(ShadowName::parse("config").expect("a name"));
        let shard = self.router.local().shard(&id);
        ConfigShadow::from_shadow(&shard.rows().shadow(&id, &carrier).expect("readable"))
    }

    fn label(&self, id: &str) -> Option<String> {
        self.config_shadow(id)
            .label()
            .map(|label| label.to_string())
    }

    async fn report_version(&self, id: &str, version: &str) {
        let body = format!(r#"{{"state":{{"reported":{{"version":"{version}"}}}}}}"#);
        let reply = self
            .shadow(id, named_shadow_request("config", Verb::Update, &body))
            .await;
        reply.expect("accepted");
    }

    async fn wait_for_progress(&self, expected: ConfigurationProgress) {
        let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
        loop {
            let progress = self.router.configuration_progress().await.expect("counted");
            if progress == expected {
                return;
            }
            let is_late = tokio::time::Instant::now() >= deadline;
            assert!(!is_late, "got {progress:?}, expected {expected:?}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

const CAMERAS: &str = r#"{"type":"camera","versions":{"v1.0":{"interval":30,"mode":"day"}}}"#;
const NEXT: &str =
    r#"{"type":"camera","versions":{"v1.0":{"interval":30,"mode":"day"},"v1.1":{"interval":60}}}"#;

#[tokio::test]
async fn matching_devices_are_configured_and_pending_until_they_confirm() {
    let world = Fixture::new(fast_config()).await;
    world.create_device("before", r#"{"type":"camera"}"#).await;
    world.create_device("door", r#"{"type":"door"}"#).await;
    let task = spawn_configuration_task(&world.router);
    world.set_configurations(1, &[("cameras", CAMERAS)]);
    eventually("the existing device is configured", || {
        world.label("before").is_some()
    })
    .await;
    world.create_device("after", r#"{"type":"camera"}"#).await;
    eventually("the new device is configured", || {
        world.label("after").is_some()
    })
    .await;
    let waiting = ConfigurationProgress {
        pending: 2,
        ..ConfigurationProgress::default()
    };
    world.wait_for_progress(waiting.clone()).await;
    assert_eq!(world.view("before").record.config_version, 0);
    world.report_version("before", "v1.0").await;
    let half = ConfigurationProgress {
        in_sync: 1,
        pending: 1,
        ..ConfigurationProgress::default()
    };
    world.wait_for_progress(half).await;
    assert_eq!(world.view("before").record.config_version, 1_000_000);
    let version = world.config_shadow("before").version;
    world.set_configurations(2, &[("cameras", NEXT)]);
    eventually("all devices get the next version", || {
        ["before", "after"].map(|id| world.label(id))
            == ["v1.1", "v1.1"].map(|v| Some(v.to_owned()))
    })
    .await;
    assert!(world.config_shadow("before").body().get("mode").is_none());
    assert_eq!(
        world.config_shadow("before").version,
        version.map(|version| version + 1)
    );
    world.wait_for_progress(waiting.clone()).await;
    // The same spec at a new revision causes no update.
    world.outbox.take();
    world.set_configurations(3, &[("cameras", NEXT)]);
    world.wait_for_progress(waiting).await;
    assert_eq!(world.outbox.topics(), [""; 0]);
    assert_eq!(world.config_shadow("door").version, None);
    drop(task);
}

#[tokio::test]
async fn an_attribute_change_updates_the_configuration() {
    let world = Fixture::new(fast_config()).await;
    let task = spawn_configuration_task(&world.router);
    let hq = r#"{"site":"hq","versions":{"v2.0":{"at":"hq"}}}"#;
    world.set_configurations(1, &[("cameras", CAMERAS), ("hq", hq)]);
    world.connect("a", None).await;
    let set_attributes = async |patch: &'static str| {
        let id = device("a");
        let update = world.router.set_attributes(&id, patch.into(), None);
        update.await.expect("changed");
    };

    set_attributes(r#"{"type":"camera"}"#).await;
    eventually("the type's configuration applies", || {
        world.label("a").as_deref() == Some("v1.0")
    })
    .await;

    set_attributes(r#"{"site":"hq"}"#).await;
    eventually("the site's configuration applies", || {
        world.label("a").as_deref() == Some("v2.0")
    })
    .await;
    assert_eq!(
        world.config_shadow("a").body().len(),
        3,
        "both configurations are merged"
    );

    set_attributes(r#"{"attributes":{"config-patch":"{\"mode\":null}"}}"#).await;
    eventually("the device's patch applies", || {
        world.config_shadow("a").body().len() == 2
    })
    .await;
    let label = world.label("a").expect("a label");
    assert!(label.starts_with("v2.0+"), "{label} is ambiguous");

    set_attributes(r#"{"attributes":{"config-pin":"v9.9"}}"#).await;
    eventually("the record shows the error", || {
        let view = world.view("a");
        let error = view.record.last_error.as_ref();
        error.is_some_and(|error| error.message.contains("config-pin"))
    })
    .await;
    assert_eq!(
        world.label("a"),
        Some(label),
        "the device keeps its configuration"
    );
    drop(task);
}

#[tokio::test]
async fn a_foreign_shadow_is_reported_and_not_overwritten() {
    let world = Fixture::new(fast_config()).await;
    world.create_device("a", r#"{"type":"camera"}"#).await;
    let foreign_update = named_shadow_request(
        "config",
        Verb::Update,
        r#"{"state":{"desired":{"theirs":1}}}"#,
    );
    world.shadow("a", foreign_update).await.expect("accepted");
    let task = spawn_configuration_task(&world.router);
    world.set_configurations(1, &[("cameras", CAMERAS)]);
    let expected = ConfigurationProgress {
        unmanaged: 1,
        stuck: vec![device("a")],
        ..ConfigurationProgress::default()
    };
    world.wait_for_progress(expected).await;
    eventually("the record shows the error", || {
        let view = world.view("a");
        let error = view.record.last_error.as_ref();
        error.is_some_and(|error| error.message.contains("another client created"))
    })
    .await;
    assert!(world.config_shadow("a").desired.get("theirs").is_some());
    let delete = named_shadow_request("config", Verb::Delete, "");
    world.shadow("a", delete).await.expect("deleted");
    eventually("the device is configured after the deletion", || {
        world.label("a").as_deref() == Some("v1.0")
    })
    .await;
    drop(task);
}

#[tokio::test]
async fn updates_are_rate_limited_and_resume_after_a_restart() {
    let slow = Config {
        configurations_per_second: 50,
        ..fast_config()
    };
    let world = Fixture::new(slow.clone()).await;
    for number in 0..30 {
        world
            .create_device(&format!("d{number}"), r#"{"type":"camera"}"#)
            .await;
    }
    let count_configured = |world: &Fixture| {
        let configured = (0..30).filter(|number| world.label(&format!("d{number}")).is_some());
        configured.count()
    };

    let started_at = tokio::time::Instant::now();
    let task = spawn_configuration_task(&world.router);
    world.set_configurations(1, &[("cameras", CAMERAS)]);
    eventually("some devices are configured", || {
        count_configured(&world) > 3
    })
    .await;

    drop(task);
    let world = world.crash_and_restart(slow).await;
    assert!(
        count_configured(&world) < 30,
        "30 take more than half a second"
    );

    let task = spawn_configuration_task(&world.router);
    world.set_configurations(1, &[("cameras", CAMERAS)]);
    eventually("all devices are configured", || {
        count_configured(&world) == 30
    })
    .await;
    assert!(started_at.elapsed() > Duration::from_millis(450));
    drop(task);
}

#[tokio::test]
async fn a_new_owner_resends_unconfirmed_configurations_to_devices_with_a_session() {
    let world = Fixture::new(fast_config()).await;
    for id in ["waits", "follows", "away"] {
        world.create_device(id, r#"{"type":"camera"}"#).await;
    }
    world.connect("waits", None).await;
    world.connect("follows", None).await;
    let task = spawn_configuration_task(&world.router);
    world.set_configurations(1, &[("cameras", CAMERAS)]);
    eventually("all shadows are written", || {
        ["waits", "follows", "away"]
            .iter()
            .all(|id| world.label(id).is_some())
    })
    .await;
    world.report_version("follows", "v1.0").await;
    drop(task);
    let before = world.config_shadow("waits");
    let world = world.crash_and_restart(fast_config()).await;
    let task = spawn_configuration_task(&world.router);
    world.set_configurations(1, &[("cameras", CAMERAS)]);
    let delta = "$aws/things/waits/shadow/name/config/update/delta".to_owned();
    eventually("the delta is published", || {
        world.outbox.topics().contains(&delta)
    })
    .await;
    world
        .wait_for_progress(ConfigurationProgress {
            in_sync: 1,
            pending: 2,
            ..ConfigurationProgress::default()
        })
        .await;
    assert_eq!(
        world.config_shadow("waits"),
        ConfigShadow {
            version: Some(2),
            ..before
        }
    );
    assert_eq!(
        ["follows", "away"].map(|id| world.config_shadow(id).version),
        [Some(2), Some(1)]
    );
    drop(task);
}

#[tokio::test]
async fn a_corrected_contract_resumes_the_delivery() {
    let world = Fixture::new(fast_config()).await;
    let limit_interval = |maximum: u64| {
        let properties = serde_json::json!({"interval": {"maximum": maximum}, "mode": {}});
        let schema = serde_json::json!({"properties": properties, "additionalProperties": false});
        let spec = serde_json::json!({"shadows": {"config": {"desired": schema}}}).to_string();
        let types = configurations(maximum, &[("camera", &spec)]);
        world.router.local().reload_contracts(|| types.clone());
    };
    limit_interval(10);
    world.create_device("a", r#"{"type":"camera"}"#).await;
    let _task = spawn_configuration_task(&world.router);
    world.set_configurations(1, &[("cameras", CAMERAS)]);
    eventually("the contract rejects the configuration", || {
        world.view("a").record.last_error.is_some()
    })
    .await;

    limit_interval(30);
    eventually("the device is configured", || world.label("a").is_some()).await;
}

#[tokio::test]
async fn a_contract_does_not_block_the_return_to_an_earlier_configuration() {
    let world = Fixture::new(fast_config()).await;
    world.create_device("a", r#"{"type":"camera"}"#).await;
    let _task = spawn_configuration_task(&world.router);
    let contract =
        r#"{"shadows":{"config":{"desired":{"properties":{"interval":{"minimum":60}}}}}}"#;
    let types = configurations(1, &[("camera", contract)]);

    for (revision, spec, label) in [
        (1, CAMERAS, "v1.0"),
        (2, NEXT, "v1.1"),
        (3, CAMERAS, "v1.0"),
    ] {
        world.set_configurations(revision, &[("cameras", spec)]);
        eventually(label, || world.label("a").as_deref() == Some(label)).await;
        world.router.local().reload_contracts(|| types.clone());
    }
}
