//! Every limit rejects immediately and does not affect other devices.

use std::time::Duration;

use futures_util::{future::join_all, poll};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use umbel_core::{device::DisconnectReason, shadow::Verb};

use super::{Fixture, OutboxCall, client, device, eventually, fast_config, request, version, will};
use crate::{Config, Refused, caller};

const UPDATE: &str = r#"{"state":{"desired":{"on":true}},"clientToken":"t"}"#;

#[tokio::test]
async fn exceeding_the_device_in_flight_limit_returns_429() {
    let config = Config {
        device_in_flight_max: 10,
        ..fast_config()
    };
    let world = Fixture::new(config).await;

    world.ledger.hold();
    let router = world.router.clone();
    let updates = tokio::spawn(async move {
        let id = device("d");
        join_all((0..10).map(|_| router.shadow(&id, request(Verb::Update, UPDATE)))).await
    });
    eventually("the first is proposed", || {
        world.ledger.held_proposal_count() == 1
    })
    .await;

    assert_eq!(
        world.update("d", UPDATE).await,
        Err(Refused::TooManyInFlight)
    );
    let calls = world.outbox.take();
    let Some(OutboxCall::Published(topic, body)) = calls.first() else {
        panic!("{calls:?}")
    };
    assert_eq!(topic, "$aws/things/d/shadow/update/rejected");
    assert_eq!(
        (&body["code"], &body["clientToken"]),
        (&json!(429), &json!("t"))
    );

    // A connect does not count as a request: it is queued instead.
    let router = world.router.clone();
    let connect_request = world.connect_request(None);
    let connect = tokio::spawn(async move { router.connect(&client("d"), connect_request).await });

    world.ledger.release();
    let versions: Vec<_> = updates
        .await
        .expect("no panic")
        .into_iter()
        .map(|reply| version(&reply.expect("served")))
        .collect();
    assert_eq!(versions, (1..=10).collect::<Vec<_>>());
    connect.await.expect("no panic").expect("admitted");
    world
        .update("d", UPDATE)
        .await
        .expect("the permits are back");
}

