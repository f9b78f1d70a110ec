//! Golden bytes of the device RPCs between nodes. A changed sample breaks rolling upgrades, in
//! which two releases run side by side. Append a sample for each new variant, and send the variant
//! only once every node supports it.

use bytes::Bytes;
use umbel_core::{
    audit,
    device::{Disconnect, DisconnectReason, Opened, Presence},
    ids::{NodeId, SessionEpoch, ShardId, Term},
    index::Tally,
    query::Query,
    shadow::{Origin, Reply, Request, Verb as ShadowVerb},
    time::Timestamp,
};
use umbel_storage::{codec, nodes::Owner};

use super::{client, connect_request, device, request, will};
use crate::{
    ByPresence, ConfigurationProgress, Counts, EditError, EntryPage, Filter, NamedPage, Page,
    Quarantined, Refused,
    audit::rpc::{AppendAudit, ListAudit},
    configurations::rpc::GetConfigurationProgress,
    fleet::rpc::{
        Edit, EditDevice, GetClient, ListNamedShadows, ReadStaleShadow, ShadowCall, Unquarantine,
    },
    gateway::{
        digest::Digest,
        rpc::{
            CompareDigest, DigestMatches, FindPublishedWills, GetConnectionState, HoldStatus,
            MarkConnectionLost, OpenSession, RecordActivity, RecordClientError, RecordDisconnects,
            Resync, ResyncResponse, ReviewConnects, StaleConnection,
        },
    },
    rpc::{Call, FleetRequest, FleetResponse, RequestId},
    search::rpc::{
        CountAtSites, CountClients, CountDevices, ListDevices, ListQuarantined, QueryDevices,
    },
};

const EPOCH: SessionEpoch = SessionEpoch(7);

fn call() -> Call {
    let id = RequestId {
        gateway: NodeId(1),
        boot: 2,
        number: 3,
    };
    Call { id, is_retry: true }
}

pub(crate) fn entry() -> audit::Entry {
    audit::Entry {
        id: audit::AuditId {
            at: Timestamp::from_millis(5),
            origin: 6,
            number: 7,
        },
        caller: "anna".to_owned(),
        credential: audit::AuditCredential::Token("t".to_owned()),
        address: Some([127, 0, 0, 1].into()),
        request_id: "r".to_owned(),
        verb: "change".to_owned(),
        kind: "device".to_owned(),
        name: Some("d".to_owned()),
        device: Some("d".to_owned()),
        status: 200,
        before: None,
        after: Some("{}".to_owned()),
        count: 1,
    }
}

fn end() -> Disconnect {
    Disconnect {
        epoch: EPOCH,
        reason: DisconnectReason::ApiInitiated { prevent_will: true },
        session_expiry: Some(5),
        with_will: true,
    }
}

fn client_requests() -> Vec<FleetRequest> {
    let (shard, client, device) = (ShardId(4), client("c"), device("d"));
    vec![
        FleetRequest::Connect(Box::new(OpenSession {
            call: call(),
            client: client.clone(),
            connect: connect_request(Some(will("w", 1))),
            previous_disconnect: Some(end()),
        })),
        FleetRequest::Disconnects(RecordDisconnects {
            shard,
            disconnects: vec![(client.clone(), end())],
        }),
        FleetRequest::ConnectionLost(MarkConnectionLost {
            client: client.clone(),
            epoch: EPOCH,
        }),
        FleetRequest::Shadow(ShadowCall {
            call: call(),
            device: device.clone(),
            request: request(ShadowVerb::Update, "{}"),
        }),
        FleetRequest::StaleRead(ReadStaleShadow {
            device: device.clone(),
            request: request(ShadowVerb::Get, ""),
        }),
        FleetRequest::Edit(EditDevice {
            call: call(),
            device: device.clone(),
            edit: Edit::Delete { if_match: Some(1) },
        }),
        FleetRequest::Client(GetClient { client }),
        FleetRequest::NamedShadows(ListNamedShadows {
            device: device.clone(),
            after: None,
            limit: 9,
        }),
        FleetRequest::Devices(ListDevices {
            shards: vec![shard],
            filter: Filter {
                presences: vec![Presence::Stale],
                ..Filter::default()
            },
            after: Some(device),
            limit: 9,
        }),
    ]
}

