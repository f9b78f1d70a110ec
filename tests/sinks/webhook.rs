//! Webhook sink tests against a mock HTTP endpoint.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use ring::hmac;
use serde_json::{Value, json};
use umbel_tests::{Node, check_metric_labels, eventually, umbel};

use crate::sinks::support::{Api, client, publish, telemetry};

/// A request that was answered with 200.
#[derive(Clone, Debug)]
struct AcceptedRequest {
    headers: BTreeMap<String, String>,
    body: String,
    /// Our record in the event.
    data: Value,
}

#[derive(Default)]
struct State {
    /// The status for all responses. If unset, each record's `status` metric is used, or 200.
    status: Option<u16>,
    /// Clears `status` when a record arrives whose metric `n` has this value.
    recovers_at: Option<f64>,
    taken: Vec<AcceptedRequest>,
}

struct Endpoint {
    at: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Endpoint {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (at, state) = (
            listener.local_addr().unwrap(),
            Arc::<Mutex<State>>::default(),
        );
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (mut stream, state) = (BufReader::new(stream.unwrap()), Arc::clone(&shared));
                thread::spawn(move || while serve_request(&mut stream, &state).is_some() {});
            }
        });
        Self { at, state }
    }

    fn url(&self) -> String {
        format!("http://{}/hook", self.at)
    }

    fn respond_with(&self, status: Option<u16>) {
        self.state.lock().unwrap().status = status;
    }

    fn take(&self) -> Vec<AcceptedRequest> {
        std::mem::take(&mut self.state.lock().unwrap().taken)
    }
}

fn serve_request(stream: &mut BufReader<TcpStream>, state: &Mutex<State>) -> Option<()> {
    let lines = stream.by_ref().lines().map_while(Result::ok).skip(1);
    let header = |line: String| {
        line.split_once(": ")
            .map(|(a, b)| (a.to_owned(), b.to_owned()))
    };
    let headers: BTreeMap<_, _> = lines.map_while(header).collect();

    let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
    stream.read_exact(&mut body).ok()?;
    let body = String::from_utf8(body).ok()?;
    let data = body.parse::<Value>().ok()?["data"].take();

    let requested_status = data["metrics"]["status"].as_f64().unwrap_or(200.0);
    let mut state = state.lock().ok()?;
    if state.recovers_at.is_some() && state.recovers_at == data["metrics"]["n"].as_f64() {
        state.status = None;
    }
    let status = state.status.map_or(requested_status, f64::from).to_string();

    // Echo the credentials, as a careless server might.
    let echo = format!(
        "no, {}",
        headers.get("authorization").map_or("", String::as_str)
    );
    if status == "200" {
        state.taken.push(AcceptedRequest {
            headers,
            body,
            data,
        });
    }
    let response = format!(
        "HTTP/1.1 {status} So\r\ncontent-length: {}\r\n\r\n{echo}",
        echo.len()
    );
    stream.get_mut().write_all(response.as_bytes()).ok()
}

fn is_signed(request: &AcceptedRequest, key: &[u8]) -> bool {
    let AcceptedRequest { headers, body, .. } = request;
    let signed = format!(
        "{}.{}.{body}",
        headers["webhook-id"], headers["webhook-timestamp"]
    );
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), signed.as_bytes());
    headers["webhook-signature"] == format!("v1,{}", BASE64.encode(signature))
}

fn numbers(requests: &[AcceptedRequest]) -> Vec<f64> {
    let numbers = requests
        .iter()
        .map(|request| request.data["metrics"]["n"].as_f64().unwrap());
    numbers.collect()
}

