//! What can happen to a client, by chance.

use proptest::prelude::*;

use super::*;

/// Something that happens to the client of the laws.
#[derive(Clone, Debug)]
pub(super) enum Happening {
    Connect {
        kind: Kind,
        clean_start: bool,
        expiry: u32,
        delay: Option<u32>,
    },
    /// The connection that many connections ago ended.
    Disconnect {
        ago: usize,
        reason: DisconnectReason,
        expiry: Option<u32>,
        with_will: bool,
    },
    GatewayLost {
        ago: usize,
    },
    /// It is heard outside of any connection.
    Heartbeat(Speaker),
    /// Nothing was heard of it outside of a connection for long.
    Silence,
    Heard {
        ago: usize,
    },
    /// The n-th timer that was asked for fires, maybe early or again.
    Timer(usize),
    Wait(u64),
    /// The owner dies and a new one starts with what is durable.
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

fn speaker() -> impl Strategy<Value = Speaker> {
    prop_oneof![
        Just(Speaker::Other),
        Just(Speaker::Claim),
        Just(Speaker::Itself),
    ]
}

pub(super) fn happening() -> impl Strategy<Value = Happening> {
    let kind = prop_oneof![Just(Kind::Device), Just(Kind::App)];
    let ago = prop_oneof![3 => Just(0_usize), 1 => 0_usize..3];
    prop_oneof![
        4 => (kind, any::<bool>(), seconds(), prop::option::of(0_u32..40)).prop_map(
            |(kind, clean_start, expiry, delay)| Happening::Connect { kind, clean_start, expiry, delay }
        ),
        4 => (ago.clone(), reason(), prop::option::of(seconds()), any::<bool>()).prop_map(
            |(ago, reason, expiry, with_will)| Happening::Disconnect { ago, reason, expiry, with_will }
        ),
        2 => ago.clone().prop_map(|ago| Happening::GatewayLost { ago }),
        2 => speaker().prop_map(Happening::Heartbeat),
        2 => Just(Happening::Silence),
        1 => ago.prop_map(|ago| Happening::Heard { ago }),
        4 => (0_usize..6).prop_map(Happening::Timer),
        4 => prop_oneof![1_u64..40, Just(3600)].prop_map(Happening::Wait),
        1 => Just(Happening::Crash),
        1 => Just(Happening::Create),
        1 => Just(Happening::Patch),
        1 => Just(Happening::Delete),
    ]
}
