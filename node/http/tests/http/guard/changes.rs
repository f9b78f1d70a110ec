//! Device scopes in the change feed and the shadow history.

use futures_util::StreamExt as _;
use tokio::time::timeout;
use umbel_core::{access::Permissions, query::Query};

use super::{
    fixture::{SecureApi, hq_operator, role},
    send_request,
};
use crate::{
    node::TIMEOUT,
    support::{JSON, MERGE, TestResponse, call_streaming},
};

const SHADOW: &str = "devices/d/shadows/s";
const VERSIONS: &str = "devices/d/shadows/s/versions";

fn operator_of(query: &str) -> Permissions {
    role("operator").scoped_to(&Query::parse(query).expect("a query"))
}

async fn send(
    api: &SecureApi,
    permissions: Permissions,
    method: &str,
    path: &str,
    body: &str,
) -> TestResponse {
    let (header, token) = api.people.token("caller", permissions);
    let content_type = if method == "PATCH" { MERGE } else { JSON };
    let headers = [(header, token.as_str()), content_type];
    send_request(api, method, &format!("/api/v1/{path}"), &headers, body).await
}

async fn device_with_history() -> SecureApi {
    let api = SecureApi::new().await;
    api.node.add_device("d", r#"{"site":"plant"}"#).await;
    send(
        &api,
        role("admin"),
        "PATCH",
        SHADOW,
        r#"{"desired":{"a":1}}"#,
    )
    .await;
    api
}

#[tokio::test]
async fn the_feed_rejects_a_scope_that_a_device_can_leave_without_an_edit() {
    let api = SecureApi::new().await;
    for (query, status) in [
        ("*", 200),
        ("site:hq AND NOT tags.ring:beta", 200),
        ("site:hq AND state:online", 403),
        ("NOT firmware:1.0", 403),
        ("zone:lobby", 403),
    ] {
        let response = send(&api, operator_of(query), "GET", "changes", "").await;
        assert_eq!(response.status, status, "{query}");
    }
}

#[tokio::test]
async fn a_scope_on_presence_shows_the_shadow_history() {
    let api = device_with_history().await;
    let heartbeat = send(&api, role("admin"), "POST", "devices/d/heartbeat", "{}").await;
    assert!(heartbeat.status < 300, "{heartbeat:?}");

    let history = send(&api, operator_of("state:online"), "GET", VERSIONS, "").await;
    assert_eq!(history.json()["items"][0]["desired"]["a"], 1);
}

#[tokio::test]
async fn clearing_a_history_needs_a_scope_that_shows_all_of_it() {
    let api = device_with_history().await;
    send(
        &api,
        role("admin"),
        "PATCH",
        "devices/d",
        r#"{"site":"hq"}"#,
    )
    .await;

    let denied = send(&api, hq_operator(), "DELETE", VERSIONS, "").await;
    denied.assert_problem(403, "forbidden");
    let history = send(&api, role("admin"), "GET", VERSIONS, "").await;
    assert_eq!(history.json()["items"][0]["desired"]["a"], 1);

    let both_sites = operator_of("site:hq OR site:plant");
    assert_eq!(
        send(&api, both_sites, "DELETE", VERSIONS, "").await.status,
        204
    );
}

#[tokio::test]
async fn an_event_stream_reports_a_gap_that_it_cannot_replay_for_its_scope() {
    let api = device_with_history().await;
    let page = send(&api, role("admin"), "GET", "changes", "").await.json();
    send(
        &api,
        role("admin"),
        "PATCH",
        SHADOW,
        r#"{"desired":{"a":2}}"#,
    )
    .await;

    let (header, token) = api.people.token("reader", operator_of("state:online"));
    let headers = [
        (header, token.as_str()),
        ("last-event-id", page["cursor"].as_str().unwrap()),
    ];
    let response = call_streaming(
        &api.router,
        "GET",
        "/api/v1/events?resume=true",
        &headers,
        "",
    )
    .await;
    let mut frames = response.into_body().into_data_stream();
    let gap = async {
        loop {
            let frame = frames.next().await.unwrap().unwrap();
            let text = String::from_utf8_lossy(&frame);
            if text.contains("lagged") && !text.contains(r#""replayed":true"#) {
                break;
            }
        }
    };
    timeout(TIMEOUT, gap)
        .await
        .expect("a notice without a replay");
}
