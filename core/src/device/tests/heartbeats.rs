//! Tests of presence by heartbeats.

use std::{collections::BTreeMap, sync::Arc};

use super::*;

fn own_heartbeat() -> Input {
    Input::Heartbeat(Heartbeat {
        principal: "cert-1".to_owned(),
        ip: "10.0.0.7".to_owned(),
        sender: HeartbeatSender::Itself,
    })
}

fn proxy_heartbeat() -> Input {
    Input::Heartbeat(Heartbeat::default())
}

fn timeout_input() -> Input {
    Input::HeartbeatLate { seen: None }
}

fn listed() -> Fixture {
    let mut bench = Fixture::new("d");
    bench.feed(Input::Create {
        patch: Bytes::new(),
    });
    bench
}

#[test]
fn a_device_is_online_from_its_first_heartbeat_until_they_stop() {
    let mut fixture = listed();
    assert_eq!(fixture.presence(), (Presence::Never, "NEVER_CONNECTED"));
    let online_step = fixture.feed(own_heartbeat());
    assert_eq!(
        online_step.effect_labels(),
        ["persist record", "reply", "connected"]
    );
    assert_eq!(fixture.presence(), (Presence::Online, "CONNECTED"));
    let connected = online_step.event("connected");
    assert_eq!(
        (&connected["ipAddress"], &connected["principalIdentifier"]),
        (&json!("10.0.0.7"), &json!("cert-1"))
    );
    fixture.wait(30);
    assert!(
        fixture.feed(own_heartbeat()).is_noop(),
        "a further heartbeat changes nothing"
    );

    let last_seen = Some(fixture.now);
    fixture.wait(90);
    let offline_step = fixture.feed(Input::HeartbeatLate { seen: last_seen });
    assert_eq!(
        offline_step.effect_labels(),
        ["persist record", "disconnected"]
    );
    assert_eq!(fixture.presence(), (Presence::Offline, "HEARTBEAT_LATE"));
    assert_eq!(fixture.record().last_seen, last_seen);
    let disconnected = offline_step.event("disconnected");
    assert_eq!(disconnected["disconnectReason"], "MQTT_KEEP_ALIVE_TIMEOUT");
    for key in ["sessionIdentifier", "versionNumber", "thingName"] {
        assert_eq!(connected[key], disconnected[key], "{key}");
    }
    assert!(
        fixture.feed(timeout_input()).is_noop(),
        "the timeout is published once"
    );

    let reconnected = fixture.feed(own_heartbeat()).event("connected");
    assert_eq!(fixture.presence(), (Presence::Online, "HEARD_AGAIN"));
    assert_eq!(reconnected["versionNumber"], 1);
    assert_ne!(
        reconnected["sessionIdentifier"],
        connected["sessionIdentifier"]
    );
}

#[test]
fn an_open_connection_overrides_heartbeats() {
    let mut bench = Fixture::new("d");
    bench.feed(own_heartbeat());
    let epoch = bench.connect(persistent(100)).opened().epoch;
    assert!(bench.feed(timeout_input()).is_noop());
    assert!(bench.feed(own_heartbeat()).is_noop());
    assert_eq!(bench.presence(), (Presence::Online, "CONNECTED"));
    let grace = bench.feed(Input::GatewayLost { epoch }).timer();
    assert!(
        bench.feed(own_heartbeat()).is_noop(),
        "the connection may return"
    );
    assert_eq!(bench.presence().0, Presence::Stale);
    bench.wait(30);
    bench.feed(grace);
    assert_eq!(bench.presence().0, Presence::Offline);
    bench.feed(own_heartbeat());
    assert_eq!(bench.presence(), (Presence::Online, "CONNECTED"));
    let session = bench.record().session.as_ref();
    assert!(session.is_some(), "the session waits for its client");
}

#[test]
fn only_a_devices_own_heartbeat_creates_its_record() {
    let mut bench = Fixture::new("d");
    assert_eq!(
        bench.feed(proxy_heartbeat()).reply(),
        Some(&Reply::NotFound)
    );
    let claim = Input::Heartbeat(Heartbeat {
        sender: HeartbeatSender::Claim,
        ..Heartbeat::default()
    });
    bench.feed(claim);
    assert_eq!(bench.presence().0, Presence::Online);
    assert!(bench.record().unproven);
    bench.feed(timeout_input());
    bench.feed(own_heartbeat());
    assert!(!bench.record().unproven);
    let mut listed_only = Fixture::new("d");
    listed_only.rules.admission = Admission::Listed;
    assert_eq!(
        listed_only.feed(own_heartbeat()).reply(),
        Some(&Reply::NotListed)
    );
    listed_only.feed(Input::Create {
        patch: Bytes::new(),
    });
    assert_eq!(
        listed_only.feed(proxy_heartbeat()).reply(),
        Some(&Reply::Done)
    );
    assert_eq!(listed_only.presence().0, Presence::Online);
}

#[test]
fn a_heartbeat_does_not_take_the_name_of_an_app() {
    let mut bench = Fixture::new("d");
    let app = Connect {
        kind: Kind::App,
        ..default_connect()
    };
    bench.connect(app);
    assert_eq!(
        bench.feed(proxy_heartbeat()).reply(),
        Some(&Reply::NotFound)
    );
    assert_eq!(bench.feed(own_heartbeat()).reply(), Some(&Reply::NotListed));
    bench.disconnect(DisconnectReason::ClientInitiated);
    assert_eq!(bench.feed(own_heartbeat()).reply(), Some(&Reply::Done));
    assert_eq!(bench.record().kind, Kind::Device);
}

#[test]
fn the_heartbeat_timeout_depends_on_the_type() {
    let mut bench = listed();
    let slow = BTreeMap::from([("meter".to_owned(), Duration::from_mins(10))]);
    bench.rules.heartbeats.by_type = Arc::new(slow);
    let silence_max = |bench: &Fixture| bench.rules.heartbeat_timeout(bench.record());
    assert_eq!(silence_max(&bench), None, "the device was never online");
    bench.feed(own_heartbeat());
    assert_eq!(silence_max(&bench), Some(Duration::from_secs(90)));
    bench.feed(Input::SetAttributes {
        patch: Bytes::from_static(br#"{"type":"meter"}"#),
        if_match: None,
    });
    assert_eq!(silence_max(&bench), Some(Duration::from_mins(30)));
    bench.connect(default_connect());
    assert_eq!(
        silence_max(&bench),
        None,
        "the connection determines presence"
    );
}

#[test]
fn deleting_an_online_device_publishes_disconnected() {
    let mut bench = listed();
    bench.feed(own_heartbeat());
    let step = bench.feed(Input::Delete { if_match: None });
    assert_eq!(
        step.effect_labels(),
        ["persist remove", "reply", "disconnected"]
    );
}

#[test]
fn a_device_with_proxy_heartbeats_does_not_expire_while_online() {
    let mut bench = Fixture::new("d");
    bench.rules.listener_proofs = Arc::new([("open".to_owned(), ClientIdProof::Claim)].into());
    bench.connect(Connect {
        listener: "open".to_owned(),
        ..default_connect()
    });
    bench.disconnect(DisconnectReason::ClientInitiated);
    bench.feed(proxy_heartbeat());
    bench.wait(40 * 24 * 3600);
    let expire = || Input::Expire { has_shadows: false };
    assert!(bench.feed(expire()).is_noop());
    bench.feed(timeout_input());
    bench.wait(40 * 24 * 3600);
    assert_eq!(bench.feed(expire()).effect_labels(), ["persist remove"]);
}