fn node_requests() -> Vec<FleetRequest> {
    let (shard, client) = (ShardId(4), client("c"));
    vec![
        FleetRequest::ClientCounts(CountClients {
            shards: vec![shard],
        }),
        FleetRequest::Quarantined(ListQuarantined {
            shards: vec![shard],
        }),
        FleetRequest::Unquarantine(Unquarantine {
            client: client.clone(),
        }),
        FleetRequest::Activity(RecordActivity {
            clients: vec![(client.clone(), 300)],
        }),
        FleetRequest::Resync(Box::new(Resync {
            shard,
            term: Term(5),
            boot: 2,
            round: 6,
            is_first: true,
            is_last: false,
            connected: vec![(client.clone(), EPOCH)],
            connecting: vec![client.clone()],
            disconnects: Vec::new(),
        })),
        FleetRequest::ConnectionState(GetConnectionState {
            client: client.clone(),
            epoch: EPOCH,
        }),
        FleetRequest::ReviewConnects(ReviewConnects {
            shard,
            clients: vec![client.clone()],
        }),
        FleetRequest::Wills(FindPublishedWills {
            wills: vec![(client.clone(), EPOCH)],
        }),
        FleetRequest::ClientError(RecordClientError {
            client: client.clone(),
            message: "m".to_owned(),
        }),
        FleetRequest::Query(Box::new(QueryDevices {
            shards: vec![shard],
            filter: Filter {
                site: Some("s".to_owned()),
                query: Query::parse("not sent here").ok(),
                ..Filter::default()
            },
            query: Query::parse("id:d").expect("a query"),
            after: None,
            limit: 9,
        })),
        FleetRequest::SiteCounts(CountAtSites {
            shards: vec![shard],
            sites: vec!["s".to_owned()],
        }),
        FleetRequest::Shadow(ShadowCall {
            call: call(),
            device: device("d"),
            request: Request {
                origin: Origin::Connection {
                    client,
                    epoch: EPOCH,
                },
                ..request(ShadowVerb::Update, "{}")
            },
        }),
    ]
}

/// Audit log and configuration requests.
fn audit_requests() -> Vec<FleetRequest> {
    let shard = ShardId(4);
    vec![
        FleetRequest::AppendAudit(AppendAudit {
            shard,
            entries: vec![entry()],
        }),
        FleetRequest::ListAudit(Box::new(ListAudit {
            shards: vec![shard],
            filter: audit::Filter {
                caller: Some("anna".to_owned()),
                since: Some(Timestamp::from_millis(1)),
                ..audit::Filter::default()
            },
            before: Some(entry().id),
            limit: 9,
        })),
        FleetRequest::Configurations(GetConfigurationProgress {
            shards: vec![shard],
        }),
    ]
}

fn count_requests() -> Vec<FleetRequest> {
    vec![FleetRequest::DeviceCounts(Box::new(CountDevices {
        shards: vec![ShardId(4)],
        filter: Filter::default(),
        query: Query::parse("id:d").ok(),
        group_by: Some("site".to_owned()),
    }))]
}

