//! Random events for the property tests.

use proptest::prelude::*;

use super::*;

/// An event that the client under test experiences.
#[derive(Clone, Debug)]
pub(super) enum TestEvent {
    Connect {
        kind: Kind,
        clean_start: bool,
        expiry: u32,
        delay: Option<u32>,
    },
    /// A connection ends. `ago` counts back from the latest one.
    Disconnect {
        ago: usize,
        reason: DisconnectReason,
        expiry: Option<u32>,
        with_will: bool,
    },
    GatewayLost {
        ago: usize,
    },
    Heartbeat(HeartbeatSender),
    /// The heartbeat timeout elapses.
    Silence,
    Activity {
        ago: usize,
    },
    /// The n-th scheduled timer fires, possibly early or repeatedly.
    Timer(usize),
    Wait(u64),
    /// The owner crashes, and a new one recovers the persisted record.
    Crash,
    Create,
    Patch,
    Delete,
}

fn reason() -> impl Strategy<Value = DisconnectReason> {
    prop_oneof![
        Just(DisconnectReason::ClientInitiated),
        Just(DisconnectReason::ConnectionLost),
        Just(DisconnectReason::KeepAliveTimeout),
        any::<bool>().prop_map(|prevent_will| DisconnectReason::ApiInitiated { prevent_will }),
    ]
}

pub(super) fn seconds() -> impl Strategy<Value = u32> {
    prop_oneof![Just(0), 1_u32..60, Just(5000), Just(NEVER_EXPIRES)]
}

fn heartbeat_sender() -> impl Strategy<Value = HeartbeatSender> {
    prop_oneof![
        Just(HeartbeatSender::Other),
        Just(HeartbeatSender::Claim),
        Just(HeartbeatSender::Itself),
    ]
}

pub(super) fn test_event() -> impl Strategy<Value = TestEvent> {
    let kind = prop_oneof![Just(Kind::Device), Just(Kind::App)];
    let age = prop_oneof![3 => Just(0_usize), 1 => 0_usize..3];

    prop_oneof![
        4 => (kind, any::<bool>(), seconds(), prop::option::of(0_u32..40)).prop_map(
            |(kind, clean_start, expiry, delay)| TestEvent::Connect { kind, clean_start, expiry, delay }
        ),
        4 => (age.clone(), reason(), prop::option::of(seconds()), any::<bool>()).prop_map(
            |(age, reason, expiry, with_will)| TestEvent::Disconnect { ago: age, reason, expiry, with_will }
        ),
        2 => age.clone().prop_map(|age| TestEvent::GatewayLost { ago: age }),
        2 => heartbeat_sender().prop_map(TestEvent::Heartbeat),
        2 => Just(TestEvent::Silence),
        1 => age.prop_map(|age| TestEvent::Activity { ago: age }),
        4 => (0_usize..6).prop_map(TestEvent::Timer),
        4 => prop_oneof![1_u64..40, Just(3600)].prop_map(TestEvent::Wait),
        1 => Just(TestEvent::Crash),
        1 => Just(TestEvent::Create),
        1 => Just(TestEvent::Patch),
        1 => Just(TestEvent::Delete),
    ]
}
