//! `shadow.delta_on_subscribe`: a returning device gets the delta that it missed.

use serde_json::{Value, json};
use umbel_tests::{Node, Session, TEST_TIMEOUT};

const SHADOW: &str = "$aws/things/fan/shadow";

fn connect(node: &Node, client: &str) -> Session {
    let mut session = Session::new(client);
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
    session
}

/// The next message, without the time at which it was sent.
fn next(session: &mut Session) -> (String, Value) {
    let message = session.message(TEST_TIMEOUT).unwrap();
    let mut payload: Value = serde_json::from_str(&message.payload).unwrap();
    assert!(payload["timestamp"].take().is_u64());
    (message.topic, payload)
}

fn desire(app: &mut Session, shadow: &str, speed: u64) {
    let state = json!({
        "desired": { "motor": { "speed": speed, "on": true }, "modes": [1, 2] },
        "reported": { "motor": { "speed": 50, "on": true } },
    });
    let payload = json!({ "state": state }).to_string();
    assert_eq!(
        app.publish(&format!("{SHADOW}{shadow}/update"), &payload),
        0
    );
}

#[test]
fn a_device_gets_the_same_delta_on_subscribe_as_a_subscriber_got_on_the_update() {
    let node = Node::start();
    let (mut app, mut watcher) = (connect(&node, "app/1"), connect(&node, "app/2"));
    watcher.subscribe(&format!("{SHADOW}/update/delta"), 1);
    watcher.subscribe(&format!("{SHADOW}/name/+/update/delta"), 1);
    desire(&mut app, "", 100);
    desire(&mut app, "/name/light", 70);
    let (classic_delta, named_delta) = (next(&mut watcher), next(&mut watcher));
    let mut fan = connect(&node, "fan");
    for (filter, expected) in [
        ("update/delta", &classic_delta),
        ("name/light/update/delta", &named_delta),
        ("name/+/update/delta", &named_delta),
    ] {
        fan.subscribe(&format!("{SHADOW}/{filter}"), 1);
        assert_eq!(&next(&mut fan), expected, "{filter}");
    }
    desire(&mut app, "", 101);
    assert_eq!(
        next(&mut watcher).1["version"],
        2,
        "other subscribers get no duplicate"
    );
}

#[test]
fn with_the_setting_off_a_device_gets_only_new_deltas() {
    let node = Node::with(&[("UMBEL__SHADOW__DELTA_ON_SUBSCRIBE", "false")]);
    let (mut app, mut fan) = (connect(&node, "app/1"), connect(&node, "fan"));
    desire(&mut app, "", 100);
    fan.subscribe(&format!("{SHADOW}/update/delta"), 1);
    desire(&mut app, "", 101);
    assert_eq!(next(&mut fan).1["version"], 2);
}