fn sample_responses() -> Vec<FleetResponse> {
    let client = client("c");
    vec![
        FleetResponse::NotOwner(Some(Owner {
            node: NodeId(1),
            term: Term(5),
        })),
        FleetResponse::Refused(Refused::Unavailable),
        FleetResponse::Done(()),
        FleetResponse::Opened(Opened {
            epoch: EPOCH,
            session_present: true,
            replaced_epoch: None,
        }),
        FleetResponse::Recorded(vec![client.clone()]),
        FleetResponse::Shadow(Reply::Accepted(Bytes::from_static(b"{}"))),
        FleetResponse::NotEdited(EditError::PreconditionFailed { revision: 2 }),
        FleetResponse::Client(None),
        FleetResponse::NamedShadows(NamedPage {
            names: Vec::new(),
            next: None,
        }),
        FleetResponse::Devices(Page {
            devices: Vec::new(),
            next: Some(device("d")),
        }),
        FleetResponse::ClientCounts(Counts {
            devices: ByPresence::default(),
            apps: ByPresence::default(),
            awake: 3,
            quarantined: 1,
        }),
        FleetResponse::Quarantined(vec![Quarantined {
            device: client.clone(),
            since: Timestamp::from_millis(1),
            failures: 5,
            message: "m".to_owned(),
        }]),
        FleetResponse::Released(true),
        FleetResponse::Resynced(ResyncResponse {
            stale_connections: vec![StaleConnection {
                client: client.clone(),
                epoch: EPOCH,
                taken_over: true,
            }],
            recorded: Vec::new(),
            is_incomplete: true,
        }),
        FleetResponse::ConnectionState(HoldStatus::Ended(end())),
        FleetResponse::Wills(vec![(client, EPOCH)]),
        FleetResponse::SiteCounts(vec![3, 0]),
        FleetResponse::Refused(Refused::Superseded),
        FleetResponse::Audit(EntryPage {
            entries: Vec::new(),
            next: Some(entry().id),
        }),
        FleetResponse::DeviceCounts(Box::new(Tally {
            count: 3,
            without: 1,
            values: [("hq".to_owned(), 2)].into(),
            others: 0,
        })),
        FleetResponse::Configurations(ConfigurationProgress {
            in_sync: 1,
            pending: 2,
            unmanaged: 3,
            incompatible: 4,
            unscanned_shards: 5,
            stuck: vec![device("d")],
        }),
    ]
}

pub(crate) fn hex(message: &impl serde::Serialize) -> String {
    let bytes = codec::encode(1, message).expect("encodes");
    hex::encode(&bytes[1..])
}

#[test]
fn request_encoding_is_stable() {
    let encoded = client_requests().into_iter().chain(node_requests());
    let encoded = encoded.chain(audit_requests()).chain(count_requests());
    let encoded: Vec<_> = encoded.map(|request| hex(&request)).collect();
    assert_eq!(encoded, REQUESTS, "{encoded:#?}");
}

#[test]
fn response_encoding_is_stable() {
    let encoded: Vec<_> = sample_responses().iter().map(hex).collect();
    assert_eq!(encoded, RESPONSES, "{encoded:#?}");
}

#[test]
fn summary_encoding_and_digest_are_stable() {
    let summary = FleetRequest::Digest(Box::new(CompareDigest {
        shard: ShardId(4),
        term: Term(5),
        boot: 2,
        digest: Digest::for_connection(&client("c"), EPOCH)
            + Digest::for_connection(&client("d"), EPOCH),
        excluded_clients: vec![client("e")],
    }));
    assert_eq!(hex(&summary), "23040502fd6b933cef8bdd051a010165");
    assert_eq!(
        hex(&FleetResponse::DigestMatches(DigestMatches(true))),
        "2001"
    );
}

const REQUESTS: [&str; 25] = [
    concat!(
        "00010203010163000500fb100e3c0101770622676f6e652201000000000001000b636572746966696361746509",
        "3132372e302e302e310474657374000001070c01010501",
    ),
    "0104010163070c01010501",
    "02016307",
    "030102030101640001027b7d0006746573746572",
    "0401640000000006746573746572",
    "05010203010164020101",
    "060163",
    "0701640009",
    "0801040102000000000001016409",
    "090104",
    "0a0104",
    "0b0163",
    "0c010163fb2c01",
    "0d0405020601000101630701016300",
    "0e016307",
    "0f04010163",
    "1001016307",
    "110163016d",
    "12010400000001017300000469643a640009",
    "130104010173",
    "030102030101640001027b7d02016307",
    concat!(
        "140401",
        "05060704616e6e6103017401007f000001017206636861",
        "6e676506646576696365010164010164c80001027b7d01",
    ),
    "1501040104616e6e61000000010100000105060709",
    "180104",
    "170104000000000000010469643a64010473697465",
];

const RESPONSES: [&str; 21] = [
    "00010105",
    "010b",
    "02",
    "03070100",
    "04010163",
    "0500027b7d",
    "070302",
    "0800",
    "090000",
    "0a00010164",
    "0b00000000000000000301",
    "0c0101630105016d",
    "0d01",
    "0e01016307010001",
    "0f02070c01010501",
    "1001016307",
    "11020300",
    "010c",
    "120001050607",
    "140301010268710200",
    "150102030405010164",
];