#[tokio::test]
async fn devices_of_a_shard_commit_concurrently() {
    let world = Fixture::new(fast_config()).await;
    world.ledger.hold();
    let router = world.router.clone();
    let all = tokio::spawn(async move {
        let ids: Vec<_> = (0..50)
            .map(|number| device(&format!("d{number}")))
            .collect();
        join_all(
            ids.iter()
                .map(|id| router.shadow(id, request(Verb::Update, UPDATE))),
        )
        .await
    });
    eventually("all are proposed", || {
        world.ledger.held_proposal_count() == 50
    })
    .await;
    world.ledger.release();
    assert!(all.await.expect("no panic").iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_full_shard_or_node_rejects_immediately_and_recovers() {
    let shard = Config {
        shard_in_flight_max: 3,
        ..fast_config()
    };
    let node = Config {
        node_in_flight_max: 3,
        ..fast_config()
    };
    for config in [shard, node] {
        let ledger = umbel_storage::memory::MemoryLedger::new(1);
        let world = Fixture::with_ledger(ledger, config, std::sync::Arc::default()).await;
        world.ledger.hold();
        let router = world.router.clone();
        let three = tokio::spawn(async move {
            let ids: Vec<_> = (0..3).map(|number| device(&format!("d{number}"))).collect();
            join_all(
                ids.iter()
                    .map(|id| router.shadow(id, request(Verb::Update, UPDATE))),
            )
            .await
        });
        eventually("three are proposed", || {
            world.ledger.held_proposal_count() == 3
        })
        .await;
        assert_eq!(
            world.update("other", UPDATE).await,
            Err(Refused::Overloaded)
        );
        world.ledger.release();
        assert!(three.await.expect("no panic").iter().all(Result::is_ok));
        world
            .update("other", UPDATE)
            .await
            .expect("capacity is available");
    }
}

#[tokio::test]
async fn the_actor_limit_evicts_only_idle_actors() {
    let world = Fixture::new(Config {
        awake_max: 2,
        ..fast_config()
    })
    .await;
    for number in 0..10 {
        world
            .update(&format!("d{number}"), UPDATE)
            .await
            .expect("an idle actor is evicted");
        assert!(world.awake() <= 2);
    }
    world.ledger.hold();
    let router = world.router.clone();
    let two = tokio::spawn(async move {
        let ids = [device("busy-1"), device("busy-2")];
        join_all(
            ids.iter()
                .map(|id| router.shadow(id, request(Verb::Update, UPDATE))),
        )
        .await
    });
    eventually("both actors are busy", || {
        world.ledger.held_proposal_count() == 2
    })
    .await;
    assert_eq!(
        world.update("third", UPDATE).await,
        Err(Refused::Overloaded)
    );
    world.ledger.release();
    assert!(two.await.expect("no panic").iter().all(Result::is_ok));
    world
        .update("third", UPDATE)
        .await
        .expect("capacity is available again");
}

#[tokio::test]
async fn shutdown_rejects_new_requests_and_finishes_in_flight_ones() {
    let Fixture {
        router,
        running,
        ledger,
        outbox,
        ..
    } = Fixture::new(fast_config()).await;

    ledger.hold();
    let task_router = router.clone();
    let update = tokio::spawn(async move {
        task_router
            .shadow(&device("d"), request(Verb::Update, UPDATE))
            .await
    });
    eventually("it is proposed", || ledger.held_proposal_count() == 1).await;

    let stop = tokio::spawn(running.shutdown(Duration::from_secs(10)));
    eventually("new work is refused", || {
        router.local().client_view(&client("d")) == Err(Refused::Stopping)
    })
    .await;

    ledger.release();
    assert_eq!(
        version(&update.await.expect("no panic").expect("served")),
        1
    );
    stop.await.expect("no panic");
    let is_accepted = |call: &OutboxCall| matches!(call, OutboxCall::Published(topic, Value::Object(_)) if topic.ends_with("/accepted"));
    assert_eq!(
        outbox
            .take()
            .iter()
            .filter(|message| is_accepted(message))
            .count(),
        1
    );
}

#[tokio::test]
async fn a_timed_out_connect_is_not_processed() {
    let world = Fixture::new(Config {
        connect_timeout: Duration::from_millis(50),
        ..fast_config()
    })
    .await;
    let call = |number| crate::rpc::Call {
        id: crate::rpc::RequestId {
            number,
            ..Default::default()
        },
        is_retry: false,
    };
    world.ledger.hold();
    let local = world.router.local();
    let (first_handle, late_handle) = (local.clone(), local.clone());
    let (first, late) = (world.connect_request(None), world.connect_request(None));
    let first =
        tokio::spawn(async move { first_handle.open_session(&client("d"), first, None).await });
    eventually("the first is being committed", || {
        world.ledger.held_proposal_count() == 1
    })
    .await;
    let late = tokio::spawn(async move {
        late_handle
            .open_session(&client("d"), late, Some(call(1)))
            .await
    });
    tokio::time::sleep(Duration::from_millis(60)).await;
    world.ledger.release();
    let first = first.await.expect("no panic").expect("admitted");
    assert_eq!(
        late.await.expect("no panic").err(),
        Some(Refused::Overloaded)
    );
    assert_eq!(world.router.current_epoch(&client("d")), Some(first.epoch));
}

#[tokio::test]
async fn a_reconnect_storm_is_queued_and_rejected_connects_are_not_recorded() {
    let connect_timeout = Duration::from_millis(150);
    let world = Fixture::new(Config {
        connect_timeout,
        ..fast_config()
    })
    .await;
    let call = |number| crate::rpc::Call {
        id: crate::rpc::RequestId {
            number,
            ..Default::default()
        },
        is_retry: false,
    };
    world.ledger.hold();
    let connects: Vec<_> = (0..1_000)
        .map(|number| {
            let (local, request) = (world.router.local().clone(), world.connect_request(None));
            let open = async move {
                let id = client(&number.to_string());
                (
                    local.open_session(&id, request, Some(call(number))).await,
                    id,
                )
            };
            tokio::spawn(open)
        })
        .collect();
    eventually("connects that time out in the queue are rejected", || {
        connects.iter().filter(|task| task.is_finished()).count() > 500
    })
    .await;
    let recorded = world.ledger.held_proposal_count();
    assert!(recorded <= 256, "{recorded} at once");
    world.ledger.release();
    for connect in connects {
        let (opened, id) = connect.await.expect("no panic");
        let is_known = world
            .router
            .local()
            .client_view(&id)
            .expect("read")
            .is_some();
        assert_eq!(opened.is_ok(), is_known, "{id}: {opened:?}");
    }
}

#[tokio::test]
async fn g10_a_stalled_subscriber_blocks_no_device() {
    let world = Fixture::new(fast_config()).await;
    world.outbox.stop_delivering();
    let session = async {
        let opened = world.connect("d", Some(will("w", 0))).await;
        world.update("d", UPDATE).await.expect("served");
        let reason = DisconnectReason::ConnectionLost;
        let disconnected = world.disconnect("d", opened.epoch, reason).await;
        disconnected.expect("recorded");
    };
    let result = tokio::time::timeout(super::TEST_TIMEOUT, session).await;
    result.expect("nothing waits for the subscriber");

    let published = world.outbox.topics();
    let position = |topic: &str| {
        published
            .iter()
            .position(|published| published == topic)
            .expect("told")
    };
    let order = [
        "$aws/events/presence/connected/d",
        "$aws/things/d/shadow/update/delta",
        "$aws/things/d/shadow/update/accepted",
        "$aws/events/presence/disconnected/d",
    ]
    .map(position);
    assert!(order.is_sorted(), "{published:?}");

    // The will was not delivered, so the node publishes it again after the restart.
    assert!(published.contains(&"w".to_owned()), "{published:?}");
    let world = world.crash_and_restart(fast_config()).await;
    eventually("the will is published", || {
        world.outbox.topics().contains(&"w".to_owned())
    })
    .await;
}

#[tokio::test]
async fn an_update_that_expires_in_the_mailbox_is_rejected_and_not_applied() {
    let world = Fixture::new(fast_config()).await;
    tokio::time::pause();
    world.ledger.hold();
    let slow_commit = async {
        tokio::time::sleep(Duration::from_secs(7)).await;
        world.ledger.release();
    };

    let (first, second, ()) = tokio::join!(
        world.update("d", UPDATE),
        world.update("d", UPDATE),
        slow_commit
    );

    assert_eq!(version(&first.expect("served")), 1);
    assert_eq!(second, Err(Refused::Overloaded));
    assert_eq!(
        version(&world.update("d", UPDATE).await.expect("served")),
        2
    );
}

#[tokio::test]
async fn shadow_requests_leave_permits_for_connects() {
    let world = Fixture::new(Config {
        node_in_flight_max: 4,
        ..fast_config()
    })
    .await;
    world.ledger.hold();
    let mut updates = Box::pin(join_all(
        ["a", "b", "c", "d"].map(|id| world.update(id, UPDATE)),
    ));
    assert!(poll!(&mut updates).is_pending());
    let mut connect = Box::pin(world.connect("new", None));
    assert!(poll!(&mut connect).is_pending());

    world.ledger.release();
    connect.await;
    assert_eq!(updates.await[3], Err(Refused::Overloaded));
}

#[tokio::test]
async fn a_queued_connect_is_cancelled_when_its_client_leaves() {
    let world = Fixture::new(fast_config()).await;
    let window = &world.router.local().common.connect_window;
    let _all_permits: Vec<_> = std::iter::from_fn(|| window.try_acquire()).collect();
    let departure = CancellationToken::new();
    let id = client("d");
    let connect = world.router.connect(&id, world.connect_request(None));
    let mut connect = Box::pin(caller::with_departure(departure.clone(), connect));
    assert!(poll!(&mut connect).is_pending());
    assert!(world.router.has_connect_backlog());

    departure.cancel();

    assert!(poll!(&mut connect).is_ready());
    assert!(!world.router.has_connect_backlog());
    assert_eq!(world.router.current_epoch(&id), None);
}
