//! Actor panics: isolation, restart, quarantine and release.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use umbel_core::device::{DisconnectReason, Presence};

use super::{Fixture, client, eventually, fast_config, let_timers_fire, version};
use crate::{Config, Delivery, FleetEventKind, Refused, RestartPolicy};

const UPDATE: &str = r#"{"state":{"reported":{"n":1}}}"#;

/// A configuration whose device "poison" panics while the switch is on.
fn poisoned() -> (Config, Arc<AtomicBool>) {
    let switch = Arc::new(AtomicBool::new(false));
    let is_on = Arc::clone(&switch);
    let fail_point = move |id: &umbel_core::ids::ClientId| {
        assert!(
            id.as_str() != "poison" || !is_on.load(Ordering::SeqCst),
            "poisoned by a test"
        );
    };
    (
        Config {
            fail_point: Some(Arc::new(fail_point)),
            ..fast_config()
        },
        switch,
    )
}

/// Advances the clock until the device no longer responds with `Restarting`.
async fn update_after_restart(
    world: &Fixture,
    id: &str,
) -> Result<umbel_core::shadow::Reply, Refused> {
    let deadline = tokio::time::Instant::now() + super::TEST_TIMEOUT;
    loop {
        world.clock.advance(Duration::from_millis(500));
        tokio::time::sleep(Duration::from_millis(3)).await;
        let result = world.update(id, UPDATE).await;
        if result != Err(Refused::Restarting) {
            return result;
        }
        assert!(tokio::time::Instant::now() < deadline, "it never restarted");
    }
}

#[tokio::test]
async fn a_panic_restarts_only_that_device_from_committed_state() {
    let (config, switch) = poisoned();
    let world = Fixture::new(config).await;
    world.update("poison", UPDATE).await.expect("served");
    switch.store(true, Ordering::SeqCst);
    assert_eq!(
        world.update("poison", UPDATE).await,
        Err(Refused::Restarting)
    );
    assert_eq!(
        world.update("poison", UPDATE).await,
        Err(Refused::Restarting)
    );
    for number in 0..20 {
        world
            .update(&format!("d{number}"), UPDATE)
            .await
            .expect("served");
    }
    switch.store(false, Ordering::SeqCst);
    assert_eq!(
        version(
            &update_after_restart(&world, "poison")
                .await
                .expect("served")
        ),
        2
    );
    assert_eq!(world.router.quarantined().await, Ok(Vec::new()));
}

#[tokio::test]
async fn the_last_failure_is_shown_with_the_device() {
    let (config, switch) = poisoned();
    let world = Fixture::new(config).await;
    world.connect("poison", None).await;
    switch.store(true, Ordering::SeqCst);
    world.update("poison", UPDATE).await.expect_err("it panics");
    switch.store(false, Ordering::SeqCst);
    update_after_restart(&world, "poison")
        .await
        .expect("served");
    let view = world.view("poison");
    let error = view.record.last_error.clone().expect("an error");
    assert!(error.message.contains("poisoned by a test"), "{error:?}");
}

#[tokio::test]
async fn five_failures_quarantine_the_device_until_an_operator_releases_it() {
    let (config, switch) = poisoned();
    let world = Fixture::new(config).await;
    let mut events = world.router.events(None);
    switch.store(true, Ordering::SeqCst);
    let until = tokio::time::Instant::now() + super::TEST_TIMEOUT;
    while world.update("poison", UPDATE).await != Err(Refused::Quarantined) {
        world.clock.advance(Duration::from_millis(500));
        tokio::time::sleep(Duration::from_millis(3)).await;
        assert!(
            tokio::time::Instant::now() < until,
            "it was never quarantined"
        );
    }
    let quarantined = world.router.quarantined().await.expect("told");
    assert_eq!(quarantined.len(), 1);
    assert_eq!(
        (quarantined[0].device.clone(), quarantined[0].failures),
        (client("poison"), 5)
    );
    assert!(quarantined[0].message.contains("poisoned by a test"));
    world.clock.advance(Duration::from_hours(1));
    let_timers_fire().await;
    assert_eq!(
        world.update("poison", UPDATE).await,
        Err(Refused::Quarantined)
    );
    world.update("d", UPDATE).await.expect("served");
    switch.store(false, Ordering::SeqCst);
    for is_in in [true, false] {
        let released = world
            .router
            .release_from_quarantine(&client("poison"))
            .await;
        assert_eq!(released, Ok(is_in));
    }
    assert_eq!(
        version(&world.update("poison", UPDATE).await.expect("served")),
        1
    );
    let mut kinds = Vec::new();
    while kinds.len() < 3 {
        if let Delivery::Event(event) = events.next().await
            && event.device == client("poison")
        {
            kinds.push(event.kind.clone());
        }
    }
    assert_eq!(
        kinds[..2],
        [FleetEventKind::Quarantined, FleetEventKind::Released]
    );
}

