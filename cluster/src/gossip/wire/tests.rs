//! Golden tests that keep gossip compatible between releases.

use umbel_core::ids::NodeId;
use umbel_storage::nodes::Boot;

use super::*;

const IDENTITY: &str = "010203000a00000109000a0000010807017a000200";

fn identity() -> Identity {
    Identity {
        node: NodeId(1),
        boot: Boot(2),
        renewals: 3,
        link_address: ([10, 0, 0, 1], 9).into(),
        gossip_address: ([10, 0, 0, 1], 8).into(),
        roles: 7,
        zone: "z".to_owned(),
        version: [0, 2, 0],
    }
}

fn assert_golden<T: Serialize + DeserializeOwned>(value: &T, golden: &str) {
    let bytes = encode(value).expect("encodes");
    assert_eq!(hex::encode(&bytes), golden);
    let read: T = decode(&bytes).expect("it reads what it writes");
    assert_eq!(encode(&read).expect("encodes"), bytes);
}

#[test]
fn packet_wire_format_is_stable() {
    let message = b"ab".to_vec();
    assert_golden(&Content::Member { boot: 2, message }, "0002026162");
    let (sender, wants_reply) = (identity(), true);
    assert_golden(
        &Content::Hello {
            sender,
            answer: wants_reply,
        },
        &format!("01{IDENTITY}01"),
    );
}

#[test]
fn member_message_wire_format_is_stable() {
    let id = identity;
    for (message, golden) in [
        (MessageRow::Ping(5), "0005".to_owned()),
        (MessageRow::Ack(5), "0105".to_owned()),
        (MessageRow::PingReq(id(), 5), format!("02{IDENTITY}05")),
        (MessageRow::IndirectPing(id(), 5), format!("03{IDENTITY}05")),
        (MessageRow::IndirectAck(id(), 5), format!("04{IDENTITY}05")),
        (MessageRow::ForwardedAck(id(), 5), format!("05{IDENTITY}05")),
        (MessageRow::Announce, "06".to_owned()),
        (MessageRow::Feed, "07".to_owned()),
        (MessageRow::Gossip, "08".to_owned()),
        (MessageRow::Broadcast, "09".to_owned()),
        (MessageRow::TurnUndead, "0a".to_owned()),
    ] {
        let header = HeaderRow {
            src: id(),
            src_incarnation: 4,
            dst: id(),
            message,
        };
        assert_golden(&header, &format!("{IDENTITY}04{IDENTITY}{golden}"));
    }
    for (state, golden) in [
        (StateRow::Alive, "00"),
        (StateRow::Suspect, "01"),
        (StateRow::Down, "02"),
    ] {
        let member = MemberRow {
            id: id(),
            incarnation: 4,
            state,
        };
        assert_golden(&member, &format!("{IDENTITY}04{golden}"));
    }
}
