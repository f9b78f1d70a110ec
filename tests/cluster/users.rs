//! People and tokens are the same at every node.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    net::TcpStream,
};

use serde_json::{Value, json};
use umbel_testbed::http;
use umbel_tests::{Answer, Cluster, Member, eventually};

const PASSWORD: &str = "correct horse battery";
const JSON: (&str, &str) = ("content-type", "application/json");

/// Asks as whoever may read the data folder of this node.
fn ask(node: &Member, method: &str, path: &str, body: &Value) -> Answer {
    let me = node.get("/api/v1/me").unwrap();
    let key = fs::read_to_string(me["key_file"].as_str().unwrap()).unwrap();
    let bearer = format!("Bearer {}", key.trim());
    let headers = [("authorization", bearer.as_str()), JSON];
    let body = body.to_string();
    node.http(method, path, &headers, body.as_bytes()).unwrap()
}

/// An event stream that has begun.
fn stream(node: &Member, cookie: &str) -> BufReader<TcpStream> {
    let stream =
        node.inside(|| http::stream(node.at("http"), "/api/v1/events", &[("Cookie", cookie)]));
    let mut stream = stream.unwrap();
    let mut line = String::new();
    while !line.starts_with(": umbel") {
        line.clear();
        assert_ne!(stream.read_line(&mut line).unwrap(), 0, "no stream");
    }
    stream
}

#[test]
fn a_session_that_somebody_ends_is_over_at_every_node_and_the_use_of_a_token_is_known_there() {
    let cluster = Cluster::start();
    let [one, other, third] = [0, 1, 2].map(|n| cluster.node(n));
    let anna = json!({ "name": "anna", "spec": { "password": PASSWORD, "roles": ["viewer"] } });
    eventually("there is a user", || {
        (ask(one, "POST", "/api/v1/users", &anna).status == 201).then_some(())
    });
    let login = json!({ "name": "anna", "password": PASSWORD }).to_string();
    let come = one.http("POST", "/api/v1/login", &[JSON], login.as_bytes());
    let come = come.unwrap();
    let cookie = come.header("set-cookie").unwrap();
    let cookie = cookie.split(';').next().unwrap();
    let who = |node: &Member| {
        let me = node.http("GET", "/api/v1/me", &[("cookie", cookie)], b"");
        me.unwrap().json()["name"].clone()
    };
    eventually("the session is known", || {
        (who(other) == "anna").then_some(())
    });
    let mut events = stream(other, cookie);
    let sessions = ask(
        third,
        "GET",
        "/api/v1/user-sessions?user=anna",
        &Value::Null,
    )
    .json();
    let id = sessions["items"][0]["id"].as_str().unwrap();
    let ended = ask(
        third,
        "DELETE",
        &format!("/api/v1/user-sessions/{id}"),
        &Value::Null,
    );
    assert_eq!(ended.status, 204, "{}", ended.text());
    // The stream ends by itself; nobody closes it here.
    events.read_to_end(&mut Vec::new()).unwrap();
    // Without TLS whoever is on this machine needs no session.
    eventually("it is over", || (who(one) == "local").then_some(()));

    let token = json!({ "name": "deploy", "spec": { "user": "anna" } });
    let token = ask(one, "POST", "/api/v1/tokens", &token).json();
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    eventually("the token is good", || {
        let headers = [("authorization", bearer.as_str())];
        let answer = other.http("GET", "/api/v1/devices", &headers, b"").ok()?;
        (answer.status == 200).then_some(())
    });
    eventually("its use is known", || {
        let token = ask(third, "GET", "/api/v1/tokens/deploy", &Value::Null).json();
        token["last_used_at"].is_string().then_some(())
    });
}
