//! Tests every channel type against a matching server. Some servers reject, defer or hang.

use std::{fs, path::Path, time::Duration};

use serde_json::{Value, json};
use umbel_tests::{
    BackgroundProcess, Node, RawMqtt, Receiver, Session, TEST_TIMEOUT, TestCa, eventually,
    spawn_python,
};

use crate::operation::alerts::{alert, ctl, define, send};

/// A site name that needs escaping.
const SITE: &str = "<!channel> <b>Zürich</b> & \"Co\"";
const SECRETS: [&str; 5] = [
    "hook-secret",
    "bearer-secret",
    "slack-secret",
    "bot-secret",
    "mail-secret",
];
const TOO_MANY: &str = r#"{"ok":false,"error_code":429,"description":"Too Many Requests: retry after 3","parameters":{"retry_after":3}}"#;

fn reply(path: &str, before: usize) -> Option<(u16, &'static str)> {
    Some(match (path, before) {
        ("/hangs/hook-secret", _) => return None,
        ("/hook", 0) => (503, ""),
        ("/bot1:bot-secret/sendMessage", 0) => (429, TOO_MANY),
        ("/bot1:bot-secret/sendMessage", _) => (200, r#"{"ok":true,"result":{}}"#),
        ("/archived/slack-secret", _) => (410, "channel_is_archived"),
        _ => (200, "ok"),
    })
}

fn wait_for_json_file(folder: &Path, file: &str) -> Value {
    eventually(file, || {
        serde_json::from_slice(&fs::read(folder.join(file)).ok()?).ok()
    })
}

/// A mail server, and the spec of a channel to it.
fn mail_server(folder: &Path) -> (BackgroundProcess, Value) {
    TestCa::create(folder);
    let [certificate, key, mail_dir] =
        ["ca/server.pem", "ca/server.key", ""].map(|file| folder.join(file).display().to_string());
    let server = spawn_python("smtp_server.py", &[&certificate, &key, &mail_dir]);
    let spec = json!({
        "type": "email", "host": "localhost", "port": wait_for_json_file(folder, "ports.json")["starttls"],
        "ca": fs::read_to_string(folder.join("ca/ca.pem")).unwrap(),
        "username": "umbel", "password": "mail-secret",
        "from": "Umbel, Büro <umbel@example.com>", "to": ["ops@example.com", "Night <night@example.com>"],
    });
    (server, spec)
}

fn define_channels(node: &Node, web: &Receiver, mail: &Value) {
    let hook = json!({"type": "webhook", "url": web.url("/hook"), "secret": "hook-secret", "authorization": "Bearer bearer-secret"});
    let telegram = json!({
        "type": "telegram", "base_url": web.url("/"), "token": "1:bot-secret", "chat_id": -1_001_234,
        "console_url": "https://umbel.example/",
    });
    for (name, spec) in [
        (
            "a-hangs",
            json!({"type": "webhook", "webhook_url": web.url("/hangs/hook-secret")}),
        ),
        (
            "archived",
            json!({"type": "slack", "webhook_url": web.url("/archived/slack-secret")}),
        ),
        ("hook", hook),
        ("mail", mail.clone()),
        (
            "slack",
            json!({"type": "slack", "webhook_url": web.url("/slack-secret")}),
        ),
        ("telegram", telegram),
        ("topic", json!({"type": "mqtt", "topic": "alerts/ops"})),
    ] {
        define(node, &format!("channels/{name}"), &spec);
    }
}

#[test]
#[ignore = "system: needs Python packages"]
fn each_channel_delivers_once_despite_failures_of_other_channels() {
    let (node, web, folder) = (
        Node::start(),
        Receiver::start(reply),
        tempfile::tempdir().unwrap(),
    );
    let (_mail_server, mail_spec) = mail_server(folder.path());
    define_channels(&node, &web, &mail_spec);
    let mut watcher = Session::new("watcher");
    assert_eq!(watcher.try_open(node.endpoints.mqtt), Some(0));
    watcher.subscribe("alerts/#", 1);
    send(&node, "PUT", "devices/door", &json!({ "site": SITE }));
    RawMqtt::connected(node.endpoints.mqtt, "door", 0).reset();
    define(
        &node,
        "alert-rules/sites",
        &json!({"type": "offline", "by": "site"}),
    );
    let query = alert(&node, "sites", "firing")["query"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(ctl(&node, &["devices", "-q", &query], 0).contains("door"));
    let title = format!("[FIRING] 1 of 1 devices (100%) in site {SITE} is offline");

    let published: Value =
        serde_json::from_str(&watcher.message(TEST_TIMEOUT).unwrap().payload).unwrap();
    assert_eq!(published["alerts"][0]["group"], SITE);
    check_webhook(&web, &title);
    check_chats(&web);
    let email = wait_for_json_file(folder.path(), "mail-1.json");
    assert_eq!(email["headers"]["subject"], title);
    assert_eq!(email["to"], json!(["ops@example.com", "night@example.com"]));
    assert!(
        email["text"]
            .as_str()
            .unwrap()
            .contains("/alerts/1?action=silence"),
        "{email}"
    );

    let expected = [
        "sending",
        "failed",
        "delivered",
        "delivered",
        "delivered",
        "delivered",
        "delivered",
    ];
    eventually("the delivery log shows each result", || {
        let log = node.get("/api/v1/deliveries");
        let statuses = log["items"]
            .as_array()
            .unwrap()
            .iter()
            .rev()
            .map(|delivery| &delivery["status"]);
        (statuses.collect::<Vec<_>>() == expected.map(Value::from).each_ref()).then_some(())
    });
    assert_eq!(web.received("/archived").len(), 1);
    check_tests(&node, mail_spec, folder.path());
    check_that_no_secret_is_shown(&node);
}

fn check_that_no_secret_is_shown(node: &Node) {
    let listings = [
        &["channel", "deliveries"][..],
        &["get", "channels", "-o", "json"],
    ];
    let audit = node.folder().join("data/state/local-admin-token");
    let bearer = format!("Bearer {}", fs::read_to_string(audit).unwrap().trim());
    let audit = node
        .http("GET", "/api/v1/audit", &[("authorization", &bearer)], b"")
        .text();
    let listings =
        listings.map(|arguments| ctl(node, arguments, 0)).concat() + &audit + &node.log();
    assert!(
        listings.contains("greylisted") && listings.contains("retry after 3"),
        "{listings}"
    );
    assert_eq!(
        SECRETS.iter().find(|secret| listings.contains(*secret)),
        None
    );
}

fn check_webhook(web: &Receiver, title: &str) {
    let calls = web.wait_for("/hook", 2);
    assert_eq!(calls[1].json()["title"], title);
    assert_eq!(
        calls[0].headers["webhook-id"],
        calls[1].headers["webhook-id"]
    );
    assert_eq!(calls[1].headers["authorization"], "Bearer bearer-secret");
    let header = |name: &str| calls[1].headers[name].as_str();
    let signed = format!(
        "{}.{}.{}",
        header("webhook-id"),
        header("webhook-timestamp"),
        calls[1].body
    );
    let mut openssl = std::process::Command::new("sh");
    openssl.args([
        "-c",
        "openssl dgst -sha256 -hmac hook-secret -binary | base64",
    ]);
    let signature = umbel_tests::outcome(&mut openssl, &signed).out;
    assert_eq!(
        header("webhook-signature"),
        format!("v1,{}", signature.trim())
    );
}

fn check_chats(web: &Receiver) {
    let escaped = "&lt;!channel&gt; &lt;b&gt;Zürich&lt;/b&gt; &amp; \"Co\"";
    let slack = web.wait_for("/slack", 1)[0].json();
    assert!(slack["text"].as_str().unwrap().contains(escaped), "{slack}");
    assert_eq!(slack["mrkdwn"], false);
    let calls = web.wait_for("/bot", 2);
    assert!(
        calls[1].at - calls[0].at >= Duration::from_millis(2_900),
        "`retry_after` is honored"
    );
    let message = calls[1].json();
    assert_eq!(
        [&message["chat_id"], &message["parse_mode"]],
        ["-1001234", "HTML"]
    );
    let text = message["text"].as_str().unwrap();
    let link = r#"<a href="https://umbel.example/alerts/1?action=acknowledge">Acknowledge</a>"#;
    assert!(text.contains(escaped) && text.contains(link), "{text}");
}

fn check_tests(node: &Node, mut mail: Value, folder: &Path) {
    assert!(
        ctl(node, &["channel", "test", "archived"], 3).contains("410 Gone: channel_is_archived")
    );
    assert!(ctl(node, &["channel", "test", "nobody"], 3).contains("no channel"));
    (mail["tls"], mail["port"]) = (
        "implicit".into(),
        wait_for_json_file(folder, "ports.json")["implicit"].clone(),
    );
    mail["disabled"] = true.into();
    let test = |spec: &Value, code| {
        define(node, "channels/tried", spec);
        ctl(node, &["channel", "test", "tried"], code)
    };
    test(&mail, 0);
    let subject = &wait_for_json_file(folder, "mail-2.json")["headers"]["subject"];
    assert_eq!(
        subject,
        "[TEST] Test notification from Umbel for the channel tried"
    );
    mail["to"] = json!(["gone@example.com", "ops@example.com"]);
    assert!(test(&mail, 3).contains("reached 1 of 2 recipients; gone@example.com"));
    assert_eq!(
        wait_for_json_file(folder, "mail-3.json")["to"],
        json!(["ops@example.com"])
    );
    // The server does not offer SMTPUTF8.
    mail["to"] = json!(["jörg@example.com", "anna@müller.example"]);
    assert!(test(&mail, 3).contains("reached 1 of 2 recipients"));
    let arrived = wait_for_json_file(folder, "mail-4.json");
    assert_eq!(arrived["to"], json!(["anna@xn--mller-kva.example"]));
    assert_eq!(arrived["greeting"], "example.com");
    assert_eq!(arrived["headers"]["mime-version"], "1.0");
    mail["password"] = "wrong".into();
    assert!(test(&mail, 3).contains("535"));
    mail["ca"] = Value::Null;
    assert!(test(&mail, 3).contains("certificate"));
}
