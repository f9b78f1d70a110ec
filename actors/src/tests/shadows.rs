//! Shadow requests: publish order and the effects of failed commits.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use umbel_core::shadow::{Reply, Verb};
use umbel_storage::ledger::ProposeError;

use super::{
    Fixture, OutboxCall, TEST_TIMEOUT, client, device, eventually, fast_config,
    named_shadow_request, request, version,
};
use crate::{EditError, Filter, Refused};

const DESIRED: &str = r#"{"state":{"desired":{"on":true}},"clientToken":"t"}"#;

#[tokio::test]
async fn an_update_commits_then_publishes_delta_documents_and_accepted() {
    let world = Fixture::new(fast_config()).await;
    let reply = world.update("d", DESIRED).await.expect("served");
    assert_eq!(version(&reply), 1);
    let suffix = |topic: &String| topic.rsplit('/').next().map(str::to_owned);
    let suffixes: Vec<_> = world.outbox.topics().iter().filter_map(suffix).collect();
    assert_eq!(suffixes, ["delta", "documents", "accepted"]);
}

#[tokio::test]
async fn nothing_is_published_before_the_commit() {
    let world = Fixture::new(fast_config()).await;
    world.ledger.hold();
    let router = world.router.clone();
    let update = tokio::spawn(async move {
        router
            .shadow(&device("d"), request(Verb::Update, DESIRED))
            .await
    });
    eventually("the update is proposed", || {
        world.ledger.held_proposal_count() == 1
    })
    .await;
    assert!(world.outbox.take().is_empty());
    assert!(!update.is_finished());
    world.ledger.release();
    assert_eq!(
        version(&update.await.expect("no panic").expect("served")),
        1
    );
    assert_eq!(world.outbox.topics().len(), 3);
}

#[tokio::test]
async fn a_rejected_commit_changes_nothing_and_publishes_only_the_error() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    world.outbox.take();
    world.ledger.inject_error(Some(ProposeError::StorageFull));
    assert_eq!(world.update("d", DESIRED).await, Err(Refused::StorageFull));
    assert_eq!(
        world.outbox.topics(),
        ["$aws/things/d/shadow/update/rejected"]
    );
    assert_eq!(world.version("d").await, 1);
    world.ledger.inject_error(None);
    assert_eq!(
        version(&world.update("d", DESIRED).await.expect("served")),
        2
    );
}

#[tokio::test]
async fn a_write_whose_outcome_is_unknown_is_settled_before_the_next() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    world.ledger.drop_responses(true);
    assert_eq!(world.update("d", DESIRED).await, Err(Refused::Unknown));
    world.outbox.take();

    world.ledger.drop_responses(false);
    assert_eq!(
        version(&world.update("d", DESIRED).await.expect("served")),
        3
    );

    let calls = world.outbox.take();
    let deltas = calls.iter().filter_map(|calls| match calls {
        OutboxCall::Published(topic, body) if topic.ends_with("/delta") => body["version"].as_u64(),
        OutboxCall::Published(..) | OutboxCall::Evicted(..) | OutboxCall::Ended(..) => None,
    });
    let deltas: Vec<_> = deltas.collect();
    assert_eq!(deltas, [2, 3], "the in-doubt change also gets its delta");
}

/// F12: the owner's disk, or those of a quorum, filled up before the outcome of the change was
/// known.
#[tokio::test]
async fn f12_an_in_doubt_device_serves_reads_and_rejects_writes_with_storage_full() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    world.ledger.drop_responses(true);
    assert_eq!(world.update("d", DESIRED).await, Err(Refused::Unknown));
    world.ledger.inject_error(Some(ProposeError::StorageFull));
    let router = world.router.clone();
    let shard = router.local().shard(&client("d"));
    eventually("the blocking error is recorded", || {
        shard.in_doubt.admit(&client("d")).is_err()
    })
    .await;
    assert_eq!(world.update("d", DESIRED).await, Err(Refused::StorageFull));
    let read = tokio::time::timeout(TEST_TIMEOUT, world.version("d")).await;
    assert_eq!(read.expect("it is read"), 2);
    world.ledger.drop_responses(false);
    world.ledger.inject_error(None);
    eventually("the in-doubt write is resolved", || {
        !shard.in_doubt.contains(&client("d"))
    })
    .await;
    let update = world.update("d", DESIRED).await;
    assert_eq!(version(&update.expect("served")), 3);
}

#[tokio::test]
async fn a_device_whose_registration_was_in_doubt_is_in_the_list() {
    let world = Fixture::new(fast_config()).await;
    world.ledger.drop_responses(true);
    let id = device("d");
    let created = world.router.create_device(&id, Bytes::new()).await;
    assert_eq!(created.err(), Some(EditError::Refused(Refused::Unknown)));
    world.ledger.drop_responses(false);
    let listed = async {
        let list = || world.router.devices(Filter::default(), None, 10);
        while list().await.expect("read").devices.is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let listed = tokio::time::timeout(TEST_TIMEOUT, listed).await;
    listed.expect("it is listed");
}

#[tokio::test]
async fn versions_are_not_reused_after_a_crash_between_commit_and_publish() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    world.ledger.drop_responses(true);
    assert_eq!(world.update("d", DESIRED).await, Err(Refused::Unknown));
    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(
        version(&world.update("d", DESIRED).await.expect("served")),
        3
    );
}

