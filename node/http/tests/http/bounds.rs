use std::{sync::atomic::Ordering, time::Duration};

use axum::body::Body;
use futures_util::{StreamExt, stream};
use umbel_http::Limits;

use crate::support::{Api, JSON, call};

#[tokio::test]
async fn request_id_is_echoed_or_generated() {
    let api = Api::new().await;
    let echoed = api
        .send("GET", "/livez", &[("x-request-id", "req-7")], "")
        .await;
    assert_eq!(echoed.header("x-request-id"), "req-7");
    for bad in ["", "a b", &"x".repeat(129)] {
        let generated = api
            .send("GET", "/livez", &[("x-request-id", bad)], "")
            .await;
        assert_eq!(generated.header("x-request-id").len(), 16, "{bad}");
    }
    let first_id = api.get("/livez").await.header("x-request-id").to_owned();
    assert_ne!(api.get("/livez").await.header("x-request-id"), first_id);
}

#[tokio::test]
async fn an_unknown_path_and_an_unknown_method_are_problems_too() {
    let api = Api::new().await;
    api.get("/api/v1/nothing")
        .await
        .assert_problem(404, "not-found");
    api.get("/nowhere").await.assert_problem(404, "not-found");
    let response = api.send("POST", "/api/v1/devices", &[], "").await;
    response.assert_problem(405, "method-not-allowed");
    assert_eq!(response.header("allow"), "GET,HEAD");
}

#[tokio::test]
async fn a_problem_has_a_page_that_explains_it() {
    let api = Api::new().await;
    let problem = api.get("/nothing").await.json();
    let page = api.get(problem["type"].as_str().expect("a type")).await;
    assert_eq!(page.status, 200);
    assert!(page.body.starts_with(b"Not found"));
    api.get("/api/problems/no-such-kind")
        .await
        .assert_problem(404, "not-found");
}

#[tokio::test]
async fn oversized_body_is_413_with_or_without_content_length() {
    let limits = Limits {
        body_bytes_max: 64,
        ..Limits::default()
    };
    let api = Api::with(&limits).await;
    let uri = "/api/v1/devices/a";
    let headers = [JSON, ("content-length", "65")];
    let response = call(&api.router, "PUT", uri, &headers, "").await;
    response.assert_problem(413, "too-large");
    let chunks = stream::iter((0..9).map(|_| Ok::<_, std::io::Error>("12345678")));
    let response = call(&api.router, "PUT", uri, &[JSON], Body::from_stream(chunks)).await;
    response.assert_problem(413, "too-large");
}

#[tokio::test]
async fn body_timeout_is_408() {
    let limits = Limits {
        body_timeout: Duration::from_millis(10),
        ..Limits::default()
    };
    let api = Api::with(&limits).await;
    let endless = stream::pending::<Result<&str, std::io::Error>>();
    let response = call(
        &api.router,
        "PUT",
        "/api/v1/devices/a",
        &[JSON],
        Body::from_stream(endless),
    )
    .await;
    response.assert_problem(408, "request-timeout");
}

#[tokio::test]
async fn a_firmware_upload_may_pause_but_not_exceed_its_size_limit() {
    let limits = Limits {
        body_timeout: Duration::from_millis(10),
        ..Limits::default()
    };
    let api = Api::with(&limits).await;
    let digest = hex::encode(ring::digest::digest(&ring::digest::SHA256, b"firmware"));
    let uri = format!("/api/v1/artifacts/v2/content?version=2&sha256={digest}");
    let chunks = stream::iter(["firm", "ware"]).then(|chunk| async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok::<_, std::io::Error>(chunk)
    });
    let response = call(&api.router, "PUT", &uri, &[], Body::from_stream(chunks)).await;
    let files = &api.node.services.cluster.0.artifacts.files;
    let stored = files.path(&hex::FromHex::from_hex(digest).expect("a digest"));
    assert!(stored.exists(), "{response:?}");

    let announced = [("content-length", "3221225472"), ("expect", "100-continue")];
    let response = call(&api.router, "PUT", &uri, &announced, "").await;
    response.assert_problem(413, "too-large");
}

#[tokio::test]
async fn truncated_body_is_400() {
    let api = Api::new().await;
    let broken = stream::iter([Ok("{"), Err(std::io::Error::other("gone"))]);
    let response = call(
        &api.router,
        "PUT",
        "/api/v1/devices/a",
        &[JSON],
        Body::from_stream(broken),
    )
    .await;
    response.assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn headers_that_are_too_large_are_431() {
    let api = Api::new().await;
    let long = "x".repeat(17 * 1024);
    let response = api.send("GET", "/livez", &[("x-long", &long)], "").await;
    response.assert_problem(431, "headers-too-large");
}

#[tokio::test]
async fn response_timeout_is_504_with_retry_after() {
    let limits = Limits {
        handler_timeout: Duration::from_millis(10),
        ..Limits::default()
    };
    let api = Api::with(&limits).await;
    api.node.ledger.hold();
    let response = api.send("PUT", "/api/v1/devices/a", &[JSON], "{}").await;
    response.assert_problem(504, "outcome-unknown");
    assert_eq!(response.header("retry-after"), "1");
}

#[tokio::test]
async fn overload_is_503_except_for_health_checks() {
    let limits = Limits {
        requests_max: 1,
        ..Limits::default()
    };
    let api = Api::with(&limits).await;
    api.node.ledger.hold();
    let stuck = api.send("PUT", "/api/v1/devices/a", &[JSON], "{}");
    let others = async {
        let response = api.get("/api/v1/clients").await;
        response.assert_problem(503, "overloaded");
        assert_eq!(response.header("retry-after"), "1");
        assert_eq!(api.get("/livez").await.status, 200);
        assert_eq!(api.get("/readyz").await.status, 200);
        api.node.ledger.release();
    };
    // `join` polls in order, so the first request holds the permit before the second starts.
    let (first, ()) = futures_util::future::join(stuck, others).await;
    assert_eq!(first.status, 201);
    assert_eq!(api.get("/api/v1/clients").await.status, 200);
}

#[tokio::test]
async fn handler_panic_is_500_and_isolated() {
    let api = Api::new().await;
    api.node.health.metrics_panic.store(true, Ordering::Relaxed);
    api.get("/metrics").await.assert_problem(500, "internal");
    api.node
        .health
        .metrics_panic
        .store(false, Ordering::Relaxed);
    assert_eq!(api.get("/metrics").await.status, 200);
}

#[tokio::test]
async fn concurrent_requests_succeed() {
    let api = Api::new().await;
    let statuses = stream::iter(0..300)
        .map(|_| api.get("/api/v1/devices"))
        .buffer_unordered(64)
        .map(|response| response.status)
        .collect::<Vec<_>>()
        .await;
    assert!(statuses.iter().all(|status| *status == 200));
}

#[tokio::test]
async fn slow_bodies_hold_no_request_slot_and_large_ones_are_bounded() {
    let api = Api::with(&Limits {
        requests_max: 1,
        ..Limits::default()
    })
    .await;
    let stall_after = |bytes: usize| {
        let start = stream::iter([Ok::<_, std::io::Error>(" ".repeat(bytes))]);
        let body = Body::from_stream(start.chain(stream::pending()));
        Box::pin(call(&api.router, "PUT", "/api/v1/devices/a", &[JSON], body))
    };
    let mut stalled = [1, 1, 100_000].map(stall_after);
    for request in &mut stalled {
        assert!(futures_util::FutureExt::now_or_never(request).is_none());
    }

    assert_eq!(api.get("/api/v1/clients").await.status, 200);
    stall_after(100_000).await.assert_problem(503, "overloaded");
}
