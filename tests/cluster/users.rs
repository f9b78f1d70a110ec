//! Users, login sessions and tokens are consistent on all nodes.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    net::TcpStream,
};

use serde_json::{Value, json};
use umbel_testbed::http;
use umbel_tests::{Cluster, HttpResponse, Member, eventually};

const PASSWORD: &str = "correct horse battery";
const JSON: (&str, &str) = ("content-type", "application/json");

/// Sends a request with the node's local admin token.
fn admin_request(node: &Member, method: &str, path: &str, body: &Value) -> HttpResponse {
    let me = node.get("/api/v1/me").unwrap();
    let key = fs::read_to_string(me["key_file"].as_str().unwrap()).unwrap();
    let bearer = format!("Bearer {}", key.trim());
    let headers = [("authorization", bearer.as_str()), JSON];
    let body = body.to_string();
    node.http(method, path, &headers, body.as_bytes()).unwrap()
}

/// Opens an event stream and waits for its first line.
fn stream(node: &Member, cookie: &str) -> BufReader<TcpStream> {
    let stream = node.in_namespace(|| {
        http::stream(
            node.listener_address("http"),
            "/api/v1/events",
            &[("Cookie", cookie)],
        )
    });
    let mut stream = stream.unwrap();
    let mut line = String::new();
    while !line.starts_with(": umbel") {
        line.clear();
        assert_ne!(stream.read_line(&mut line).unwrap(), 0, "no stream");
    }
    stream
}

#[test]
fn session_revocation_and_token_usage_reach_every_node() {
    let cluster = Cluster::start();
    let [first, second, third] = [0, 1, 2].map(|n| cluster.node(n));
    let anna = json!({ "name": "anna", "spec": { "password": PASSWORD, "roles": ["viewer"] } });
    eventually("there is a user", || {
        (admin_request(first, "POST", "/api/v1/users", &anna).status == 201).then_some(())
    });
    let login = json!({ "name": "anna", "password": PASSWORD }).to_string();
    let login_response = first.http("POST", "/api/v1/login", &[JSON], login.as_bytes());
    let login_response = login_response.unwrap();
    let cookie = login_response.header("set-cookie").unwrap();
    let cookie = cookie.split(';').next().unwrap();
    let user_name_at = |node: &Member| {
        let me = node.http("GET", "/api/v1/me", &[("cookie", cookie)], b"");
        me.unwrap().json()["name"].clone()
    };
    eventually("the session is known", || {
        (user_name_at(second) == "anna").then_some(())
    });
    let mut events = stream(second, cookie);
    let sessions = admin_request(
        third,
        "GET",
        "/api/v1/user-sessions?user=anna",
        &Value::Null,
    )
    .json();
    let id = sessions["items"][0]["id"].as_str().unwrap();
    let deleted = admin_request(
        third,
        "DELETE",
        &format!("/api/v1/user-sessions/{id}"),
        &Value::Null,
    );
    assert_eq!(deleted.status, 204, "{}", deleted.text());
    // The server must close the stream.
    events.read_to_end(&mut Vec::new()).unwrap();
    // On the plain listener, a local caller needs no session.
    eventually("the session is revoked", || {
        (user_name_at(first) == "local").then_some(())
    });

    let token = json!({ "name": "deploy", "spec": { "user": "anna" } });
    let token = admin_request(first, "POST", "/api/v1/tokens", &token).json();
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    eventually("the token is valid", || {
        let headers = [("authorization", bearer.as_str())];
        let response = second.http("GET", "/api/v1/devices", &headers, b"").ok()?;
        (response.status == 200).then_some(())
    });
    eventually("the token's last use is recorded", || {
        let token = admin_request(third, "GET", "/api/v1/tokens/deploy", &Value::Null).json();
        token["last_used_at"].is_string().then_some(())
    });
}
