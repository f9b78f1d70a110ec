//! Whose a name is: every pair of who holds it and who wants it.

use std::collections::BTreeMap;

use Outcome::{Anew, GoesOn, Refused};

use super::*;

const HOLDERS: [&str; 4] = ["own", "fleet", "account", "claim"];

fn rules() -> Rules {
    let proofs = [
        ("own", Proof::Own),
        ("fleet", Proof::Fleet),
        ("other-fleet", Proof::Fleet),
        ("account", Proof::Account),
        ("claim", Proof::Claim),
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
    Anew,
    GoesOn,
}

/// What a client gets, and whether who was there stays if it is refused.
fn outcome(bench: &mut Bench, connect: Connect) -> Outcome {
    let before = bench.record.clone();
    let step = bench.connect(connect);
    match step.reply() {
        Some(Reply::Opened(opened)) if opened.session_present => GoesOn,
        Some(Reply::Opened(_)) => Anew,
        _ => {
            assert_eq!(step.words(), ["reply"], "nobody is thrown out");
            assert_eq!(bench.record, before);
            Refused
        },
    }
}

#[test]
fn a_name_that_is_held_goes_to_who_proves_more_and_to_nobody_else() {
    let table = [
        ("own", [GoesOn, GoesOn, Anew, GoesOn]),
        ("fleet", [Refused, GoesOn, Refused, GoesOn]),
        ("account", [Refused, Refused, GoesOn, Refused]),
        ("claim", [Refused, Refused, Refused, GoesOn]),
    ];
    for is_connected in [true, false] {
        for (newcomer, expected) in &table {
            for (holder, expected) in HOLDERS.iter().zip(expected) {
                let mut bench = Bench::new("camera-1");
                bench.rules = rules();
                bench.connect(client(holder, holder)).opened();
                if !is_connected {
                    bench.end(DisconnectReason::ConnectionLost);
                }
                let found = outcome(&mut bench, client(newcomer, newcomer));
                assert_eq!(found, *expected, "{newcomer} after {holder}");
            }
        }
    }
}

#[test]
fn a_name_without_a_session_is_still_a_devices_and_for_a_while_an_apps() {
    let table = [
        ("own", [Anew, Anew, Anew, Anew]),
        ("fleet", [Anew, Anew, Refused, Anew]),
        ("account", [Refused, Refused, Anew, Refused]),
        ("claim", [Anew, Anew, Refused, Anew]),
    ];
    for (newcomer, expected) in table {
        for (holder, expected) in HOLDERS.iter().zip(expected) {
            let mut bench = Bench::new("camera-1");
            bench.rules = rules();
            bench.connect(client(holder, holder)).opened();
            bench.end(DisconnectReason::ClientInitiated);
            bench.wait(100);
            let found = outcome(&mut bench, client(newcomer, newcomer));
            assert_eq!(found, expected, "{newcomer} after {holder}");
        }
    }
}

#[test]
fn whoever_changes_its_proof_keeps_its_session_and_others_do_not_get_it() {
    for (before, after, expected) in [
        (("own", "cert-1"), ("own", "cert-2"), GoesOn),
        (("fleet", "cert-1"), ("fleet", "cert-2"), GoesOn),
        (("fleet", "cert-1"), ("other-fleet", "cert-1"), GoesOn),
        (("fleet", "cert-1"), ("other-fleet", "cert-2"), Refused),
        (("account", "alice"), ("account", "alice"), GoesOn),
        (("account", "alice"), ("account", "bob"), Refused),
        (("unknown", "cert-1"), ("fleet", "cert-2"), Refused),
        // its listener was renamed
        (("unknown", "cert-1"), ("fleet", "cert-1"), GoesOn),
        (("unknown", "camera-1"), ("claim", "camera-1"), GoesOn),
        (("claim", "camera-1"), ("unknown", "cert-2"), GoesOn),
    ] {
        let mut bench = Bench::new("camera-1");
        bench.rules = rules();
        bench.connect(client(before.0, before.1)).opened();
        let found = outcome(&mut bench, client(after.0, after.1));
        assert_eq!(found, expected, "{after:?} after {before:?}");
    }
}

#[test]
fn an_app_of_an_account_takes_a_name_that_was_only_claimed_but_not_its_messages() {
    let mut bench = Bench::new("console/7");
    bench.rules = rules();
    let app = Connect {
        kind: Kind::App,
        ..client("claim", "anonymous")
    };
    bench.connect(app.clone()).opened();
    assert_eq!(outcome(&mut bench, client("account", "alice")), Anew);
    assert_eq!(outcome(&mut bench, app), Refused);
}
