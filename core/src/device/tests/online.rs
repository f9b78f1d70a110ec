//! Tests of presence, flapping and recovery after failures.

use super::*;

#[test]
fn a_lost_gateway_makes_stale_and_then_offline_with_one_will() {
    let mut bench = Fixture::new("d");
    let epoch = bench.connect(with_will(persistent(100), 0)).opened().epoch;
    let step = bench.feed(Input::GatewayLost { epoch });
    assert_eq!(
        step.effect_labels(),
        ["grace in 30"],
        "stale is not made durable"
    );
    assert_eq!(bench.presence(), (Presence::Stale, "GATEWAY_LOST"));
    assert!(bench.feed(Input::GatewayLost { epoch }).is_noop());
    let grace = step.timer();
    bench.wait(30);
    let step = bench.feed(grace.clone());
    // Session expiry counts from the loss of the gateway.
    assert_eq!(
        step.effect_labels(),
        ["persist record", "disconnected", "will", "expiry in 70"]
    );
    assert_eq!(
        step.event("disconnected")["disconnectReason"],
        "CONNECTION_LOST"
    );
    assert_eq!(bench.presence(), (Presence::Offline, "GATEWAY_LOST"));
    assert!(bench.feed(grace).is_noop());
}

#[test]
fn a_reconnect_within_the_grace_period_causes_no_flap_or_will() {
    for clean_start in [false, true] {
        let mut bench = Fixture::new("d");
        let epoch = bench.connect(with_will(persistent(100), 0)).opened().epoch;
        let grace = bench.feed(Input::GatewayLost { epoch }).timer();
        bench.wait(20);
        let step = bench.connect(Connect {
            clean_start,
            ..with_will(persistent(100), 0)
        });
        assert_eq!(step.wills(), 0);
        assert_eq!(step.opened().replaced_epoch, None);
        assert_eq!(step.opened().session_present, !clean_start);
        assert!(!step.effect_labels().contains(&"disconnected".to_owned()));
        assert_eq!(bench.record().flaps, FlapCounter::default());
        assert_eq!(bench.presence(), (Presence::Online, "CONNECTED"));
        assert!(bench.feed(grace).is_noop());
    }
}

#[test]
fn a_gateway_that_was_not_lost_brings_its_clients_back() {
    let mut bench = Fixture::new("d");
    let epoch = bench.connect(default_connect()).opened().epoch;
    let grace = bench.feed(Input::GatewayLost { epoch }).timer();
    bench.feed(Input::Activity { epoch });
    assert_eq!(bench.presence(), (Presence::Online, "HEARD_AGAIN"));
    bench.wait(60);
    assert!(bench.feed(grace).is_noop());
}

#[test]
fn a_lost_connection_gets_a_new_grace_period_if_its_gateway_is_alive() {
    let mut bench = Fixture::new("d");
    let epoch = bench
        .connect(with_will(default_connect(), 0))
        .opened()
        .epoch;
    let old = bench.feed(Input::GatewayLost { epoch }).timer();
    bench.wait(3600);
    // The next owner finds it lost, because some other change was stored meanwhile.
    let step = bench.feed(Input::Recover {
        gateway: GatewayStatus::Unconfirmed,
    });
    assert!(
        step.effect_labels().is_empty(),
        "no grace runs: {:?}",
        step.effect_labels()
    );
    assert_eq!(bench.presence(), (Presence::Stale, "GATEWAY_LOST"));
    assert!(bench.record().is_connected());
    assert!(bench.feed(old).is_noop());
    let step = bench.feed(Input::GatewayLost { epoch });
    assert_eq!(step.effect_labels(), ["grace in 30"]);
    bench.feed(Input::Activity { epoch });
    assert_eq!(bench.presence(), (Presence::Online, "HEARD_AGAIN"));
    assert!(bench.feed(step.timer()).is_noop());
}

#[test]
fn eviction_targets_the_gateway_of_the_old_connection() {
    let mut bench = Fixture::new("d");
    let first = bench.connect(default_connect()).opened().epoch;
    let elsewhere = Connect {
        gateway: NodeId(2),
        gateway_boot: 7,
        ..default_connect()
    };
    let step = bench.connect(elsewhere);
    let evicted = step.0.effects.iter().find_map(|effect| {
        let Effect::Evict { epoch, gateway, .. } = effect else {
            return None;
        };
        Some((*epoch, *gateway))
    });
    assert_eq!(evicted, Some((first, NodeId(1))));
    let session = bench.record().session.as_ref().expect("open");
    assert_eq!((session.gateway, session.gateway_boot), (NodeId(2), 7));
}