#[test]
fn requests_are_signed_and_retried_and_dead_letters_can_be_sent_again() {
    let (node, endpoint) = (Node::start(), Endpoint::start());
    let api = Api(node.endpoints.http);
    let secret = format!("whsec_{}", BASE64.encode("the key of the test"));
    let spec = json!({
        "type": "webhook", "url": endpoint.url(), "secret": secret, "authorization": "Bearer hush-hush",
        "attempts": 3, "streams": ["telemetry"],
    });
    api.put("sinks/hook", &spec);
    // An endpoint that accepts connections but never responds must not block other sinks.
    let silent_listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent_listener.local_addr().unwrap());
    api.put(
        "sinks/mute",
        &json!({"type": "webhook", "url": url, "streams": "*"}),
    );
    api.wait_for_delivered("mute", 0);

    endpoint.respond_with(Some(429));
    let mut device = client(node.endpoints.mqtt, "d");
    for (n, status) in [(0, 200), (1, 400), (2, 200), (3, 500), (4, 200)] {
        publish(
            &mut device,
            &telemetry("d"),
            &json!({"n": n, "status": status}),
        );
    }
    api.wait_for_failure("hook", "429");
    api.wait_for_status("hook", |status| {
        status["retries"].as_u64() > Some(3) && status["dead_letters"] == 0
    });
    endpoint.respond_with(None);
    assert_eq!(api.wait_for_delivered("hook", 3)["dead_letters"], 2);
    let requests = endpoint.take();
    assert_eq!(numbers(&requests), [0.0, 2.0, 4.0]);
    assert!(
        requests
            .iter()
            .all(|one| is_signed(one, b"the key of the test"))
    );
    assert_eq!(requests[0].headers["authorization"], "Bearer hush-hush");

    let dead_letters = api.dead_letters("hook");
    let output = api.ctl(&["sink", "dead-letters", "hook"]) + &api.ctl(&["get", "sinks"]);
    assert!(
        output.contains("400 Bad Request") && output.contains("(tried 4 times)"),
        "{output}"
    );
    assert!(!(output + &node.log()).contains("hush"));
    endpoint.respond_with(Some(200));
    api.ctl(&["sink", "retry", "hook"]);
    assert_eq!(api.wait_for_delivered("hook", 5)["dead_letters"], 0);
    for (resent, letter) in endpoint.take().iter().zip(&dead_letters) {
        assert_eq!(
            (&resent.data["id"], &resent.data["late"]),
            (&letter["id"], &json!(true))
        );
    }
    endpoint.respond_with(Some(422));
    publish(&mut device, &telemetry("d"), &json!({"n": 5}));
    api.wait_for_status("hook", |status| status["dead_letters"] == 1);
    assert_eq!(
        api.ctl(&["sink", "purge", "hook"]),
        "1 dead letter deleted\n"
    );
    assert_eq!(api.dead_letters("hook"), [] as [Value; 0]);
    publish(
        &mut device,
        &telemetry("d"),
        &vec![json!({"n": 6}); 10].into(),
    );
    api.wait_for_failure("hook", "422");

    metrics_show_what_alerts_and_dashboard_read(&node);
}

#[test]
fn an_outage_creates_no_dead_letter_and_keeps_the_order() {
    let (node, endpoint) = (Node::start(), Endpoint::start());
    let api = Api(node.endpoints.http);
    let spec =
        json!({"type": "webhook", "url": endpoint.url(), "attempts": 1, "streams": ["telemetry"]});
    api.put("sinks/hook", &spec);
    api.wait_for_delivered("hook", 0);
    endpoint.respond_with(Some(502));
    // The worst moment: the endpoint accepts a probe while the earlier records have used up their attempts.
    endpoint.state.lock().unwrap().recovers_at = Some(2.0);
    let mut device = client(node.endpoints.mqtt, "d");
    for n in 0..3 {
        publish(&mut device, &telemetry("d"), &json!({"n": n}));
    }
    assert_eq!(api.wait_for_delivered("hook", 3)["dead_letters"], 0);
    assert_eq!(numbers(&endpoint.take()), [2.0, 0.0, 1.0, 2.0]);
}

fn metrics_show_what_alerts_and_dashboard_read(node: &Node) {
    let page = eventually("the gauges are set", || {
        let page = node.http("GET", "/metrics", &[], b"").text();
        page.contains("umbel_sink_spool_records{sink=\"mute\"} 16\n")
            .then_some(page)
    });
    assert!(page.contains("umbel_sink_delivered_total{sink=\"hook\"} 5\n"));
    // Prometheus sees an increase only if the counter already existed.
    let mut dropped = page
        .lines()
        .filter(|line| line.starts_with("umbel_sink_dropped_total{"));
    assert!(dropped.any(|line| line.ends_with(" 0")));
    let (_, unseen) = check_metric_labels(&page);
    assert!(
        !unseen.iter().any(|name| name.starts_with("umbel_sink_")),
        "{unseen:?}"
    );
}

