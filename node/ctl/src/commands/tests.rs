//! Tests of commands against a mock server.

use std::sync::{Arc, Mutex};

use clap::Parser;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    ctl: CtlArgs,
}

/// Starts a mock server that returns `responses` (status, body) in order and records the requests.
/// It offers no machine key.
async fn server(responses: Vec<(u16, &'static str)>) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&requests);

    tokio::spawn(async move {
        let mut responses = responses.into_iter().peekable();
        while responses.peek().is_some() {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = String::new();
            let mut buffer = [0; 4096];
            while !is_complete(&request) {
                let bytes_read = stream.read(&mut buffer).await.expect("a request");
                request.push_str(&String::from_utf8_lossy(&buffer[..bytes_read]));
            }

            let (status, body) = if request.starts_with("GET /api/v1/me ") {
                (404, "{}")
            } else {
                recorded.lock().expect("not poisoned").push(request);
                responses.next().expect("a response is left")
            };
            let response = format!(
                "HTTP/1.1 {status} x\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
                body.len()
            );
            stream
                .write_all(response.as_bytes())
                .await
                .expect("answered");
        }
    });

    (format!("http://{address}"), requests)
}

fn is_complete(request: &str) -> bool {
    let Some((head, body)) = request.split_once("\r\n\r\n") else {
        return false;
    };
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    body.len() >= length.map_or(0, |length| length.parse().expect("a number"))
}

async fn ctl(server: &str, command: &[&str]) -> Result<CommandOutput, CommandError> {
    let arguments = ["ctl", "--server", server]
        .into_iter()
        .chain(command.iter().copied());
    let args = Cli::try_parse_from(arguments).expect("valid arguments").ctl;
    let style = Style {
        output: args.client.output,
        ..Style::default()
    };
    execute(&args, style).await
}

#[tokio::test]
async fn devices_are_listed_as_a_table_or_as_json() {
    let body =
        r#"{"items":[{"id":"a","state":"online","since":"2026-11-20T17:14:33.042Z","type":null}]}"#;
    let (url, requests) = server(vec![(200, body), (200, body)]).await;
    let filters = [
        "devices", "--state", "online", "--type", "camera", "--tag", "a=b c", "-q", "site:hq",
    ];
    let table = ctl(&url, &filters).await.expect("listed").stdout;
    let lines: Vec<_> = table.lines().collect();
    assert!(lines[0].starts_with("ID  STATE   SINCE"), "{table}");
    assert!(
        lines[1].starts_with("a   online  2026-11-20T17:14:33Z ("),
        "{table}"
    );

    let first = requests.lock().expect("not poisoned")[0].clone();
    let query =
        "GET /api/v1/devices?state=online&tag=a%3Db%20c&q=site%3Ahq&type=camera&limit=100 HTTP/1.1";
    assert!(first.starts_with(query), "{first}");

    let json = ctl(&url, &["devices", "-o", "json"])
        .await
        .expect("listed")
        .stdout;
    let value: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(value["items"][0]["id"], "a");
}

#[tokio::test]
async fn devices_are_counted_instead_of_listed() {
    let missing = r#"{"count":7,"missing_shards":[3]}"#;
    let sites = r#"{"by":"site","items":[{"value":"hq","count":5},{"value":"plant","count":1}],
        "others":0,"without":1,"count":7}"#;
    let (url, received) = server(vec![(200, missing), (200, r#"{"count":7}"#), (200, sites)]).await;

    let result = ctl(&url, &["devices", "--site", "hq", "--count"]).await;
    let Err(error) = result else {
        panic!("a partial count must fail");
    };
    assert_eq!((error.exit_code(), error.stdout_text()), (1, ""));
    assert!(error.to_string().contains("at least 7"), "{error}");

    let offline = ["devices", "state:offline", "--count"];
    assert_eq!(ctl(&url, &offline).await.expect("counted").stdout, "7\n");
    let by_site = ["devices", "state:offline", "--by", "site"];
    let table = ctl(&url, &by_site).await.expect("counted").stdout;
    assert_eq!(table, "SITE    DEVICES\nhq      5\nplant   1\n(none)  1\n");

    let received = received.lock().expect("not poisoned");
    for (received, query) in received.iter().zip([
        "count?site=hq&q=%2A",
        "count?q=state%3Aoffline",
        "counts?q=state%3Aoffline&by=site&limit=100",
    ]) {
        let line = format!("GET /api/v1/devices/{query} HTTP/1.1");
        assert!(received.starts_with(&line), "{received}");
    }
}

#[tokio::test]
async fn all_pages_are_read_when_asked() {
    let (url, requests) = server(vec![
        (200, r#"{"items":[{"id":"a"}],"next":"c1"}"#),
        (200, r#"{"items":[{"id":"b"}]}"#),
        (200, r#"{"items":[{"id":"a"}],"next":"c1"}"#),
    ])
    .await;
    let all_pages = ctl(&url, &["clients", "--all"]).await.expect("listed");
    assert_eq!(
        (all_pages.stdout.lines().count(), all_pages.stderr.as_str()),
        (3, "")
    );
    assert!(requests.lock().expect("not poisoned")[1].contains("cursor=c1"));

    let first_page = ctl(&url, &["clients", "--limit", "1"])
        .await
        .expect("listed");
    assert!(first_page.stderr.contains("there are more"));
}

#[tokio::test]
async fn a_shadow_is_merged_or_replaced_at_a_version() {
    let written = r#"{"device":"d","name":"$classic","version":4}"#;
    // A device that is known, and one that is not.
    let responses = vec![(200, written), (200, "{}"), (200, written), (404, "{}")];
    let (url, requests) = server(responses).await;

    let set = [
        "shadow",
        "set",
        "d",
        "--desired",
        r#"{"a":1}"#,
        "--if-version",
        "3",
    ];
    let output = ctl(&url, &set).await.expect("set");
    assert_eq!((&*output.stdout, &*output.stderr), ("version  4\n", ""));

    let replace = [
        "shadow",
        "set",
        "d",
        "cfg",
        "--reported",
        "null",
        "--replace",
    ];
    let note = ctl(&url, &replace).await.expect("set").stderr;
    assert!(note.contains("there is no device d yet"), "{note}");

    let requests = requests.lock().expect("not poisoned");
    assert!(requests[0].starts_with("PATCH /api/v1/devices/d/shadows/%24classic HTTP/1.1"));
    assert!(
        requests[0].contains("if-match: \"3\"") && requests[0].ends_with(r#"{"desired":{"a":1}}"#)
    );
    assert!(requests[0].contains("content-type: application/merge-patch+json"));
    assert!(requests[2].starts_with("PUT /api/v1/devices/d/shadows/cfg HTTP/1.1"));
    assert!(requests[2].ends_with(r#"{"reported":null}"#));
}

#[tokio::test]
async fn a_shadow_can_come_from_a_file_and_must_be_an_object() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), r#"{"a":2}"#).expect("written");
    let (url, requests) = server(vec![(200, "{}")]).await;
    let from_file = format!("@{}", file.path().display());
    ctl(&url, &["shadow", "set", "d", "--desired", &from_file])
        .await
        .expect("set");
    assert!(requests.lock().expect("not poisoned")[0].ends_with(r#"{"desired":{"a":2}}"#));

    for bad in ["7", "{", "@/no/such/file"] {
        let failure = ctl(&url, &["shadow", "set", "d", "--desired", bad]).await;
        assert_eq!(failure.expect_err(bad).exit_code(), 2);
    }
    let no_state = Cli::try_parse_from(["ctl", "shadow", "set", "d"]);
    assert!(no_state.is_err());
}

#[tokio::test]
async fn one_device_and_one_shadow_are_shown_in_full() {
    let device = r#"{"id":"a","state":"offline","flapping":true,"tags":{"k":"v"},
        "last_error":{"at":"x","message":"boom\u001b[2J"},"session":{"protocol":"5.0"}}"#;
    let shadow = r#"{"device":"a","name":"$classic","version":2,"desired":{"x":1},"reported":{},"delta":{"x":1}}"#;
    let certificates =
        r#"{"items":[{"id":"c","status":"active","not_after":"2020-01-01T00:00:00Z"}]}"#;
    let binding = r#"{"state":"held","keys":["0a1b"]}"#;
    let responses = [device, binding, certificates, shadow].map(|body| (200, body));
    let (url, _asked) = server(responses.to_vec()).await;
    let out = ctl(&url, &["device", "a"]).await.expect("shown").stdout;
    for expected in [
        "offline (flapping)",
        "0a1b",
        "EXPIRED",
        "k=v",
        "5.0",
        r"boom\u{1b}[2J",
    ] {
        assert!(out.contains(expected), "{out}");
    }
    let out = ctl(&url, &["shadow", "get", "a"])
        .await
        .expect("shown")
        .stdout;
    assert!(
        out.contains("version  2\n") && out.contains("\ndelta\n{\n  \"x\": 1\n}\n"),
        "{out}"
    );
}

#[tokio::test]
async fn kick_reports_only_on_stderr() {
    let (url, requests) = server(vec![(204, "")]).await;
    let output = ctl(&url, &["kick", "a/b", "--prevent-will"])
        .await
        .expect("kicked");
    assert_eq!(
        (output.stdout.as_str(), output.stderr.as_str()),
        ("", "disconnected a/b\n")
    );
    let first = requests.lock().expect("not poisoned")[0].clone();
    let line = "DELETE /api/v1/clients/a%2Fb?clean_session=false&prevent_will=true HTTP/1.1";
    assert!(first.starts_with(line), "{first}");
}

#[tokio::test]
async fn a_passing_check_with_a_warning_is_degraded() {
    let ready = r#"{"checks":[{"name":"links","ok":true,"detail":"cut"}],"warnings":["cut"]}"#;
    let mut responses = vec![(200, ready)];
    responses.extend([(403, "{}"); 6]);
    let (url, _requests) = server(responses).await;

    let output = ctl(&url, &["status"]).await.expect("ready").stdout;
    assert!(output.contains("links  DEGRADED  cut"), "{output}");
    assert!(!output.contains("warning: cut"), "{output}");
}

#[tokio::test]
async fn status_advises_a_repair_only_while_the_meta_group_has_a_quorum() {
    const SHARDS: &str = r#"{"items":[{"state":"no-quorum"}]}"#;
    for (ready, advises_repair) in [
        (r#"{"checks":[{"name":"quorum","ok":true}]}"#, true),
        (r#"{"checks":[{"name":"quorum","ok":false}]}"#, false),
    ] {
        let mut responses = vec![(200, ready)];
        responses.extend([(200, SHARDS); 6]);
        let (url, _requests) = server(responses).await;

        let output = ctl(&url, &["status"]).await.expect("ready").stdout;
        assert!(output.contains("1 no-quorum"), "{output}");
        assert_eq!(
            output.contains("cluster repair"),
            advises_repair,
            "{output}"
        );
    }
}

#[tokio::test]
async fn a_node_that_is_not_ready_shows_its_checks_and_fails() {
    let ready = r#"{"ready":true,"checks":[{"name":"storage","ok":true,"detail":"fine"}],"warnings":["a certificate ended"]}"#;
    let not_ready = r#"{"ready":false,"checks":[{"name":"storage","ok":false,"detail":"full"}]}"#;
    let denied = (403, "{}");
    let (url, _requests) = server(vec![
        (200, ready),
        denied,
        denied,
        denied,
        denied,
        denied,
        denied,
        (503, not_ready),
        denied,
        denied,
        denied,
        denied,
        denied,
        denied,
        (503, "{}"),
    ])
    .await;
    let output = ctl(&url, &["status"]).await.expect("ready").stdout;
    for part in [
        "storage  ok",
        "nodes     UNKNOWN",
        "warning: a certificate ended",
    ] {
        assert!(output.contains(part), "{output}");
    }
    let failure = ctl(&url, &["status"]).await.expect_err("not ready");
    assert!(
        failure.stdout_text().contains("storage  FAILS  full"),
        "{}",
        failure.stdout_text()
    );
    assert_eq!(failure.exit_code(), 1);
    assert_eq!(
        ctl(&url, &["status"])
            .await
            .expect_err("overloaded")
            .exit_code(),
        1
    );
}

#[tokio::test]
async fn exit_code_depends_on_the_http_status() {
    let problem = r#"{"type":"x","title":"Not found","detail":"there is no device `a`"}"#;
    let codes = [
        (404, 3),
        (412, 3),
        (409, 3),
        (400, 2),
        (415, 2),
        (429, 1),
        (500, 1),
        (503, 1),
    ];
    let (url, _asked) = server(codes.iter().map(|(status, _)| (*status, problem)).collect()).await;
    for (status, code) in codes {
        let failure = ctl(&url, &["device", "a"]).await.expect_err("refused");
        assert_eq!(failure.exit_code(), code, "{status}");
        assert_eq!(
            failure.to_string(),
            format!("there is no device `a` ({status})")
        );
    }
}

#[tokio::test]
async fn connection_error_names_the_server() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    drop(listener);
    let failure = ctl(&url, &["status"]).await.expect_err("nobody there");
    assert_eq!(failure.exit_code(), 1);
    let text = failure.to_string();
    assert!(
        text.starts_with(&url) && text.to_lowercase().contains("refused"),
        "{text}"
    );
}

const NODES: &str = r#"{"items":[
    {"id":2,"state":"down","why":["the link is refused"],"address":"10.0.0.2:7400","zone":"b","roles":["shards"],
     "owned":0,"copies":0,"lag":0,"connections":0,"version":null,"meta":"voter"},
    {"id":1,"state":"up","why":[],"is_me":true,"address":"10.0.0.1:7400","zone":"a","roles":["voter","shards","gateway"],
     "owned":40,"copies":64,"lag":3,"connections":7,"version":"0.1.0","meta":"leader"}]}"#;

#[tokio::test]
async fn node_list_shows_down_nodes_and_reasons() {
    let (url, _) = server(vec![(200, NODES)]).await;
    let table = ctl(&url, &["nodes"]).await.expect("listed").stdout;
    let lines: Vec<_> = table.lines().collect();
    assert!(
        lines[1].starts_with('2') && lines[1].ends_with("the link is refused"),
        "{table}"
    );
    assert!(lines[2].starts_with("1*"), "{table}");
    assert!(
        lines[0].contains("OWNS") && lines[0].contains("CLIENTS"),
        "{table}"
    );
}

#[tokio::test]
async fn shard_list_shows_owner_and_replica_lag() {
    let shards = r#"{"items":[{"id":9,"state":"no-quorum","why":["1 of 3 copies answers"],"owner":null,"preferred":1,
        "term":null,"planned":[1,2,3],"copies":[{"node":1,"role":"candidate","applied":5,"lag":null,"damage":null},
        {"node":2,"role":"unknown","applied":null,"lag":null,"damage":null}]},
        {"id":1,"state":"ok","why":[],"owner":1,"preferred":1,"term":4,"planned":[1],
        "copies":[{"node":1,"role":"owner","applied":5,"lag":0,"damage":null}]}]}"#;
    let (url, _) = server(vec![(200, shards), (200, shards)]).await;
    let table = ctl(&url, &["shards"]).await.expect("listed").stdout;
    assert!(table.contains("1 candidate, 2 unknown"), "{table}");
    assert!(table.contains("1 of 3 copies answers"), "{table}");

    let unhealthy = ctl(&url, &["shards", "--trouble"])
        .await
        .expect("listed")
        .stdout;
    assert_eq!(unhealthy.lines().count(), 2, "{unhealthy}");
}

#[tokio::test]
async fn a_drain_waits_until_nothing_is_left() {
    let owns_shards =
        r#"{"items":[{"id":2,"state":"draining","drained":false,"version":"1","connections":0}]}"#;
    let degraded =
        r#"{"items":[{"id":2,"state":"degraded","drained":false,"version":"1","connections":0}]}"#;
    let unreachable = r#"{"items":[{"id":2,"state":"unreachable","drained":true,"version":null,"connections":0}]}"#;
    let has_clients =
        r#"{"items":[{"id":2,"state":"drained","drained":true,"version":"1","connections":1}]}"#;
    let empty =
        r#"{"items":[{"id":2,"state":"degraded","drained":true,"version":"1","connections":0}]}"#;

    let responses = [
        owns_shards,
        degraded,
        unreachable,
        has_clients,
        empty,
        empty,
    ]
    .map(|body| (200, body));
    let responses: Vec<_> = std::iter::once((204, "")).chain(responses).collect();
    let request_count = responses.len();
    let (url, requests) = server(responses).await;

    let output = ctl(&url, &["drain", "2", "--wait"]).await.expect("drained");
    assert!(
        output.stderr.contains("node 2 owns no shard"),
        "{}",
        output.stderr
    );
    assert_eq!(requests.lock().expect("not poisoned").len(), request_count);
    let first = requests.lock().expect("not poisoned")[0].clone();
    assert!(
        first.starts_with("POST /api/v1/cluster/nodes/2/drain "),
        "{first}"
    );
    assert!(first.contains("content-type: application/json"), "{first}");
}

#[tokio::test]
async fn a_drain_fails_if_the_quorum_needs_the_node() {
    let nodes = r#"{"items":[{"id":3,"state":"down"},
        {"id":2,"drained":true,"version":"1","connections":0,"stop_blocked":"no quorum"}]}"#;
    let (url, _) = server(vec![(204, ""), (200, nodes), (200, nodes)]).await;
    let failure = ctl(&url, &["drain", "2", "--wait"])
        .await
        .expect_err("unsafe");
    assert!(
        failure.to_string().contains("do not stop it: no quorum"),
        "{failure}"
    );
}

#[tokio::test]
async fn removal_reports_moving_replicas_and_can_wait() {
    let draining = r#"{"items":[{"id":2,"state":"draining","draining":true,"copies":1}]}"#;
    let removed = r#"{"items":[{"id":1,"state":"up"}]}"#;
    let (url, _) = server(vec![(204, ""), (200, draining)]).await;
    let output = ctl(&url, &["remove", "2"]).await.expect("begun");
    assert!(
        output.stderr.contains("replicas of node 2 move"),
        "{}",
        output.stderr
    );
    let (url, _) = server(vec![
        (200, draining),
        (204, ""),
        (200, draining),
        (200, removed),
    ])
    .await;
    let output = ctl(&url, &["remove", "2", "--wait"])
        .await
        .expect("removed");
    assert!(
        output.stderr.contains("removed from the cluster"),
        "{}",
        output.stderr
    );
}

#[tokio::test]
async fn removing_the_contacted_node_succeeds_when_it_exits() {
    let contacted_node = r#"{"items":[{"id":2,"is_me":true,"state":"draining","draining":true}]}"#;
    let (url, _) = server(vec![
        (200, contacted_node),
        (204, ""),
        (200, contacted_node),
    ])
    .await;
    let output = ctl(&url, &["remove", "2", "--wait"])
        .await
        .expect("removed");
    assert!(output.stderr.contains("has exited"), "{}", output.stderr);
    let other_node = r#"{"items":[{"id":2,"is_me":false,"state":"draining","draining":true}]}"#;
    let (url, _) = server(vec![(200, other_node), (204, ""), (200, other_node)]).await;
    let failure = ctl(&url, &["remove", "2", "--wait"]).await;
    assert_eq!(failure.expect_err("nobody knows").exit_code(), 1);
}

#[tokio::test]
async fn a_token_is_all_that_is_printed() {
    let token = r#"{"token":"t-1","expires_at":"2026-11-20T17:14:33.042Z"}"#;
    let (url, requests) = server(vec![(201, token)]).await;
    let output = ctl(&url, &["token", "create", "--ttl", "10m"])
        .await
        .expect("made");
    assert_eq!(output.stdout, "t-1\n");
    assert!(requests.lock().expect("not poisoned")[0].contains(r#"{"ttl_seconds":600}"#));
}

#[tokio::test]
async fn a_rotation_waits_until_the_old_key_is_refused() {
    let old = r#"{"gossip_key":{"created_at":"2026-11-20T17:14:33.042Z","rotating":false}}"#;
    let rotating = r#"{"gossip_key":{"created_at":"2026-12-01T00:00:00.000Z","rotating":true}}"#;
    let new = r#"{"gossip_key":{"created_at":"2026-12-01T00:00:00.000Z","rotating":false}}"#;
    let responses = vec![
        (200, old),
        (204, ""),
        (200, old),
        (200, rotating),
        (200, new),
    ];
    let (url, requests) = server(responses).await;

    let output = ctl(&url, &["rotate-gossip-key", "--wait"])
        .await
        .expect("rotated");
    assert!(
        output.stderr.contains("the old one is refused"),
        "{}",
        output.stderr
    );
    let requests = requests.lock().expect("not poisoned").clone();
    assert_eq!(requests.len(), 5);
    assert!(requests[1].starts_with("POST /api/v1/cluster/gossip-key/rotate "));

    let (url, requests) = server(vec![(200, rotating)]).await;
    let dry_run = ctl(&url, &["rotate-gossip-key", "--dry-run"])
        .await
        .expect("shown");
    assert!(
        dry_run.stdout.contains("is replacing"),
        "{}",
        dry_run.stdout
    );
    assert!(requests.lock().expect("not poisoned")[0].starts_with("GET "));
}

#[tokio::test]
async fn a_node_is_replaced_after_a_time_or_never() {
    let three_nodes = r#"{"nodes":3,"replace_after_seconds":21600}"#;
    let four_nodes = r#"{"nodes":4,"replace_after_seconds":null}"#;
    let (url, requests) = server(vec![
        (204, ""),
        (200, three_nodes),
        (200, three_nodes),
        (200, four_nodes),
    ])
    .await;

    let set = ctl(&url, &["replace-after", "6h"]).await.expect("set");
    assert!(
        set.stderr.contains("down for 6h") && set.stderr.contains("with 3 nodes there is no spare"),
        "{}",
        set.stderr
    );
    assert!(requests.lock().expect("not poisoned")[0].ends_with(r#"{"seconds":21600}"#));

    let current = ctl(&url, &["replace-after"]).await.expect("shown");
    assert_eq!(current.stdout, "6h\n");
    let never = ctl(&url, &["replace-after"]).await.expect("shown");
    assert_eq!(never.stdout, "never\n");
    assert!(
        never.stderr.contains("until it is removed"),
        "{}",
        never.stderr
    );
    assert!(Cli::try_parse_from(["ctl", "replace-after", "soon"]).is_err());
}

#[tokio::test]
async fn customer_commands_call_their_routes() {
    let body = r#"{"items":[{"id":"anna","access":"owner","owner":"anna"}],"has_claim_code":true,
        "invitations":[{"access":"view","expires_at":"soon"}],"code":"7K3M"}"#;
    for (command, request_line, expected) in [
        (
            "list t1",
            "GET /api/v1/devices/t1/customers",
            "view, until soon",
        ),
        (
            "list t1 -o json",
            "GET /api/v1/devices/t1/customers",
            r#""has_claim_code": true"#,
        ),
        (
            "devices A\"*",
            "GET /api/v1/devices?q=customer%3A%3D%22A%5C%22%2A%22&limit=100",
            "OWNER",
        ),
        (
            "transfer t1 anna",
            "PUT /api/v1/devices/t1/owner",
            "anna      owner",
        ),
        ("release t1", "DELETE /api/v1/devices/t1/owner", ""),
        (
            "invite t1 --access view",
            "POST /api/v1/devices/t1/invitations",
            "7K3M",
        ),
        (
            "withdraw-invitations t1",
            "DELETE /api/v1/devices/t1/invitations",
            "",
        ),
        (
            "remove-guest t1 a|b/c",
            "DELETE /api/v1/devices/t1/guests/a%7Cb%2Fc",
            "",
        ),
    ] {
        let (url, requests) = server(vec![(200, body)]).await;
        let arguments: Vec<_> = ["customer"].into_iter().chain(command.split(' ')).collect();
        let output = ctl(&url, &arguments).await.expect("a result").stdout;
        assert!(output.contains(expected), "{command}: {output}");
        let request = requests.lock().expect("not poisoned").remove(0);
        assert!(
            request.starts_with(&format!("{request_line} ")),
            "{request}"
        );
    }
}

#[tokio::test]
async fn issued_claim_codes_are_printed_when_a_later_batch_fails() {
    let ids: Vec<_> = (0..1_001).map(|number| format!("d{number}")).collect();
    let mut results: Vec<_> = ids[..1_000]
        .iter()
        .map(|id| json!({"id": id, "code": "K1"}))
        .collect();
    results[0] = json!({"id": "d0", "code": "-K0"});
    results[1] = json!({"id": "d1", "error": "has a code"});
    let first_batch = json!({ "items": results }).to_string().leak();
    let (url, requests) =
        server(vec![(200, first_batch), (503, r#"{"detail":"no quorum"}"#)]).await;

    let arguments = ["customer", "codes"]
        .into_iter()
        .chain(ids.iter().map(String::as_str));
    let error = ctl(&url, &arguments.collect::<Vec<_>>())
        .await
        .expect_err("a failure");
    assert_eq!(error.exit_code(), 1);
    assert!(
        error
            .stdout_text()
            .starts_with("id,code\nd0,\"'-K0\"\nd2,K1\n")
    );
    assert_eq!(error.stdout_text().lines().count(), 1_000);
    let expected = "issued a code for 999 of 1001 devices\nd1: has a code\nd1000 and all later devices: no quorum";
    assert!(error.to_string().starts_with(expected), "{error}");
    let last_request = requests.lock().expect("not poisoned").remove(1);
    assert!(
        last_request.contains(r#""devices":[{"id":"d1000"}]"#),
        "{last_request}"
    );

    let duplicate = ctl(&url, &["customer", "codes", "a", "a"]).await;
    assert_eq!(duplicate.expect_err("a failure").exit_code(), 2);
}

#[tokio::test]
async fn the_shadow_history_names_the_principal_of_an_app() {
    let body = r#"{"items":[{"version":2,"author":{"kind":"app","name":"phone","principal":"user:anna"}}]}"#;
    let (url, _) = server(vec![(200, body)]).await;
    let output = ctl(&url, &["shadow", "history", "t1"])
        .await
        .expect("listed")
        .stdout;
    assert!(output.contains("app phone (user:anna)"), "{output}");
}
