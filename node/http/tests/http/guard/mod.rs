//! Tests of authentication and authorization.

mod changes;
mod console;
mod device_import;
mod fixture;
mod heartbeats;
mod sinks;

use std::{
    net::Ipv4Addr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use axum::{Extension, body::Body};
use futures_util::StreamExt;
use serde_json::json;
use tokio::{sync::watch, time::timeout};
use umbel_core::access::Permissions;
use umbel_http::{Limits, auth::Guard, router, server::ClientAddress};
use umbel_services::{catalog::Refused, users::AuthenticationError};

use self::fixture::{MockAuthenticator, PASSWORD, SecureApi, hq_operator, role};
use crate::{
    node::TestNode,
    support::{JSON, MERGE, TestResponse, call, call_streaming},
};

type Header<'a> = (&'a str, &'a str);

async fn send_request(
    api: &SecureApi,
    method: &str,
    uri: &str,
    headers: &[Header<'_>],
    body: &str,
) -> TestResponse {
    call(&api.router, method, uri, headers, body.to_owned()).await
}

fn names(response: &TestResponse) -> Vec<String> {
    let items = response.json()["items"].as_array().expect("items").clone();
    let names = items.iter().map(|item| item["id"].as_str().expect("an id"));
    names.map(str::to_owned).collect()
}

#[tokio::test]
async fn missing_credentials_are_401() {
    let api = SecureApi::new().await;
    for uri in ["/api/v1/devices", "/api/v1/me", "/metrics"] {
        let refused = send_request(&api, "GET", uri, &[], "").await;
        refused.assert_problem(401, "unauthorized");
        assert_eq!(refused.header("www-authenticate"), "Bearer");
    }

    let wrong = [("authorization", "Bearer umbel_pat_nobody")];
    let refused = send_request(&api, "GET", "/api/v1/devices", &wrong, "").await;
    let refused = refused.assert_problem(401, "unauthorized");
    assert_eq!(refused["detail"], "there is no such token");

    // Probes need no credentials, and an unknown path is 404 for every caller.
    assert_eq!(
        send_request(&api, "GET", "/livez", &[], "").await.status,
        200
    );
    let not_found = send_request(&api, "GET", "/api/v1/nowhere", &[], "").await;
    not_found.assert_problem(404, "not-found");
}

#[tokio::test]
async fn token_just_created_on_another_node_is_not_rejected() {
    let api = SecureApi::new().await;
    let headers = [("authorization", "Bearer umbel_pat_late")];
    let set_lookup = |result| *api.people.late.lock().expect("no panic") = Some(result);

    set_lookup(Err(AuthenticationError::Catalog(Refused::NoQuorum)));
    let response = send_request(&api, "GET", "/api/v1/devices", &headers, "").await;
    response.assert_problem(503, "no-quorum");
    assert!(!response.header("retry-after").is_empty());

    set_lookup(Ok(None));
    let response = send_request(&api, "GET", "/api/v1/devices", &headers, "").await;
    response.assert_problem(401, "unauthorized");

    set_lookup(Ok(Some("late")));
    let response = send_request(&api, "GET", "/api/v1/devices", &headers, "").await;
    assert_eq!(response.status, 200);
}

#[tokio::test]
async fn viewer_is_read_only() {
    let api = SecureApi::new().await;
    api.node.add_device("lamp", "{}").await;
    let token = api.people.token("watch", role("viewer"));
    let token = (token.0, token.1.as_str());
    let device = send_request(&api, "GET", "/api/v1/devices/lamp", &[token], "").await;
    assert_eq!(device.status, 200);

    for (method, uri) in [
        ("PATCH", "/api/v1/devices/lamp"),
        ("DELETE", "/api/v1/devices/lamp"),
        ("PUT", "/api/v1/sites/hq"),
        ("POST", "/api/v1/cluster/tokens"),
        ("GET", "/api/v1/cluster/backup"),
    ] {
        let refused = send_request(&api, method, uri, &[token, JSON], "{}").await;
        let refused = refused.assert_problem(403, "forbidden");
        let detail = refused["detail"].as_str().expect("text");
        assert!(
            detail.starts_with("token:watch has no permission to "),
            "{detail}"
        );
    }

    let me = send_request(&api, "GET", "/api/v1/me", &[token], "")
        .await
        .json();
    assert_eq!(me["name"], "token:watch");
    assert_eq!(me["rights"]["devices"], json!({ "read": "*" }));
}

#[tokio::test]
async fn site_scope_limits_device_access() {
    let api = SecureApi::new().await;
    api.node.add_device("here", r#"{"site":"hq"}"#).await;
    api.node.add_device("there", r#"{"site":"plant"}"#).await;
    for client in ["here", "there", "an app"] {
        api.node.connect(client).await;
    }

    let token = api.people.token("hq", hq_operator());
    let token = (token.0, token.1.as_str());
    let get = async |uri: &str| send_request(&api, "GET", uri, &[token], "").await;
    assert_eq!(names(&get("/api/v1/devices").await), ["here"]);
    assert_eq!(names(&get("/api/v1/clients").await), ["here"]);
    for count in ["count?q=*", "counts?by=site"] {
        let body = get(&format!("/api/v1/devices/{count}")).await.json();
        assert_eq!(body["count"], 1, "{count}");
    }

    // A device outside the scope is indistinguishable from a missing one.
    for name in ["there", "nowhere"] {
        for path in ["devices/{}", "devices/{}/shadows/$classic", "clients/{}"] {
            let uri = format!("/api/v1/{}", path.replace("{}", name));
            let hidden = get(&uri).await.assert_problem(404, "not-found");
            assert_eq!(hidden["detail"], format!("there is no device `{name}`"));
        }
    }

    let change = async |method: &str, name: &str, body: &str| {
        let content_type = if method == "PUT" { JSON } else { MERGE };
        let uri = format!("/api/v1/devices/{name}");
        send_request(&api, method, &uri, &[token, content_type], body).await
    };
    assert_eq!(
        change("PATCH", "here", r#"{"type":"lamp"}"#).await.status,
        200
    );
    change("PATCH", "there", "{}")
        .await
        .assert_problem(404, "not-found");

    // A caller cannot move or create a device outside its scope.
    for (method, name) in [("PATCH", "here"), ("PUT", "here"), ("PUT", "new")] {
        let refused = change(method, name, r#"{"site":"plant"}"#).await;
        refused.assert_problem(403, "forbidden");
    }
    assert_eq!(change("PUT", "new", r#"{"site":"hq"}"#).await.status, 201);
    assert_eq!(names(&get("/api/v1/devices").await), ["here", "new"]);
}

#[tokio::test]
async fn site_scope_limits_site_access() {
    let api = SecureApi::new().await;
    let admin = api.people.token("admin", role("admin"));
    let hq = api.people.token("hq", hq_operator());
    let (admin, hq) = ((admin.0, admin.1.as_str()), (hq.0, hq.1.as_str()));
    let body = r#"{"spec":{"description":"x"}}"#;
    for site in ["hq", "plant"] {
        let uri = format!("/api/v1/sites/{site}");
        let creation = send_request(&api, "PUT", &uri, &[admin, JSON], body).await;
        assert_eq!(creation.status, 201);
    }

    let sites = send_request(&api, "GET", "/api/v1/sites", &[hq], "")
        .await
        .json();
    assert_eq!(sites["items"].as_array().map(Vec::len), Some(1));
    assert_eq!(sites["items"][0]["name"], "hq");

    let new_spec = r#"{"spec":{"description":"y"}}"#;
    for (method, content_type) in [
        ("GET", JSON),
        ("PUT", JSON),
        ("PATCH", MERGE),
        ("DELETE", JSON),
    ] {
        let hidden = send_request(
            &api,
            method,
            "/api/v1/sites/plant",
            &[hq, content_type],
            new_spec,
        )
        .await;
        hidden.assert_problem(404, "not-found");
    }
    let change = send_request(&api, "PUT", "/api/v1/sites/hq", &[hq, JSON], new_spec).await;
    assert_eq!(change.status, 200);

    let creation = r#"{"name":"quay","spec":{}}"#;
    let refused = send_request(&api, "POST", "/api/v1/sites", &[hq, JSON], creation).await;
    refused.assert_problem(403, "forbidden");
}

#[tokio::test]
async fn event_stream_follows_permission_changes() {
    let api = SecureApi::new().await;
    api.node.add_device("here", r#"{"site":"hq"}"#).await;
    api.node.add_device("there", r#"{"site":"plant"}"#).await;
    let token = api.people.token("hq", hq_operator());
    let headers = [(token.0, token.1.as_str())];

    let stream = call_streaming(
        &api.router,
        "GET",
        "/api/v1/events",
        &headers,
        Body::empty(),
    )
    .await;
    assert_eq!(stream.status(), 200);

    let mut stream = stream.into_body().into_data_stream();
    let mut text = String::new();
    let mut read_until = async |end: &str| {
        while !text.contains(end) {
            let next = timeout(Duration::from_secs(10), stream.next()).await;
            let Some(chunk) = next.expect("in time") else {
                return (text.clone(), true);
            };
            text.push_str(std::str::from_utf8(&chunk.expect("a chunk")).expect("UTF-8"));
        }
        (text.clone(), false)
    };

    read_until(": umbel").await;
    api.node.update_shadow("there").await;
    api.node.update_shadow("here").await;
    let (received, _) = read_until("\"here\"").await;
    assert!(!received.contains("there"), "{received}");

    // A permission change applies to the open stream.
    api.people.token("hq", role("viewer"));
    api.node.update_shadow("there").await;
    read_until("\"there\"").await;
    api.people.revoke("hq");
    assert!(read_until("never").await.1, "the stream has ended");
}

#[tokio::test]
async fn session_writes_require_a_csrf_token() {
    let api = SecureApi::new().await;
    let login = |password: &str| json!({ "name": "anna", "password": password }).to_string();
    let send = async |method: &str, uri: &str, headers: &[Header<'_>], body: &str| {
        send_request(&api, method, uri, headers, body).await
    };

    let wrong = send("POST", "/api/v1/login", &[JSON], &login("horse")).await;
    wrong.assert_problem(401, "unauthorized");
    let logged_in = send("POST", "/api/v1/login", &[JSON], &login(PASSWORD)).await;
    assert_eq!(logged_in.status, 200, "{logged_in:?}");

    let cookie = logged_in.header("set-cookie");
    let (pair, rest) = cookie.split_once(';').expect("attributes");
    assert!(pair.starts_with("__Host-umbel="), "{cookie}");
    assert_eq!(
        rest,
        " Path=/; Max-Age=3600; Secure; HttpOnly; SameSite=Strict"
    );
    let (cookie, me) = (("cookie", pair), logged_in.json());
    assert_eq!(
        (&me["name"], &me["by"]),
        (&json!("anna"), &json!("session"))
    );

    let device = "/api/v1/devices/lamp";
    assert_eq!(
        send("GET", "/api/v1/devices", &[cookie], "").await.status,
        200
    );
    let forged = send("PUT", device, &[cookie, JSON], "{}").await;
    forged.assert_problem(403, "forbidden");
    let guessed = ("x-csrf-token", "one-tokem");
    let guessed = send("PUT", device, &[cookie, JSON, guessed], "{}").await;
    guessed.assert_problem(403, "forbidden");

    let csrf = ("x-csrf-token", me["csrf"].as_str().expect("a token"));
    assert_eq!(
        send("PUT", device, &[cookie, JSON, csrf], "{}")
            .await
            .status,
        201
    );

    let passwords = json!({ "present": PASSWORD, "next": "short" }).to_string();
    let short = send(
        "PUT",
        "/api/v1/me/password",
        &[cookie, JSON, csrf],
        &passwords,
    )
    .await;
    let short = short.assert_problem(400, "invalid-request");
    assert_eq!(short["errors"][0]["pointer"], "#/next");

    let sessions = send("GET", "/api/v1/sessions", &[cookie], "").await.json();
    assert_eq!(sessions["items"][0]["is_this"], true);
    let logout = send("POST", "/api/v1/logout", &[cookie, csrf], "").await;
    assert_eq!(logout.status, 204);
    assert!(logout.header("set-cookie").contains("Max-Age=0"));
    let after_logout = send("GET", "/api/v1/devices", &[cookie], "").await;
    after_logout.assert_problem(401, "unauthorized");
}

#[tokio::test]
async fn admin_lists_and_ends_sessions_with_their_streams() {
    let api = SecureApi::new().await;
    let mut cookies = Vec::new();
    for name in ["anna", "ben"] {
        let login = json!({ "name": name, "password": PASSWORD }).to_string();
        let response = send_request(&api, "POST", "/api/v1/login", &[JSON], &login).await;
        let cookie = response.header("set-cookie").split(';').next();
        cookies.push(cookie.expect("a pair").to_owned());
    }

    let anna = [("cookie", cookies[0].as_str())];
    let stream = call_streaming(&api.router, "GET", "/api/v1/events", &anna, Body::empty()).await;
    let mut stream = stream.into_body().into_data_stream();

    let viewer = api.people.token("watch", role("viewer"));
    let viewer = [(viewer.0, viewer.1.as_str())];
    let refused = send_request(&api, "GET", "/api/v1/user-sessions", &viewer, "").await;
    refused.assert_problem(403, "forbidden");

    let admin = api.people.token("boss", role("admin"));
    let admin = [(admin.0, admin.1.as_str())];
    let first = send_request(&api, "GET", "/api/v1/user-sessions?limit=1", &admin, "").await;
    let first = first.json();
    assert_eq!(first["items"][0]["user"], "anna");
    let next = first["next"].as_str().expect("a second page");
    let uri = format!("/api/v1/user-sessions?limit=1&cursor={next}");
    let second = send_request(&api, "GET", &uri, &admin, "").await.json();
    assert_eq!(
        (&second["items"][0]["user"], second.get("next")),
        (&json!("ben"), None)
    );

    let filtered = send_request(&api, "GET", "/api/v1/user-sessions?user=anna", &admin, "").await;
    let filtered = filtered.json();
    assert_eq!(filtered["items"].as_array().map(Vec::len), Some(1));

    let uri = format!(
        "/api/v1/user-sessions/{}",
        filtered["items"][0]["id"].as_str().expect("an id")
    );
    let refused = send_request(&api, "DELETE", &uri, &viewer, "").await;
    refused.assert_problem(403, "forbidden");
    assert_eq!(
        send_request(&api, "DELETE", &uri, &admin, "").await.status,
        204
    );
    let repeated = send_request(&api, "DELETE", &uri, &admin, "").await;
    repeated.assert_problem(404, "not-found");

    let stream_end = async { while stream.next().await.is_some() {} };
    let stream_end = timeout(Duration::from_secs(10), stream_end).await;
    stream_end.expect("the stream ends with the session");
    let after_logout = send_request(&api, "GET", "/api/v1/me", &anna, "").await;
    after_logout.assert_problem(401, "unauthorized");
}

#[tokio::test]
async fn session_secret_is_rotated() {
    let api = SecureApi::new().await;
    let login = json!({ "name": "anna", "password": PASSWORD }).to_string();
    let response = send_request(&api, "POST", "/api/v1/login", &[JSON], &login).await;
    let pair = response
        .header("set-cookie")
        .split(';')
        .next()
        .expect("a pair");

    let get = async || send_request(&api, "GET", "/api/v1/devices", &[("cookie", pair)], "").await;
    assert_eq!(get().await.header("set-cookie"), "");
    api.people.is_due.store(true, Ordering::Relaxed);
    let rotated = get().await;
    let rotated = rotated.header("set-cookie");
    assert!(
        rotated.starts_with("__Host-umbel=") && !rotated.contains(pair),
        "{rotated}"
    );
}

#[tokio::test]
async fn failed_logins_are_throttled() {
    let api = SecureApi::new().await;
    let login = json!({ "name": "anna", "password": "?" }).to_string();
    for _ in 0..3 {
        let wrong = send_request(&api, "POST", "/api/v1/login", &[JSON], &login).await;
        wrong.assert_problem(401, "unauthorized");
    }
    let throttled = send_request(&api, "POST", "/api/v1/login", &[JSON], &login).await;
    throttled.assert_problem(429, "too-many-requests");
    assert_eq!(throttled.header("retry-after"), "8");
}

#[tokio::test]
async fn device_accesses_only_its_own_resources() {
    let api = SecureApi::new().await;
    api.node.add_device("lamp", "{}").await;
    api.node.add_device("door", "{}").await;
    let lamp = api.as_device("lamp");

    let state = r#"{"reported":{"on":true}}"#;
    let own_shadow = "/api/v1/devices/lamp/shadows/$classic";
    for (method, uri, headers, body, status) in [
        ("GET", "/api/v1/devices/lamp", &[][..], "", 200),
        ("PATCH", own_shadow, &[MERGE], state, 200),
        ("GET", own_shadow, &[], "", 200),
        (
            "GET",
            "/api/v1/devices/lamp/shadows/$classic/versions",
            &[],
            "",
            403,
        ),
        ("GET", "/api/v1/devices/door", &[], "", 403),
        ("GET", "/api/v1/devices/nowhere", &[], "", 403),
        ("DELETE", "/api/v1/devices/lamp", &[], "", 403),
        ("DELETE", "/api/v1/devices/lamp/history", &[], "", 403),
        ("GET", "/api/v1/devices", &[], "", 403),
        ("GET", "/api/v1/events", &[], "", 403),
    ] {
        let response = call(&lamp, method, uri, headers, body).await;
        assert_eq!(response.status, status, "{method} {uri}: {response:?}");
    }

    let me = call(&lamp, "GET", "/api/v1/me", &[], "").await.json();
    assert_eq!(me["name"], "device:lamp");
}

#[tokio::test]
async fn rate_limit_returns_retry_after() {
    let api = SecureApi::with_quota(60).await;
    let token = api.people.token("eager", role("viewer"));
    let headers = [(token.0, token.1.as_str())];
    let first = send_request(&api, "GET", "/api/v1/me", &headers, "").await;
    assert_eq!(first.header("ratelimit-policy"), "\"default\";q=60;w=60");
    assert_eq!(first.header("ratelimit"), "\"default\";r=59;t=1");

    let mut last = first;
    for _ in 0..200 {
        last = send_request(&api, "GET", "/api/v1/me", &headers, "").await;
        if last.status != 200 {
            break;
        }
    }
    last.assert_problem(429, "too-many-requests");
    assert_eq!(last.header("retry-after"), "1");
    assert!(last.header("ratelimit").contains("r=0"));

    let other = api.people.token("calm", role("viewer"));
    let other = [(other.0, other.1.as_str())];
    assert_eq!(
        send_request(&api, "GET", "/api/v1/me", &other, "")
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn security_headers_are_set() {
    let api = SecureApi::new().await;
    let response = send_request(&api, "GET", "/livez", &[("host", "fleet.example:8444")], "").await;

    for (name, value) in [
        (
            "content-security-policy",
            "default-src 'none'; frame-ancestors 'none'",
        ),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
    ] {
        assert_eq!(response.header(name), value);
    }
    // HSTS would apply to all ports of the host, including those without TLS.
    assert_eq!(response.header("strict-transport-security"), "");
}

#[tokio::test]
async fn plaintext_listener_restricts_remote_callers_and_rejects_their_secrets() {
    let mock = Arc::new(MockAuthenticator::default());
    let (_stop, stopped) = watch::channel(false);
    let authenticator = Arc::<MockAuthenticator>::clone(&mock);
    let guard = Guard::without_tls(authenticator);
    let node = TestNode::new().await;
    let plain = router(
        Arc::clone(&node.services),
        guard,
        &Limits::default(),
        stopped,
    );
    let router_for = |ip: Ipv4Addr| plain.clone().layer(Extension(ClientAddress(ip.into())));
    let (local, remote) = (
        router_for(Ipv4Addr::LOCALHOST),
        router_for(Ipv4Addr::new(192, 0, 2, 7)),
    );
    let token = mock.token("all", Permissions::all());
    let token = (token.0, token.1.as_str());
    let login = json!({ "name": "anna", "password": PASSWORD }).to_string();
    for (method, uri, headers, body, status) in [
        ("GET", "/api/v1/devices", &[][..], "", [200, 200]),
        ("PUT", "/api/v1/devices/lamp", &[JSON], "{}", [201, 200]),
        ("GET", "/api/v1/sites", &[], "", [200, 403]),
        ("GET", "/api/v1/me", &[], "", [200, 403]),
        ("POST", "/api/v1/login", &[JSON], &login, [200, 403]),
        ("GET", "/api/v1/devices", &[token], "", [200, 401]),
        // A bearer token of another program is ignored.
        (
            "GET",
            "/api/v1/devices",
            &[("authorization", "Bearer x")],
            "",
            [200, 200],
        ),
    ] {
        for (router, status) in [&local, &remote].into_iter().zip(status) {
            let response = call(router, method, uri, headers, body.to_owned()).await;
            assert_eq!(response.status, status, "{method} {uri}: {response:?}");
        }
    }
}

#[tokio::test]
async fn only_its_author_can_undo_the_first_change_inside_a_scope() {
    const DEVICE: &str = "/api/v1/devices/lamp";
    let api = SecureApi::new().await;
    api.node.add_device("lamp", "{}").await;
    let operator = api.people.token("all", role("operator"));
    let author = api.people.token("author", hq_operator());
    let other = api.people.token("other", hq_operator());
    for (token, path, body) in [
        (&operator, "/shadows/s", r#"{"desired":{"a":1}}"#),
        (&operator, "", r#"{"site":"hq"}"#),
        (&author, "/shadows/s", r#"{"desired":{"a":2}}"#),
    ] {
        let headers = [(token.0, token.1.as_str()), MERGE];
        send_request(&api, "PATCH", &format!("{DEVICE}{path}"), &headers, body).await;
    }

    for (token, is_hidden, status) in [(other, true, 404), (author, false, 200)] {
        let headers = [(token.0, token.1.as_str()), JSON];
        let history = send_request(
            &api,
            "GET",
            &format!("{DEVICE}/shadows/s/versions"),
            &headers,
            "",
        )
        .await;
        assert_eq!(
            history.json()["items"][0]["before_hidden"] == true,
            is_hidden
        );
        let undo = send_request(
            &api,
            "POST",
            &format!("{DEVICE}/shadows/s/revert"),
            &headers,
            r#"{"version":1}"#,
        )
        .await;
        assert_eq!(undo.status, status);
    }
}

#[tokio::test]
async fn a_scoped_user_may_delete_a_device_but_not_erase_its_history() {
    let api = SecureApi::new().await;
    api.node.add_device("lamp", r#"{"site":"hq"}"#).await;
    let token = api.people.token("hq", hq_operator());
    for (suffix, status) in [("/history", 403), ("?history=true", 403), ("", 204)] {
        let uri = format!("/api/v1/devices/lamp{suffix}");
        let response = send_request(&api, "DELETE", &uri, &[(token.0, token.1.as_str())], "").await;
        assert_eq!(response.status, status, "{uri}");
    }
}