#[test]
fn a_node_that_is_killed_with_full_spools_delivers_what_they_held() {
    const SENT: u64 = 300;
    let (mut node, endpoint) = (Node::start(), Endpoint::start());
    let api = Api(node.endpoints.http);
    endpoint.respond_with(Some(503));
    let choices = ["drop_oldest", "drop_newest"];
    for choice in choices {
        let spool = json!({"size": "1MiB", "when_full": choice});
        let spec =
            json!({"type": "webhook", "url": endpoint.url(), "topics": [choice], "spool": spool});
        api.put(&format!("sinks/{choice}"), &spec);
        api.wait_for_delivered(choice, 0);
    }
    let mut device = client(node.endpoints.mqtt, "d");
    for (n, choice) in (0..SENT).flat_map(|n| choices.map(|choice| (n, choice))) {
        publish(
            &mut device,
            choice,
            &json!({"n": n + 1000, "padding": "x".repeat(8000)}),
        );
    }
    let dropped = choices.map(|choice| {
        api.wait_for_status(choice, |_| true)["dropped"]
            .as_u64()
            .unwrap()
    });
    assert!(
        dropped.iter().all(|count| (150..200).contains(count)),
        "{dropped:?}"
    );
    node.kill();
    endpoint.respond_with(None);
    node.restart();
    let api = Api(node.endpoints.http);
    for (choice, dropped) in choices.into_iter().zip(dropped) {
        api.wait_for_delivered(choice, SENT - dropped);
    }
    let requests = endpoint.take();
    assert!(requests.iter().all(|one| one.data["late"] == true));
    for (choice, expected) in choices
        .into_iter()
        .zip([dropped[0]..SENT, 0..SENT - dropped[1]])
    {
        let matching = requests
            .iter()
            .filter(|request| request.data["topic"] == choice);
        let received: Vec<_> = matching
            .map(|request| request.data["payload"]["n"].as_u64().unwrap() - 1000)
            .collect();
        assert_eq!(received, expected.collect::<Vec<_>>(), "{choice}");
    }

    let spools = || {
        fs::read_dir(node.folder().join("data/state/spool"))
            .unwrap()
            .count()
    };
    assert_eq!(spools(), 2);
    api.ctl(&["delete", "sink", "drop_oldest"]);
    eventually("the spool is deleted with its sink", || {
        (spools() == 1).then_some(())
    });
}

#[test]
fn a_secret_is_never_shown_stored_in_plaintext_or_sent_to_another_endpoint() {
    let (node, endpoint, other_endpoint) = (Node::start(), Endpoint::start(), Endpoint::start());
    let (api, file) = (Api(node.endpoints.http), node.folder().join("sink.yaml"));
    let text = format!(
        "kind: sink\nname: hook\nspec:\n  type: webhook\n  url: {}\n  streams: [telemetry]\n  authorization: Bearer hush-hush\n",
        endpoint.url()
    );
    fs::write(&file, &text).unwrap();
    let (path, server) = (file.to_str().unwrap(), format!("http://{}", api.0));
    let diff = umbel(&["ctl", "--server", &server, "diff", "-f", path]);
    assert_eq!(diff.code, Some(3), "{diff:?}");
    assert_eq!(api.ctl(&["apply", "-f", path]), "sink hook created\n");
    assert_eq!(api.ctl(&["apply", "-f", path]), "sink hook unchanged\n");
    let exported = api.ctl(&["get", "sink", "hook"]);
    assert!(exported.contains("authorization: set"), "{exported}");

    for change in [
        json!({"url": other_endpoint.url()}),
        json!({"url": other_endpoint.url(), "authorization": "set"}),
    ] {
        let refused = api.send("PATCH", "sinks/hook", &change);
        assert!(
            refused.text().contains("set `authorization` again"),
            "{}",
            refused.text()
        );
    }
    let refused = api.send("PATCH", "sinks/hook", &json!({"secret": "whsec_hush!"}));
    assert!(refused.text().contains("Base64"), "{}", refused.text());
    fs::write(&file, exported.replace("telemetry", "'*'")).unwrap();
    assert_eq!(api.ctl(&["apply", "-f", path]), "sink hook changed\n");
    publish(
        &mut client(node.endpoints.mqtt, "d"),
        &telemetry("d"),
        &json!({"n": 1}),
    );
    let request = eventually("the record is delivered", || endpoint.take().pop());
    assert_eq!(request.headers["authorization"], "Bearer hush-hush");

    let backup_file = node.folder().join("cluster.backup");
    let server = format!("http://{}", node.endpoints.http);
    let output = umbel(&[
        "backup",
        "--server",
        &server,
        "--out",
        backup_file.to_str().unwrap(),
    ]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let backup = String::from_utf8_lossy(&fs::read(backup_file).unwrap()).into_owned();
    let revisions = api.get("sinks/hook/revisions").to_string();
    for text in [diff.out, refused.text(), revisions, backup, node.log()] {
        assert!(!text.contains("hush"), "{text}");
    }
    let mut grep = std::process::Command::new("grep");
    let grep_status = grep
        .args(["-rq", "hush-hush"])
        .arg(node.folder().join("data"))
        .status();
    assert_eq!(
        grep_status.unwrap().code(),
        Some(1),
        "the secret is in no file, including the audit log"
    );
}
