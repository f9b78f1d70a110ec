//! Tests of the console's assets and the endpoints that its pages use.

use std::net::Ipv4Addr;

use axum::{
    Extension,
    body::{Body, BodyDataStream},
};
use futures_util::StreamExt;
use serde_json::{Value, json};
use umbel_http::{Limits, server::ClientAddress};

use crate::{
    node::FEED_CAPACITY,
    support::{Api, call, call_streaming, unauthenticated_router},
};

#[tokio::test]
async fn pages_and_assets_are_served_with_a_strict_csp() {
    let api = Api::new().await;
    let routes = include_str!("../../../console/src/shell/routes.ts");
    let paths = routes.split("  ['/").skip(1);
    let paths: Vec<_> = paths.filter_map(|rest| rest.split('\'').next()).collect();
    assert!(paths.len() > 20, "{paths:?}");
    for path in paths {
        let page = api.get(&format!("/{path}")).await;
        assert_eq!(page.header("content-type"), "text/html; charset=utf-8");
        assert_eq!(page.header("cache-control"), "no-cache", "{path}");
        let policy = page.header("content-security-policy");
        assert!(policy.starts_with("default-src 'self';") && !policy.contains("unsafe"));
    }

    let page = String::from_utf8(api.get("/").await.body.to_vec()).expect("UTF-8");
    let assets = page.split('"').filter(|part| part.starts_with("/assets/"));
    let assets: Vec<_> = assets.collect();
    assert!(assets.len() > 1, "{page}");
    for asset in assets {
        let get_encoded = async |encoding| {
            let headers = [("accept-encoding", encoding)];
            api.send("GET", asset, &headers, "").await
        };
        let (compressed, plain) = (
            get_encoded("br, GZIP;q=0.5").await,
            get_encoded("gzip;q=0").await,
        );
        assert_eq!(compressed.header("content-encoding"), "gzip");
        assert!(compressed.body.starts_with(&[0x1f, 0x8b]));
        assert!(compressed.header("cache-control").ends_with("immutable"));
        assert_eq!(plain.header("content-encoding"), "");
        assert!(std::str::from_utf8(&plain.body).is_ok(), "{asset}");
    }
}

#[tokio::test]
async fn unknown_paths_are_404() {
    let api = Api::new().await;
    for path in ["/things/x", "/api/v1/x", "/assets/gone.js", "/assets/.."] {
        api.get(path).await.assert_problem(404, "not-found");
    }
}

#[tokio::test]
async fn a_browser_gets_a_page_for_an_unknown_path_outside_the_api() {
    let api = Api::new().await;
    let browser = [("sec-fetch-dest", "document")];
    let page = api.send("GET", "/nowhere", &browser, "").await;
    assert_eq!(page.status, 404);
    assert_eq!(page.header("content-type"), "text/html; charset=utf-8");
    for (method, path) in [("GET", "/api/v1/x"), ("POST", "/nowhere")] {
        let response = api.send(method, path, &browser, "").await;
        response.assert_problem(404, "not-found");
    }
}

#[tokio::test]
async fn plaintext_console_is_local_only() {
    let api = Api::new().await;
    let remote = Extension(ClientAddress(Ipv4Addr::new(192, 0, 2, 7).into()));
    let router =
        unauthenticated_router(&api.node, &Limits::default(), api.stop.subscribe()).layer(remote);
    let refused = call(&router, "GET", "/", &[], "").await;
    let refused = refused.assert_problem(404, "not-found");
    assert!(refused["detail"].to_string().contains("use HTTPS"));
}

#[tokio::test]
async fn cross_origin_writes_are_rejected_on_localhost() {
    let api = Api::new().await;
    for (name, value, status) in [
        ("sec-fetch-site", "cross-site", 403),
        ("sec-fetch-site", "same-site", 403),
        ("origin", "http://localhost:3000", 403),
        ("origin", "null", 403),
        ("sec-fetch-site", "same-origin", 204),
        ("origin", "http://localhost:8080", 204),
    ] {
        let headers = [("host", "localhost:8080"), (name, value)];
        let posted = api.send("POST", "/api/v1/logout", &headers, "").await;
        assert_eq!(posted.status, status, "{name}: {value}");
        // Cross-site links to the console still work.
        assert_eq!(api.send("GET", "/", &headers, "").await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn fleet_counts_are_cached_for_two_seconds() {
    let api = Api::new().await;
    api.node
        .add_device("a", r#"{"site":"hq","region":"eu"}"#)
        .await;
    api.node
        .add_device("b", r#"{"site":"hq","maintenance":true}"#)
        .await;
    api.node.add_device("c", "{}").await;
    let fleet = async || api.get("/api/v1/fleet").await.json();
    let counts = |never: u64, maintenance: u64| json!({ "online": 0, "stale": 0, "offline": 0, "never": never, "maintenance": maintenance });
    let first = fleet().await;
    assert_eq!(first["devices"], counts(2, 1));
    let (hq, eu) = (&first["sites"][0], &first["regions"][0]);
    assert_eq!(*hq, json!({ "name": "hq", "devices": counts(1, 1) }));
    assert_eq!(*eu, json!({ "name": "eu", "devices": counts(1, 0) }));

    api.node.add_device("d", "{}").await;
    assert_eq!(fleet().await, first);
    tokio::time::advance(std::time::Duration::from_secs(2)).await;
    assert_eq!(fleet().await["devices"], counts(3, 1));
}

/// A reader of the digest event stream.
pub struct DigestReader(BodyDataStream);

impl DigestReader {
    /// Opens the stream and consumes the initial empty digest.
    pub async fn open(router: &axum::Router, query: &str, headers: &[(&str, &str)]) -> Self {
        let uri = format!("/api/v1/events/digest{query}");
        let response = call_streaming(router, "GET", &uri, headers, Body::empty()).await;
        let mut digests = Self(response.into_body().into_data_stream());
        assert_eq!(digests.next().await["changed"], json!([]));
        digests
    }

    pub async fn next(&mut self) -> Value {
        let frame = self
            .0
            .next()
            .await
            .expect("the stream is open")
            .expect("a frame");
        let frame = std::str::from_utf8(&frame).expect("UTF-8");
        let (_, data) = frame.split_once("data: ").expect("data");
        serde_json::from_str(data).expect("JSON")
    }
}

#[tokio::test(start_paused = true)]
async fn digest_lists_changed_kinds_or_is_empty() {
    let api = Api::new().await;
    let mut fleet = DigestReader::open(&api.router, "", &[]).await;
    api.node.add_device("a", "{}").await;
    assert_eq!(fleet.next().await["changed"], json!(["presence"]));
    assert_eq!(fleet.next().await["changed"], json!([]));

    let mut single_client = DigestReader::open(&api.router, "?client=a", &[]).await;
    api.node.connect("b").await;
    api.node.connect("a").await;
    let digest = single_client.next().await;
    assert_eq!(digest["changed"], json!(["presence"]));
    assert_eq!(digest["events"].as_array().map(Vec::len), Some(1));
    assert_eq!(digest["events"][0]["client"], "a");

    // After lost events, every kind counts as changed.
    for _ in 0..=FEED_CAPACITY {
        api.node.update_shadow("b").await;
    }
    let changed = single_client.next().await["changed"].to_string();
    assert!(changed.contains("shadow"), "{changed}");

    api.stop.send_replace(true);
    assert!(fleet.0.next().await.is_none());
}
