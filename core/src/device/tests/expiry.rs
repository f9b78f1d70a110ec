//! Tests of record and tombstone expiry.

use std::sync::Arc;

use super::*;
use crate::shadow::TOMBSTONE_TTL;

const MONTH: u64 = 30 * 24 * 3600;

fn anonymous() -> Connect {
    Connect {
        listener: "open".to_owned(),
        ..default_connect()
    }
}

/// Returns a device that disconnected a month ago.
fn long_offline(connect: Connect) -> Fixture {
    let mut bench = Fixture::new("d");
    bench.rules.listener_proofs = Arc::new([("open".to_owned(), ClientIdProof::Claim)].into());
    bench.connect(connect);
    bench.disconnect(DisconnectReason::ClientInitiated);
    bench.wait(MONTH);
    bench
}

fn expire(bench: &mut Fixture, has_shadows: bool) -> Vec<String> {
    bench.feed(Input::Expire { has_shadows }).effect_labels()
}

#[test]
fn an_abandoned_unauthenticated_device_expires_after_a_month() {
    let mut bench = long_offline(anonymous());
    bench.now = Timestamp::from_millis(START + (MONTH - 1) * 1000);
    assert!(expire(&mut bench, false).is_empty(), "a second too early");
    bench.wait(1);
    assert!(expire(&mut bench, true).is_empty(), "it has a shadow");
    let before = bench.record().epoch;
    assert_eq!(expire(&mut bench, false), ["persist remove"]);
    assert!(bench.record.is_none());
    assert!(bench.connect(anonymous()).opened().epoch > before);
}

#[test]
fn a_device_that_ever_authenticated_is_kept() {
    let mut bench = long_offline(default_connect());
    assert!(expire(&mut bench, false).is_empty());
    bench.connect(anonymous());
    bench.disconnect(DisconnectReason::ClientInitiated);
    bench.wait(MONTH);
    assert!(
        expire(&mut bench, false).is_empty(),
        "the device authenticated earlier"
    );
}

#[test]
fn a_device_with_other_state_is_kept() {
    let mut with_attributes = long_offline(anonymous());
    with_attributes.feed(Input::SetAttributes {
        patch: Bytes::from_static(br#"{"site":"s1"}"#),
        if_match: None,
    });
    let mut listed = long_offline(anonymous());
    listed.feed(Input::Create {
        patch: Bytes::new(),
    });
    let with_session = long_offline(Connect {
        session_expiry: u32::MAX,
        ..anonymous()
    });
    let mut never_expiring = long_offline(anonymous());
    never_expiring.rules.unproven_retention = Duration::ZERO;
    for mut fixture in [with_attributes, listed, with_session, never_expiring] {
        assert!(expire(&mut fixture, false).is_empty());
        assert!(fixture.record.is_some());
    }
}

#[test]
fn an_expired_tombstone_is_removed_without_an_event() {
    let mut bench = Fixture::new("d");
    let mut current = Shadow::default();
    for (verb, body) in [
        (Verb::Update, r#"{"state":{"desired":{"a":1}}}"#),
        (Verb::Delete, ""),
    ] {
        let request = Request {
            shadow: ShadowKind::Classic,
            verb,
            payload: Bytes::from_static(body.as_bytes()),
            origin: Origin::Http,
        };
        let step = bench.feed(Input::Shadow { current, request });
        current = step.0.shadow.expect("changed").1;
    }
    let marker = |current: &Shadow| Input::ExpireShadow {
        kind: ShadowKind::Classic,
        current: current.clone(),
    };
    assert!(bench.feed(marker(&current)).is_noop());
    bench.now = bench.now + TOMBSTONE_TTL;
    assert_eq!(
        bench.feed(marker(&current)).effect_labels(),
        ["persist remove shadow"]
    );
}
