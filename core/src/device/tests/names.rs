//! Tests of client ID ownership for every pair of holder and new client.

use std::collections::BTreeMap;

use Outcome::{NewSession, Refused, Resumed};

use super::*;

const HOLDERS: [&str; 4] = ["own", "fleet", "account", "claim"];

fn rules() -> Rules {
    let proofs = [
        ("own", ClientIdProof::Own),
        ("fleet", ClientIdProof::Fleet),
        ("other-fleet", ClientIdProof::Fleet),
        ("account", ClientIdProof::Account),
        ("claim", ClientIdProof::Claim),
    ];
    let proofs = proofs.map(|(listener, proof)| (listener.to_owned(), proof));
    Rules {
        proofs: Arc::new(BTreeMap::from(proofs)),
        ..Rules::default()
    }
}

/// A client of a listener, with a session that outlives its connection.
fn client(listener: &str, principal: &str) -> Connect {
    Connect {
        kind: if listener == "account" {
            Kind::App
        } else {
            Kind::Device
        },
        listener: listener.to_owned(),
        principal: principal.to_owned(),
        ..persistent(100)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Refused,
    NewSession,
    Resumed,
}

/// Connects, and checks that a rejection leaves the holder unaffected.
fn outcome(bench: &mut Fixture, connect: Connect) -> Outcome {
    let before = bench.record.clone();
    let step = bench.connect(connect);
    match step.reply() {
        Some(Reply::Opened(opened)) if opened.session_present => Resumed,
        Some(Reply::Opened(_)) => NewSession,
        _ => {
            assert_eq!(
                step.effect_labels(),
                ["reply"],
                "the holder is not disconnected"
            );
            assert_eq!(bench.record, before);
            Refused
        },
    }
}

#[test]
fn takeover_depends_on_authentication_strength() {
    let table = [
        ("own", [Resumed, Resumed, NewSession, Resumed]),
        ("fleet", [Refused, Resumed, Refused, Resumed]),
        ("account", [Refused, Refused, Resumed, Refused]),
        ("claim", [Refused, Refused, Refused, Resumed]),
    ];
    for is_connected in [true, false] {
        for (newcomer, expected) in &table {
            for (holder, expected) in HOLDERS.iter().zip(expected) {
                let mut bench = Fixture::new("camera-1");
                bench.rules = rules();
                bench.connect(client(holder, holder)).opened();
                if !is_connected {
                    bench.disconnect(DisconnectReason::ConnectionLost);
                }
                let found = outcome(&mut bench, client(newcomer, newcomer));
                assert_eq!(found, *expected, "{newcomer} after {holder}");
            }
        }
    }
}

#[test]
fn an_id_without_a_session_stays_reserved_for_its_kind() {
    let table = [
        ("own", [NewSession, NewSession, NewSession, NewSession]),
        ("fleet", [NewSession, NewSession, Refused, NewSession]),
        ("account", [Refused, Refused, NewSession, Refused]),
        ("claim", [NewSession, NewSession, Refused, NewSession]),
    ];
    for (newcomer, expected) in table {
        for (holder, expected) in HOLDERS.iter().zip(expected) {
            let mut bench = Fixture::new("camera-1");
            bench.rules = rules();
            bench.connect(client(holder, holder)).opened();
            bench.disconnect(DisconnectReason::ClientInitiated);
            bench.wait(100);
            let found = outcome(&mut bench, client(newcomer, newcomer));
            assert_eq!(found, expected, "{newcomer} after {holder}");
        }
    }
}

#[test]
fn a_session_survives_credential_changes_but_not_a_change_of_owner() {
    for (before, after, expected) in [
        (("own", "cert-1"), ("own", "cert-2"), Resumed),
        (("fleet", "cert-1"), ("fleet", "cert-2"), Resumed),
        (("fleet", "cert-1"), ("other-fleet", "cert-1"), Resumed),
        (("fleet", "cert-1"), ("other-fleet", "cert-2"), Refused),
        (("account", "alice"), ("account", "alice"), Resumed),
        (("account", "alice"), ("account", "bob"), Refused),
        (("unknown", "cert-1"), ("fleet", "cert-2"), Refused),
        // its listener was renamed
        (("unknown", "cert-1"), ("fleet", "cert-1"), Resumed),
        (("unknown", "camera-1"), ("claim", "camera-1"), Resumed),
        (("claim", "camera-1"), ("unknown", "cert-2"), Resumed),
    ] {
        let mut bench = Fixture::new("camera-1");
        bench.rules = rules();
        bench.connect(client(before.0, before.1)).opened();
        let found = outcome(&mut bench, client(after.0, after.1));
        assert_eq!(found, expected, "{after:?} after {before:?}");
    }
}

#[test]
fn an_account_takes_over_an_unauthenticated_id_without_its_messages() {
    let mut bench = Fixture::new("console/7");
    bench.rules = rules();
    let app = Connect {
        kind: Kind::App,
        ..client("claim", "anonymous")
    };
    bench.connect(app.clone()).opened();
    assert_eq!(outcome(&mut bench, client("account", "alice")), NewSession);
    assert_eq!(outcome(&mut bench, app), Refused);
}