#[tokio::test]
async fn the_end_of_a_session_survives_a_crash_of_its_actor() {
    let (config, switch) = poisoned();
    let world = Fixture::new(config).await;
    let opened = world.connect("poison", None).await;
    switch.store(true, Ordering::SeqCst);
    let reason = DisconnectReason::ConnectionLost;
    let end = world.disconnect("poison", opened.epoch, reason).await;
    assert_eq!(end, Err(Refused::Restarting));
    switch.store(false, Ordering::SeqCst);
    eventually("the end is recorded", || {
        world.clock.advance(Duration::from_millis(100));
        let view = world.view("poison");
        view.record.presence == Presence::Offline
    })
    .await;
}

#[tokio::test]
async fn a_dead_shard_supervisor_is_replaced() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", UPDATE).await.expect("served");
    world.router.local().kill_supervisor(&client("d"));
    let until = tokio::time::Instant::now() + super::TEST_TIMEOUT;
    let reply = loop {
        match world.update("d", UPDATE).await {
            Err(Refused::Restarting | Refused::Unknown) => tokio::task::yield_now().await,
            other => break other,
        }
        assert!(
            tokio::time::Instant::now() < until,
            "the shard never came back"
        );
    };
    assert!(version(&reply.expect("served")) >= 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn crashes_under_load_leak_no_permit_and_repeat_no_version() {
    const DEVICES: usize = 12;
    let calls = AtomicU64::new(0);
    let fail_point = move |_: &umbel_core::ids::ClientId| {
        assert!(
            !calls.fetch_add(1, Ordering::SeqCst).is_multiple_of(97),
            "poisoned by a test"
        );
    };
    let restart = RestartPolicy {
        failures_max: usize::MAX,
        ..RestartPolicy::default()
    };
    let config = Config {
        fail_point: Some(Arc::new(fail_point)),
        restart,
        ..fast_config()
    };
    let world = Arc::new(Fixture::new(config).await);

    let tasks = (0..8).map(|task| {
        let world = Arc::clone(&world);
        tokio::spawn(async move {
            let mut versions = Vec::new();
            for round in 0..200 {
                let number = (round * 5 + task) % DEVICES;
                world.clock.advance(Duration::from_millis(20));
                match world.update(&format!("d{number}"), UPDATE).await {
                    Ok(reply) => versions.push((number, version(&reply))),
                    Err(Refused::Restarting) => tokio::time::sleep(Duration::from_millis(1)).await,
                    Err(other) => panic!("{other:?}"),
                }
            }
            versions
        })
    });

    let mut versions = Vec::new();
    for task in futures_util::future::join_all(tasks).await {
        versions.extend(task.expect("no panic outside the actors"));
    }
    let count = versions.len();
    versions.sort_unstable();
    versions.dedup();
    assert_eq!(versions.len(), count, "each version is returned once");
    assert!(count > 400, "most were served: {count}");

    eventually("all actors are passivated and all permits released", || {
        world.clock.advance(Duration::from_secs(1));
        world.awake() == 0 && world.router.local().common.in_flight.permits_in_use() == 0
    })
    .await;
}
