//! Golden bytes of what brokers of two releases say to each other while a cluster is updated. A sample that changes breaks
//! that; a new variant gets a sample at the end, and is sent only once every member knows it.

use std::{
    num::{NonZeroU16, NonZeroU32},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use umbel_core::{
    ids::{ClientId, NodeId, SessionEpoch, ShardId, Term},
    message::{Message, Properties, Qos},
    time::Timestamp,
};
use umbel_storage::{Boot, codec};

use crate::broker::peers::{
    Ask, Reply, Tell,
    home::{self, Acked, Attach, Attached, Held, Push, Settled, Speaker, Stage, Wanted},
    routes::{
        self, Advertisement, Deliver, Delivered, Dest, MessageId, Own, PageAsk, Pick, Picked,
        Reason, RetainedPage,
    },
};

const NODE: Dest = Dest::Node(NodeId(2));
const SHARD: Dest = Dest::Shard(ShardId(3));
const ID: MessageId = MessageId {
    boot: Boot(2),
    count: 300,
};

fn client() -> ClientId {
    ClientId::parse("a").expect("an id")
}

fn speaker() -> Speaker {
    Speaker {
        client: client(),
        epoch: SessionEpoch(7),
    }
}

fn message() -> Arc<Message> {
    let properties = Properties {
        payload_is_utf8: Some(true),
        content_type: Some("c".to_owned()),
        response_topic: Some("r".to_owned()),
        correlation_data: Some(Bytes::from_static(b"d")),
        user: vec![("k".to_owned(), "v".to_owned())],
    };
    Arc::new(Message {
        topic: "t".to_owned(),
        payload: Bytes::from_static(b"p"),
        qos: Qos::AtLeastOnce,
        retain: true,
        publisher: Some(client()),
        received_at: Timestamp::from_millis(6),
        epoch: SessionEpoch::default(),
        expires_at: Some(Timestamp::from_millis(8)),
        properties: Some(Box::new(properties)),
    })
}

fn deliver(own: Own) -> Deliver {
    Deliver {
        id: ID,
        message: message(),
        clean: true,
        shards: vec![ShardId(3)],
        own,
        is_patient: false,
    }
}

fn pick() -> Pick {
    Pick {
        id: ID,
        message: message(),
        filter: "f".to_owned(),
        dest: SHARD,
        absent_too: true,
        is_patient: false,
    }
}

fn asks_about_routes() -> Vec<routes::Ask> {
    let (filter, term) = ("f".to_owned(), Term(5));
    vec![
        routes::Ask::Advertise(Advertisement {
            boot: Boot(2),
            stream: 3,
            sequence: 4,
            items: vec![
                routes::Item::Open { dest: NODE, term },
                routes::Item::Put {
                    dest: SHARD,
                    filter: filter.clone(),
                    connected: true,
                },
                routes::Item::Remove {
                    dest: NODE,
                    filter: filter.clone(),
                },
                routes::Item::Close { dest: SHARD, term },
            ],
        }),
        routes::Ask::Deliver(deliver(Own::None)),
        routes::Ask::Pick(pick()),
        routes::Ask::Retain {
            message: message(),
            is_patient: true,
        },
        routes::Ask::RetainedPage(PageAsk {
            filter,
            shards: vec![ShardId(3)],
            after: Some("t".to_owned()),
            limit: 9,
            committed: true,
        }),
        routes::Ask::Returned(vec![ID]),
        routes::Ask::RetainFrom {
            message: message(),
            is_patient: true,
            epoch: SessionEpoch(7),
        },
    ]
}

fn asks_about_sessions() -> Vec<home::Ask> {
    let packet = NonZeroU16::MIN;
    vec![
        home::Ask::Attach(Box::new(Attach {
            speaker: speaker(),
            generation: 1,
            boot: Boot(2),
            fresh: true,
            window: 300,
            unacknowledged: vec![(4, Stage::Sent), (5, Stage::Received), (6, Stage::Released)],
            highest: 6,
            sent: Some(5),
        })),
        home::Ask::Received(speaker(), 4),
        home::Ask::Remember(speaker(), packet),
        home::Ask::Free(speaker(), packet),
        home::Ask::Subscribe(
            speaker(),
            vec![Wanted {
                filter: "f".to_owned(),
                qos: Qos::ExactlyOnce,
                no_local: true,
                retain_as_published: false,
                id: Some(NonZeroU32::MIN),
                retained_if_known: false,
                retained_if_new: true,
            }],
        ),
        home::Ask::Unsubscribe(speaker(), vec!["f".to_owned()]),
        home::Ask::Hold(vec![Held {
            speaker: speaker(),
            generation: 1,
            received: 4,
            acked: 3,
        }]),
    ]
}

fn replies_about_routes() -> Vec<routes::Reply> {
    let delivered = routes::Reply::Delivered {
        others: Delivered::Done { matched: true },
        own: Delivered::QuotaExceeded,
        shards: vec![
            (ShardId(3), Delivered::TooLarge),
            (ShardId(4), Delivered::Unavailable),
        ],
    };
    vec![
        routes::Reply::Heard,
        routes::Reply::Missed,
        delivered,
        routes::Reply::Picked(Picked::Taken(Delivered::Unavailable)),
        routes::Reply::Picked(Picked::Nobody),
        routes::Reply::Kept(Delivered::Done { matched: false }),
        routes::Reply::RetainedPage(RetainedPage {
            messages: vec![Message::clone(&message())],
            next: Some("t".to_owned()),
            refused: vec![ShardId(3)],
        }),
    ]
}

fn replies_about_sessions() -> Vec<home::Reply> {
    vec![
        home::Reply::Attached(Box::new(Attached {
            inbound: vec![NonZeroU16::MIN],
            subscriptions: 2,
        })),
        home::Reply::Settled(Settled::Done),
        home::Reply::Settled(Settled::QuotaExceeded),
        home::Reply::Settled(Settled::TooLarge),
        home::Reply::Settled(Settled::Unavailable),
        home::Reply::Subscribed(vec![true], Settled::Done),
        home::Reply::Unsubscribed(vec![false], Settled::Done),
        home::Reply::Lost(vec![1]),
        home::Reply::NotHere,
        home::Reply::NotAttached,
        home::Reply::Stale,
        home::Reply::Full,
    ]
}

fn notices() -> Vec<Tell> {
    let evict = |reason| {
        Tell::Routes(routes::Tell::Evict {
            client: client(),
            epoch: SessionEpoch(7),
            reason,
        })
    };
    let item = home::Item {
        sequence: 4,
        message: message(),
        qos: Qos::AtLeastOnce,
        retain: false,
        subscription_ids: vec![NonZeroU32::MIN],
        released: true,
    };
    let push = Push {
        speaker: speaker(),
        generation: 1,
        before: 2,
        sent: 3,
        items: vec![item],
    };
    let acked = Acked {
        speaker: speaker(),
        generation: 1,
        sequences: vec![4],
    };
    vec![
        Tell::Routes(routes::Tell::Deliver(deliver(Own::Everywhere))),
        Tell::Routes(routes::Tell::Deliver(deliver(Own::Here))),
        Tell::Routes(routes::Tell::Pick(pick())),
        evict(Reason::TakenOver),
        evict(Reason::Administrative),
        evict(Reason::NotAuthorized),
        Tell::Home(home::Tell::Push(Box::new(push))),
        Tell::Home(home::Tell::Acked(vec![acked])),
        Tell::Home(home::Tell::Detach(speaker(), Some(4))),
        Tell::Home(home::Tell::Ended(speaker())),
    ]
}

/// The bytes behind the format byte; they are read as what was written.
fn said<T: Serialize + DeserializeOwned>(message: &T) -> String {
    let bytes = codec::encode(1, message).expect("encodes");
    let read: T = codec::decode(1, &bytes).expect("it reads what it writes");
    assert_eq!(codec::encode(1, &read).as_ref(), Ok(&bytes));
    hex::encode(&bytes[1..])
}

#[test]
fn questions_between_brokers_keep_their_bytes() {
    let routes = asks_about_routes().into_iter().map(Ask::Routes);
    let asks = routes.chain(asks_about_sessions().into_iter().map(Ask::Home));
    let said: Vec<_> = asks.map(|ask| said(&ask)).collect();
    assert_eq!(said, ASKS, "{said:#?}");
}

#[test]
fn answers_between_brokers_keep_their_bytes() {
    let routes = replies_about_routes().into_iter().map(Reply::Routes);
    let replies = routes.chain(replies_about_sessions().into_iter().map(Reply::Home));
    let said: Vec<_> = replies.map(|reply| said(&reply)).collect();
    assert_eq!(said, REPLIES, "{said:#?}");
}

#[test]
fn notices_between_brokers_keep_their_bytes() {
    let said: Vec<_> = notices().iter().map(said).collect();
    assert_eq!(said, NOTICES, "{said:#?}");
}

const ASKS: [&str; 14] = [
    "00000203040400000205010103016601020002016603010305",
    "000102fb2c0101740170010101016106010801010101016301017201016401016b01760101030000",
    "000202fb2c0101740170010101016106010801010101016301017201016401016b0176016601030100",
    "000301740170010101016106010801010101016301017201016401016b017601",
    "0004016601030101740901",
    "00050102fb2c01",
    "000601740170010101016106010801010101016301017201016401016b01760107",
    "0100016107010201fb2c0103040005010602060105",
    "010101610704",
    "010201610701",
    "010301610701",
    "010401610701016602010001010001",
    "0105016107010166",
    "010601016107010403",
];
const REPLIES: [&str; 19] = [
    "0000",
    "0001",
    "00020001010203020403",
    "00030003",
    "000301",
    "00040000",
    "00050101740170010101016106010801010101016301017201016401016b01760101740103",
    "0100010102",
    "010100",
    "010101",
    "010102",
    "010103",
    "0102010100",
    "0103010000",
    "01040101",
    "0105",
    "0106",
    "0107",
    "0108",
];
const NOTICES: [&str; 10] = [
    "000002fb2c0101740170010101016106010801010101016301017201016401016b01760101030100",
    "000002fb2c0101740170010101016106010801010101016301017201016401016b01760101030200",
    "000102fb2c0101740170010101016106010801010101016301017201016401016b0176016601030100",
    "000201610700",
    "000201610701",
    "000201610702",
    "0100016107010203010401740170010101016106010801010101016301017201016401016b01760100010101",
    "010101016107010104",
    "01020161070104",
    "0103016107",
];