#[tokio::test]
async fn a_crash_discards_uncommitted_updates() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    world.ledger.hold();
    let router = world.router.clone();
    let lost = tokio::spawn(async move {
        router
            .shadow(&device("d"), request(Verb::Update, DESIRED))
            .await
    });
    eventually("the update is proposed", || {
        world.ledger.held_proposal_count() == 1
    })
    .await;
    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(world.version("d").await, 1);
    assert!(lost.await.expect("no panic").is_err());
}

#[tokio::test]
async fn a_deleted_shadow_comes_back_with_a_higher_version() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    world
        .shadow("d", request(Verb::Delete, ""))
        .await
        .expect("served");
    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(
        version(&world.update("d", DESIRED).await.expect("served")),
        3
    );
}

#[tokio::test]
async fn a_term_change_drops_cached_shadows() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    let shard = umbel_core::ids::ShardId::for_key("d", 4);
    world.ledger.set_term(shard, None);
    assert_eq!(world.update("d", DESIRED).await, Err(Refused::Unavailable));
    world.ledger.set_term(shard, Some(umbel_core::ids::Term(9)));
    let local = world.router.local();
    let until = tokio::time::Instant::now() + TEST_TIMEOUT;
    while local.client_view(&client("d")).is_err() {
        assert!(
            tokio::time::Instant::now() < until,
            "the shard was never recovered"
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(
        version(&world.update("d", DESIRED).await.expect("served")),
        2
    );
}

#[tokio::test]
async fn named_shadows_are_listed_in_pages_without_the_classic_and_the_deleted() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");
    for name in ["a", "b", "c", "e"] {
        world
            .shadow("d", named_shadow_request(name, Verb::Update, DESIRED))
            .await
            .expect("served");
    }
    world
        .shadow("d", named_shadow_request("b", Verb::Delete, ""))
        .await
        .expect("served");
    let page = world
        .router
        .list_named(&device("d"), None, 2)
        .await
        .expect("readable");
    let names: Vec<_> = page.names.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["a", "c"]);
    let page = world
        .router
        .list_named(&device("d"), page.next.as_ref(), 2)
        .await
        .expect("readable");
    assert_eq!(
        page.names
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>(),
        ["e"]
    );
    assert_eq!(page.next, None);
    assert!(
        world
            .router
            .list_named(&device("x"), None, 2)
            .await
            .expect("readable")
            .names
            .is_empty()
    );
}

#[tokio::test]
async fn a_shadow_rejection_is_a_reply_and_not_an_error() {
    let world = Fixture::new(fast_config()).await;
    let reply = world
        .shadow("d", request(Verb::Get, ""))
        .await
        .expect("served");
    let Reply::Rejected(rejection) = reply else {
        panic!("there is no shadow")
    };
    assert_eq!(rejection.error.code, 404);
    let body: serde_json::Value = serde_json::from_slice(&rejection.body).expect("JSON");
    assert_eq!(body["code"], json!(404));
}

#[tokio::test]
async fn a_committed_but_unpublished_update_keeps_its_version_after_a_crash() {
    let world = Fixture::new(fast_config()).await;
    world.update("d", DESIRED).await.expect("served");

    world.outbox.stop_delivering();
    let router = world.router.clone();
    let lost = tokio::spawn(async move {
        router
            .shadow(&device("d"), request(Verb::Update, DESIRED))
            .await
    });
    let published_before = world.outbox.topics().len();
    eventually("publishing has started", || {
        world.outbox.topics().len() > published_before
    })
    .await;

    let world = world.crash_and_restart(fast_config()).await;
    lost.abort();
    assert_eq!(world.version("d").await, 2);
    assert_eq!(
        version(&world.update("d", DESIRED).await.expect("served")),
        3
    );
}

#[tokio::test]
async fn g4_a_retry_does_not_apply_an_update_whose_conflict_was_published() {
    let world = Fixture::new(fast_config()).await;
    let device = device("d");
    for is_retry in [false, true] {
        world.update("d", DESIRED).await.expect("served");
        let early_update = request(Verb::Update, r#"{"state":{"desired":{}},"version":2}"#);
        let id = crate::rpc::RequestId::default();
        let call = Some(crate::rpc::Call { id, is_retry });
        let reply = world
            .router
            .local()
            .call_shadow(&device, early_update, call)
            .await;
        assert!(matches!(reply, Ok(Reply::Rejected(_))), "{reply:?}");
    }
    assert_eq!(world.version("d").await, 2);
}
