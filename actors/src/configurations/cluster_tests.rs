//! Devices get their configuration from the current shard owner.

use umbel_core::{
    configurations::ConfigShadow,
    ids::ShardId,
    shadow::{Origin, Reply, Request, Verb},
};

use super::tests::{configurations, spawn_configuration_task};
use crate::tests::{device, named_shadow_request, router::net::TestCluster};

#[tokio::test]
async fn a_new_owner_resumes_the_distribution() {
    let net = TestCluster::new(2).await;
    net.set_all_owners(Some(1));
    net.wait_until_served().await;
    let ids: Vec<_> = (0..40).map(|number| format!("d{number}")).collect();
    for id in &ids {
        let (router, id) = (net.router(2), device(id));
        let created = router.create_device(&id, r#"{"type":"camera"}"#.into());
        created.await.expect("created");
    }
    let spec = r#"{"type":"camera","versions":{"v1.0":{"a":1}}}"#;
    let resources = configurations(1, &[("cameras", spec)]);
    let tasks = [1, 2].map(|node| spawn_configuration_task(&net.router(node)));
    for node in [1, 2] {
        let resources = resources.clone();
        net.router(node).local().reload_configurations(|| resources);
    }
    // Move shards just after the distribution has started.
    for shard in [0, 2] {
        net.set_owner(ShardId(shard), Some(2));
    }
    net.wait_until_served().await;
    let read = async |id: &str| {
        let request = Request {
            origin: Origin::Http,
            ..named_shadow_request("config", Verb::Get, "")
        };
        match net.router(1).shadow(&device(id), request).await {
            Ok(Reply::Accepted(body)) => {
                let shadow = ConfigShadow::from_response(std::str::from_utf8(&body).expect("text"));
                Some(shadow.expect("a shadow"))
            },
            _ => None,
        }
    };
    let deadline = tokio::time::Instant::now() + crate::tests::TEST_TIMEOUT;
    for id in &ids {
        let shadow = loop {
            if let Some(shadow) = read(id).await {
                break shadow;
            }
            assert!(tokio::time::Instant::now() < deadline, "{id} got nothing");
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        };
        assert_eq!(shadow.version, Some(1), "{id} was updated once");
    }
    while net
        .router(1)
        .configuration_progress()
        .await
        .expect("counted")
        .pending
        < 40
    {
        assert!(
            tokio::time::Instant::now() < deadline,
            "some are not counted"
        );
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }
    for task in tasks {
        drop(task);
    }
}
