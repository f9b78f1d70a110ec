//! Tests of disconnects and session expiry.

use super::*;

#[test]
fn each_disconnect_reason_has_its_name_and_will_behavior() {
    use DisconnectReason as Why;
    for (reason, reason_name, wills) in [
        (Why::ClientInitiated, "CLIENT_INITIATED_DISCONNECT", 0),
        (Why::AuthError, "AUTH_ERROR", 1),
        (Why::ForbiddenAccess, "FORBIDDEN_ACCESS", 1),
        (Why::ClientError, "CLIENT_ERROR", 1),
        (Why::ConnectionLost, "CONNECTION_LOST", 1),
        (Why::DuplicateClientId, "DUPLICATE_CLIENTID", 1),
        (Why::KeepAliveTimeout, "MQTT_KEEP_ALIVE_TIMEOUT", 1),
        (Why::ServerError, "SERVER_ERROR", 1),
        (Why::ServerInitiated, "SERVER_INITIATED_DISCONNECT", 1),
        (Why::Throttled, "THROTTLED", 1),
        (Why::WebsocketTtlExpired, "WEBSOCKET_TTL_EXPIRATION", 1),
        (Why::CustomAuthTtlExpired, "CUSTOMAUTH_TTL_EXPIRATION", 1),
        (
            Why::ApiInitiated {
                prevent_will: false,
            },
            "API_INITIATED_DISCONNECT",
            1,
        ),
        (
            Why::ApiInitiated { prevent_will: true },
            "API_INITIATED_DISCONNECT",
            0,
        ),
    ] {
        let mut fixture = Fixture::new("d");
        fixture.connect(with_will(default_connect(), 0));
        let step = fixture.disconnect(reason);
        let event = step.event("disconnected");
        assert_eq!(event["disconnectReason"], reason_name);
        assert_eq!(
            event["clientInitiatedDisconnect"],
            reason == Why::ClientInitiated
        );
        assert_eq!(step.wills(), wills, "{reason_name}");
        assert_eq!(fixture.presence(), (Presence::Offline, reason_name));
        assert_eq!(fixture.record().pending_wills.len(), wills);
    }
}

#[test]
fn a_repeated_disconnect_republishes_the_event_without_changes() {
    for expiry in [0, 100] {
        let mut fixture = Fixture::new("d");
        fixture.connect(Connect {
            session_expiry: expiry,
            ..with_will(default_connect(), 0)
        });
        let first = fixture
            .disconnect(DisconnectReason::ConnectionLost)
            .event("disconnected");
        let repeated = fixture.disconnect(DisconnectReason::ConnectionLost);
        assert_eq!(repeated.effect_labels(), ["reply", "disconnected"]);
        let repeated = repeated.event("disconnected");
        for key in ["sessionIdentifier", "versionNumber", "disconnectReason"] {
            assert_eq!(repeated[key], first[key], "{key}");
        }
        let other = fixture.disconnect(DisconnectReason::ClientInitiated);
        assert_eq!(
            other.effect_labels(),
            ["reply"],
            "the reason differs, so this is not a retry"
        );
    }
}

#[test]
fn disconnect_with_reason_4_sends_the_will() {
    let mut bench = Fixture::new("d");
    let epoch = bench
        .connect(with_will(default_connect(), 0))
        .opened()
        .epoch;
    let reason = DisconnectReason::ClientInitiated;
    let step = bench.feed(Input::Disconnect(Disconnect {
        epoch,
        reason,
        session_expiry: None,
        with_will: true,
    }));
    assert_eq!(step.wills(), 1);
    assert_eq!(
        step.event("disconnected")["clientInitiatedDisconnect"],
        true
    );
}

#[test]
fn disconnect_may_change_the_session_expiry_but_not_from_zero() {
    for (opened_with, new_expiry, expected) in [
        (100, Some(7), Some("expiry in 7")),
        (100, Some(0), None),
        (100, None, Some("expiry in 100")),
        (0, Some(50), None),
    ] {
        let mut fixture = Fixture::new("d");
        let epoch = fixture.connect(persistent(opened_with)).opened().epoch;
        let reason = DisconnectReason::ClientInitiated;
        let disconnect = Disconnect {
            epoch,
            reason,
            session_expiry: new_expiry,
            with_will: false,
        };

        let labels = fixture.feed(Input::Disconnect(disconnect)).effect_labels();
        assert_eq!(
            labels
                .iter()
                .find(|word| word.starts_with("expiry"))
                .map(String::as_str),
            expected
        );
        assert_eq!(fixture.record().session.is_some(), expected.is_some());
        // A session that had rows deletes them when it ends.
        assert_eq!(
            labels.contains(&"persist drop rows+record".to_owned()),
            new_expiry == Some(0)
        );
    }
}

#[test]
fn a_session_that_never_expires_waits_without_a_timer() {
    let mut bench = Fixture::new("d");
    bench.connect(persistent(NEVER_EXPIRES));
    let step = bench.disconnect(DisconnectReason::ConnectionLost);
    assert_eq!(
        step.effect_labels(),
        ["persist record", "reply", "disconnected"]
    );
    bench.wait(1_000_000_000);
    assert!(
        bench
            .connect(persistent(NEVER_EXPIRES))
            .opened()
            .session_present
    );
}

#[test]
fn a_session_expires_when_its_time_is_over() {
    let mut bench = Fixture::new("d");
    bench.connect(persistent(100));
    let first = bench.disconnect(DisconnectReason::ConnectionLost).timer();
    bench.wait(40);
    bench.connect(persistent(100));
    bench.wait(10);
    let second = bench.disconnect(DisconnectReason::ConnectionLost).timer();
    assert!(
        bench.feed(first).is_noop(),
        "the client reconnected in the meantime"
    );
    bench.wait(100);
    let step = bench.feed(second.clone());
    assert_eq!(
        step.effect_labels(),
        ["persist drop rows+record", "end session"]
    );
    assert!(bench.feed(second).is_noop());
}

#[test]
fn deadlines_hold_when_wall_time_is_set_back() {
    let mut bench = Fixture::new("d");
    bench.connect(with_will(persistent(100), 10));
    let epoch = bench.record().epoch;
    let grace = bench.feed(Input::GatewayLost { epoch }).timer();
    bench.now = Timestamp::from_millis(0);
    let step = bench.feed(grace);
    assert_eq!(bench.presence().0, Presence::Offline);
    assert_eq!(
        step.effect_labels(),
        [
            "persist record",
            "disconnected",
            "will in 10",
            "expiry in 100"
        ]
    );
    let step = bench.feed(Input::Recover {
        gateway: GatewayStatus::Gone { since: bench.now },
    });
    assert_eq!(step.effect_labels(), ["will in 10", "expiry in 100"]);
    bench.feed(step.timer());
    assert_eq!(bench.record().session, None);
}

#[test]
fn an_operator_ends_a_session_only_without_a_connection() {
    for (is_lost, prevent_will) in [(false, false), (false, true), (true, false), (true, true)] {
        let end = || Input::EndOfflineSession { prevent_will };
        let mut bench = Fixture::new("d");
        bench.connect(with_will(persistent(100), 10));
        assert!(matches!(bench.feed(end()).reply(), Some(Reply::NotFound)));

        let epoch = bench.record().epoch;
        if is_lost {
            bench.feed(Input::GatewayLost { epoch });
        } else {
            bench.disconnect(DisconnectReason::ConnectionLost);
        }
        assert_eq!(bench.feed(end()).wills(), usize::from(!prevent_will));
        assert_eq!(bench.record().session, None);
        assert!(bench.feed(end()).is_noop());
    }
}
