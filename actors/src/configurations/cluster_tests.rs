//! Devices get their configuration from whoever owns them.

use umbel_core::{
    configurations::Held,
    ids::ShardId,
    shadow::{Origin, Reply, Request, Verb},
};

use super::tests::{configurations, look_after};
use crate::tests::{device, named, router::net::Net};

#[tokio::test]
async fn the_next_owner_goes_on_where_the_last_one_was() {
    let net = Net::new(2).await;
    net.give_all(Some(1));
    net.settled().await;
    let ids: Vec<_> = (0..40).map(|number| format!("d{number}")).collect();
    for id in &ids {
        let (router, id) = (net.router(2), device(id));
        let made = router.create_device(&id, r#"{"type":"camera"}"#.into());
        made.await.expect("created");
    }
    let spec = r#"{"type":"camera","versions":{"v1.0":{"a":1}}}"#;
    let resources = configurations(1, &[("cameras", spec)]);
    let tasks = [1, 2].map(|node| look_after(&net.router(node)));
    for node in [1, 2] {
        let resources = resources.clone();
        net.router(node).local().adopt_configurations(|| resources);
    }
    // It has hardly begun.
    for shard in [0, 2] {
        net.give(ShardId(shard), Some(2));
    }
    net.settled().await;
    let read = async |id: &str| {
        let request = Request {
            origin: Origin::Http,
            ..named("config", Verb::Get, "")
        };
        match net.router(1).shadow(&device(id), request).await {
            Ok(Reply::Accepted(body)) => {
                let held = Held::read(std::str::from_utf8(&body).expect("text"));
                Some(held.expect("a shadow"))
            },
            _ => None,
        }
    };
    let until = tokio::time::Instant::now() + crate::tests::PATIENCE;
    for id in &ids {
        let held = loop {
            if let Some(held) = read(id).await {
                break held;
            }
            assert!(tokio::time::Instant::now() < until, "{id} got nothing");
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        };
        assert_eq!(held.version, Some(1), "{id} was told once");
    }
    while net.router(1).configured().await.expect("counted").waiting < 40 {
        assert!(tokio::time::Instant::now() < until, "some are not counted");
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }
    for task in tasks {
        drop(task);
    }
}