#[test]
fn since_changes_with_the_presence_only() {
    let mut bench = Fixture::new("d");
    bench.connect(persistent(9));
    let online_since = bench.record().since;
    bench.wait(5);
    bench.connect(persistent(9));
    assert_eq!(
        bench.record().since,
        online_since,
        "a take-over stays online"
    );
    bench.disconnect(DisconnectReason::ConnectionLost);
    assert_eq!(bench.record().since, bench.now);
}

#[test]
fn connections_that_keep_breaking_are_flapping_until_they_hold() {
    let mut bench = Fixture::new("d");
    let is_flapping =
        |bench: &Fixture| bench.record().is_flapping(bench.now, &bench.rules.flapping);
    for _ in 0..5 {
        bench.connect(default_connect());
        assert!(!is_flapping(&bench));
        bench.wait(1);
        bench.disconnect(DisconnectReason::ConnectionLost);
    }
    assert!(is_flapping(&bench));
    bench.connect(default_connect());
    bench.wait(10 * 60);
    assert!(!is_flapping(&bench));
    for _ in 0..10 {
        bench.disconnect(DisconnectReason::ClientInitiated);
        bench.connect(default_connect());
    }
    assert!(!is_flapping(&bench), "a clean disconnect is not a flap");
}

#[test]
fn recovery_reassesses_connections_and_reschedules_timers() {
    let mut bench = Fixture::new("d");
    bench.connect(persistent(100));
    assert!(
        bench
            .feed(Input::Recover {
                gateway: GatewayStatus::Confirmed
            })
            .is_noop()
    );
    assert_eq!(
        bench
            .feed(Input::Recover {
                gateway: GatewayStatus::Gone { since: bench.now }
            })
            .effect_labels(),
        ["grace in 30"]
    );
    assert_eq!(bench.presence(), (Presence::Stale, "GATEWAY_LOST"));
    assert_eq!(bench.record().evidence, Evidence::OwnerRestarted);
    bench.wait(10);
    assert_eq!(
        bench
            .feed(Input::Recover {
                gateway: GatewayStatus::Gone { since: bench.now }
            })
            .effect_labels(),
        ["grace in 20"]
    );
    bench.connect(with_will(persistent(100), 50));
    bench.disconnect(DisconnectReason::ConnectionLost);
    bench.wait(20);
    let step = bench.feed(Input::Recover {
        gateway: GatewayStatus::Gone { since: bench.now },
    });
    assert_eq!(step.effect_labels(), ["will in 30", "expiry in 80"]);
}

#[test]
fn an_owner_change_does_not_restart_the_grace_period() {
    let mut bench = Fixture::new("d");
    bench.connect(with_will(default_connect(), 0));
    let stored = bench.record.clone();
    let since = bench.now;
    for (seconds, left) in [(10, "grace in 20"), (15, "grace in 5"), (15, "grace in 0")] {
        bench.wait(seconds);
        // The previous owner did not persist the stale state.
        bench.record.clone_from(&stored);
        let gateway = GatewayStatus::Gone { since };
        let step = bench.feed(Input::Recover { gateway });
        assert_eq!(step.effect_labels(), [left]);
        assert_eq!(bench.record().since, since);
    }
}

#[test]
fn a_new_owner_republishes_an_unconfirmed_will() {
    let mut bench = Fixture::new("d");
    let epoch = bench
        .connect(with_will(default_connect(), 0))
        .opened()
        .epoch;
    assert_eq!(
        bench.disconnect(DisconnectReason::ConnectionLost).wills(),
        1
    );
    let step = bench.feed(Input::Recover {
        gateway: GatewayStatus::Gone { since: bench.now },
    });
    assert_eq!(step.wills(), 1);
    bench.feed(Input::WillPublished { epoch });
    assert_eq!(
        bench
            .feed(Input::Recover {
                gateway: GatewayStatus::Gone { since: bench.now }
            })
            .wills(),
        0
    );
}
