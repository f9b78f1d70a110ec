//! Golden tests of the operator RPC encoding, which must be stable across releases.

use std::fmt::Debug;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use umbel_cluster::wire;
use umbel_core::{
    certificates::CertificateId,
    ids::{ClientId, NodeId, SessionEpoch, ShardId, Term},
    message::{Message, Qos},
    time::Timestamp,
};
use umbel_mqtt::broker::{ClientView, ConnectionView, Kick, SubscriptionView, diagnostics};

use super::{NodeRequest, NodeResponse};
use crate::{
    certificates::policy_updates::ApplyPolicies,
    clients::rpc::{
        Diagnose, DisconnectClient, GetClient, GetConnection, ListClients, ListSubscriptions,
        SendDirect,
    },
    cluster::{
        overload::{GetOverload, NodeOverload},
        rebalance::ShedConnections,
        report::{NodeReport, ReplicaReport},
        service::{FindCertificateClients, GetReport},
        snapshot_readers::{
            ReadSnapshot, SnapshotCatalog, SnapshotChunk, SnapshotHandle, SnapshotShard,
        },
        usage::{GetUsage, Usage},
    },
    events::peers::{CollectMedia, MediaRequest, MediaResponse, ReadMedia},
    feed::peers::{EventBatch, PollFeed},
    history::service::QueryHistory,
    identity::Attachment,
    sinks::rpc::{
        DeleteDeadLetters, GetSinkStatuses, ListDeadLetters, RetryDeadLetters, SinkRequest,
        SinkResponse,
    },
};

const NOW: Timestamp = Timestamp::from_millis(6);

fn assert_encoding<T: Serialize + DeserializeOwned + Debug>(message: &T, golden: &str) {
    let bytes = wire::encode(message);
    assert_eq!(hex::encode(&bytes), format!("01{golden}"), "{message:?}");
    let read: T = wire::decode(&bytes).expect("round trip");
    assert_eq!(format!("{read:?}"), format!("{message:?}"));
}

fn client() -> ClientId {
    ClientId::parse("a").expect("an id")
}

#[test]
fn request_encoding_is_stable() {
    let (client, after) = (client(), Some(client()));
    let kick = Kick {
        clean_session: true,
        prevent_will: false,
    };
    let payload = Bytes::from_static(b"p");
    let message = Message::from_cluster("t".to_owned(), payload, Qos::AtLeastOnce, NOW);
    let message = Box::new(message);
    let (ticket, offset) = (1, 2);
    let from = Some(4);
    let attachment = Attachment {
        id: CertificateId::new([0xab; 32]),
        revision: 3,
        changed_at: NOW,
        policies: vec!["a".parse().expect("a name")],
        documents: Vec::new(),
    };

    for (request, golden) in [
        (NodeRequest::Report(GetReport), "00"),
        (
            NodeRequest::Clients(ListClients { after, limit: 5 }),
            "0101016105",
        ),
        (NodeRequest::Client(GetClient(client.clone())), "020161"),
        (
            NodeRequest::Subscriptions(ListSubscriptions(client.clone())),
            "030161",
        ),
        (
            NodeRequest::Connection(GetConnection(client.clone())),
            "090161",
        ),
        (
            NodeRequest::Disconnect(DisconnectClient {
                client: client.clone(),
                kick,
            }),
            "0401610100",
        ),
        (
            NodeRequest::SendDirect(SendDirect { client, message }),
            "05016101740170010000060000",
        ),
        (
            NodeRequest::SnapshotShard(SnapshotShard(ShardId(3))),
            "0603",
        ),
        (
            NodeRequest::ReadSnapshot(ReadSnapshot {
                snapshot_id: ticket,
                offset,
            }),
            "070102",
        ),
        (NodeRequest::PollFeed(PollFeed { from }), "080104"),
        (NodeRequest::SnapshotCatalog(SnapshotCatalog), "0a"),
        (
            NodeRequest::CertificateClients(FindCertificateClients(Vec::new())),
            "0b00",
        ),
        (
            NodeRequest::ApplyPolicies(ApplyPolicies(Box::new(attachment))),
            "0cID0306010161",
        ),
    ] {
        assert_encoding(&request, &golden.replace("ID", &"ab".repeat(32)));
    }
}

fn report() -> NodeReport {
    let copy = ReplicaReport {
        shard: ShardId(3),
        role: "o".to_owned(),
        term: Some(Term(4)),
        applied: 5,
        last_log: None,
        quarantine_reason: Some("d".to_owned()),
        members: Some((vec![NodeId(1)], Vec::new())),
    };
    NodeReport {
        version: "v".to_owned(),
        started_at: NOW,
        connections: 7,
        replicas: vec![copy],
        problems: vec!["a".to_owned()],
    }
}

fn client_view() -> ClientView {
    let connection = ConnectionView {
        epoch: SessionEpoch(7),
        protocol: 5,
        clean_start: true,
        expiry_seconds: 300,
        keep_alive_seconds: 60,
        address: ([10, 0, 0, 1], 9).into(),
        listener: "t".to_owned(),
        principal: "p".to_owned(),
        connected_at: NOW,
        server_address: None,
        kind: None,
    };
    ClientView {
        client: client(),
        connection: Some(connection),
        is_persistent: true,
        subscriptions: 2,
        inflight: 3,
        queued: 4,
    }
}

#[test]
fn response_encoding_is_stable() {
    let subscription = SubscriptionView {
        filter: "f".to_owned(),
        qos: Qos::ExactlyOnce,
        no_local: true,
        retain_as_published: false,
    };
    let event = r#"{"at_ms":6,"client":"a","change":"{}"}"#;
    let events = EventBatch {
        events: vec![serde_json::from_str(event).expect("an event")],
        next: 7,
        has_gap: false,
    };
    let chunk = SnapshotChunk {
        bytes: Bytes::from_static(b"ab"),
        is_last: true,
    };
    let handle = SnapshotHandle {
        snapshot_id: 1,
        index: 300,
    };
    for (response, golden) in [
        (
            NodeResponse::Report(report()),
            "00017606070103016f0104050001016401010100010161",
        ),
        (
            NodeResponse::Clients(vec![client_view()]),
            "0101016101070501fb2c013c000a00000109017401700601020304",
        ),
        (NodeResponse::Client(None), "0200"),
        (
            NodeResponse::Subscriptions(Some(vec![subscription])),
            "0301010166020100",
        ),
        (NodeResponse::Done(true), "0401"),
        (NodeResponse::ClientIds(vec![client()]), "09010161"),
        (NodeResponse::Snapshot(handle), "0501fb2c01"),
        (NodeResponse::SnapshotPart(chunk), "0602616201"),
        (NodeResponse::Feed(events), "0701060161027b7d0700"),
        (
            NodeResponse::Connection((None, Some(([10, 0, 0, 1], 9).into()))),
            "080001000a00000109",
        ),
    ] {
        assert_encoding(&response, golden);
    }
}

#[test]
fn diagnostics_encoding_is_stable() {
    use diagnostics::{
        Backlog, DiagnosticsRequest, DiagnosticsResponse, NodeTrace, TraceEntry, TraceEvent,
        TraceSettings,
    };
    let recording = TraceSettings {
        started_at: NOW,
        ends_at: NOW,
        has_payloads: true,
    };
    for (request, golden) in [
        (
            DiagnosticsRequest::StartTrace(client(), recording),
            "000161060601",
        ),
        (DiagnosticsRequest::StopTrace(client()), "010161"),
        (
            DiagnosticsRequest::ReadTrace(client(), vec![(NodeId(2), 3)]),
            "020161010203",
        ),
        (DiagnosticsRequest::Backlogs, "03"),
    ] {
        assert_encoding(
            &NodeRequest::Diagnose(Diagnose(request)),
            &format!("0d{golden}"),
        );
    }

    let entries = vec![TraceEntry {
        number: 3,
        at: NOW,
        event: TraceEvent::Disconnected,
        topic: "t".to_owned(),
        detail: "d".to_owned(),
        payload: Some(Bytes::from_static(b"p")),
    }];
    let backlog = Backlog {
        client: client(),
        is_connected: true,
        inflight: 2,
        queued: 3,
    };

    for (response, golden) in [
        (
            DiagnosticsResponse::Trace(Some(NodeTrace {
                settings: recording,
                entries,
                overwritten: 4,
            })),
            "00010606010103060a0174016401017004",
        ),
        (DiagnosticsResponse::Full, "01"),
        (
            DiagnosticsResponse::Backlogs(vec![backlog]),
            "02010161010203",
        ),
    ] {
        assert_encoding(&NodeResponse::Diagnosis(response), &format!("0a{golden}"));
    }
}

#[test]
fn sink_encoding_is_stable() {
    use umbel_core::sinks::{DeadLetter, LastError, State, Status};
    let sink = || "s".parse().expect("a name");
    let limit = 2;
    for (request, golden) in [
        (SinkRequest::Statuses(GetSinkStatuses), "00"),
        (
            SinkRequest::DeadLetters(ListDeadLetters {
                sink: sink(),
                limit,
            }),
            "01017302",
        ),
        (SinkRequest::Retry(RetryDeadLetters(sink())), "020173"),
        (SinkRequest::Delete(DeleteDeadLetters(sink())), "030173"),
    ] {
        assert_encoding(&NodeRequest::Sinks(request), &format!("0e{golden}"));
    }

    let (at, node, text) = (NOW, NodeId(7), |text: &str| text.to_owned());
    let status = Status {
        state: State::Failing,
        waiting: 1,
        waiting_bytes: 2,
        spool_bytes_max: 3,
        lag: std::time::Duration::from_secs(4),
        delivered: 5,
        received: 6,
        retries: 7,
        dropped: 8,
        skipped: 9,
        dead_letters: 10,
        last_drop_at: None,
        last_error: Some(LastError {
            at,
            node,
            detail: text("e"),
        }),
    };
    let letter = DeadLetter {
        id: text("i"),
        node,
        at,
        reason: text("r"),
        device: Some(text("d")),
        topic: text("t"),
        stream: None,
        payload: text("p"),
    };

    for (response, golden) in [
        (
            SinkResponse::Statuses([(sink(), status)].into()),
            "0001017303010203040005060708090a000106070165",
        ),
        (
            SinkResponse::DeadLetters(vec![letter]),
            "01010169070601720101640174000170",
        ),
        (SinkResponse::Count(3), "0203"),
    ] {
        assert_encoding(&NodeResponse::Sinks(response), &format!("0b{golden}"));
    }
}

#[test]
fn history_query_encoding_is_stable() {
    use umbel_history::{Devices, KeyRange, Kind, Position, Query, Target, TimeRange};
    let (at, device, since) = (NOW, "a".to_owned(), NOW);
    let (target, range) = (Target { device, since }, TimeRange { from: at, to: at });
    let (devices, metrics) = (vec![target.clone()], vec!["t".to_owned()]);
    let position = Position {
        device: 1,
        at,
        received: at,
    };
    let queries = [
        Query::Samples {
            devices: devices.clone(),
            metrics: metrics.clone(),
            range,
            after: Some(position),
            limit: 2,
        },
        Query::Series {
            devices: devices.clone(),
            metrics,
            range,
            step: 3,
            by_device: true,
        },
        Query::Timeline {
            device: target,
            kinds: Kind::ALL.to_vec(),
            range,
            until: Some((at, at)),
            limit: 2,
        },
        Query::FirstChanges {
            devices: Devices::Named(devices),
            after: at,
        },
        Query::Outages {
            devices: Devices::Share(KeyRange::ALL),
            range,
            step: 3,
        },
    ];
    let golden = concat!(
        "00010161060101740606",
        "0101060602",
        "01010161060101740606",
        "0301",
        "02016106",
        "06000102030405",
        "060601060602",
        "03000101610606",
        "040100fdffffffff0f000000060603",
    );
    assert_encoding(&queries, golden);
    let [.., first_changes, _] = queries;
    assert_encoding(
        &NodeRequest::History(QueryHistory(Box::new(first_changes))),
        "0f03000101610606",
    );
}

#[test]
fn history_response_encoding_is_stable() {
    use umbel_history::{Bucket, Entry, Event, FirstChange, Outage, Position, Sample, Summary};
    let at = NOW;
    let position = Position {
        device: 1,
        at,
        received: at,
    };
    let event = Event::Presence {
        before: None,
        after: None,
    };
    let change = FirstChange {
        at,
        before: None,
        is_deleted: true,
    };
    let result = umbel_history::QueryResult {
        samples: vec![Sample {
            position,
            metric: "t".into(),
            value: 0.0,
        }],
        truncated_at: None,
        buckets: vec![Bucket {
            device: 1,
            at,
            metric: "t".into(),
            summary: Summary::from_sample(0.0),
        }],
        entries: vec![Entry {
            at,
            received: at,
            event,
        }],
        first_changes: [("a".to_owned(), change)].into(),
        outages: [(
            at,
            Outage {
                went_offline: 1,
                came_back: 2,
                deleted: 3,
            },
        )]
        .into(),
        is_damaged: true,
        exceeded_limit: Some(umbel_history::LimitExceeded::Time),
    };
    let zero = "00".repeat(8);
    let golden = format!(
        "010106060174{zero}00010106017401{zero}{zero}{zero}0106060000000101610600010106010203010101"
    );
    assert_encoding(
        &NodeResponse::History(Box::new(result)),
        &format!("0c{golden}"),
    );
}

#[test]
fn media_encoding_is_stable() {
    use umbel_core::events::{FileId, MediaFile, MediaLocation};

    let id = FileId::parse(&format!("{:016x}{:016x}", 1, 2)).expect("a name");
    let location = MediaLocation::Node(NodeId(3));
    let read = MediaRequest::Read(ReadMedia {
        file: MediaFile { id, location },
        offset: 4,
        length: 5,
    });
    assert_encoding(&NodeRequest::Media(read), "1000010200030405");
    assert_encoding(
        &NodeRequest::Media(MediaRequest::Collect(CollectMedia)),
        "1001",
    );
    assert_encoding(
        &NodeResponse::Media(MediaResponse::Chunk("a".into())),
        "0d000161",
    );
    assert_encoding(&NodeResponse::Media(MediaResponse::Gone), "0d01");
    assert_encoding(&NodeResponse::Media(MediaResponse::Collected(())), "0d02");
}

#[test]
fn usage_encoding_is_stable() {
    let usage = Usage {
        cpu_cores_used: Some(2.0),
        cpu_cores: Some(1),
        memory_bytes: Some(2),
        memory_total_bytes: Some(3),
        disk_free_bytes: Some(4),
        disk_total_bytes: Some(5),
        connections: Some(6),
        received_per_second: Some(0.0),
        sent_per_second: None,
        dropped_per_second: Some(2.0),
    };
    assert_encoding(&NodeRequest::Usage(GetUsage { limit: 7 }), "1107");
    let (zero, two) = ("010000000000000000", "010000000000000040");
    assert_encoding(
        &NodeResponse::Usage(vec![(NOW, usage)]),
        &format!("0e0106{two}010101020103010401050106{zero}00{two}"),
    );
}

#[test]
fn rebalance_encoding_is_stable() {
    let request = ShedConnections {
        count: 7,
        duration: std::time::Duration::from_secs(2),
        servers: vec!["a".to_owned()],
    };
    assert_encoding(&NodeRequest::ShedConnections(request), "12070200010161");
    assert_encoding(&NodeResponse::Disconnected(7), "0f07");
}

#[test]
fn handover_encoding_is_stable() {
    use umbel_core::events::{FileId, MediaFile, MediaLocation, Replacement};

    use crate::{
        cluster::handover::{GetHandover, HandoverStatus},
        events::handover::AdoptFiles,
        history::inherited::{InheritedRequest, InheritedResponse, SealCopy, WriteCopy},
        sinks::handover::AcceptRecords,
    };

    assert_encoding(&NodeRequest::Handover(GetHandover), "13");
    let status = HandoverStatus {
        is_leaving: true,
        progress: Some("a".to_owned()),
        error: None,
    };
    assert_encoding(&NodeResponse::Handover(status), "100101016100");
    let (origin, path) = (NodeId(2), "a".to_owned());
    let files = [(path.clone(), 5)].into();
    let write = WriteCopy {
        origin,
        path,
        offset: 3,
        chunk: "b".into(),
        bytes_left: 4,
    };
    assert_encoding(
        &NodeRequest::Inherited(InheritedRequest::Write(write)),
        "140102016103016204",
    );
    let seal = InheritedRequest::Seal(SealCopy { origin, files });
    assert_encoding(&NodeRequest::Inherited(seal), "14020201016105");
    assert_encoding(
        &NodeResponse::Inherited(InheritedResponse::Done(())),
        "1101",
    );
    let accept = AcceptRecords {
        sink: "s".parse().expect("a name"),
        creation_revision: 2,
        records: vec!["b".into()],
        are_dead_letters: true,
    };
    assert_encoding(
        &NodeRequest::Sinks(SinkRequest::Accept(accept)),
        "0e0401730201016201",
    );
    let (id, location) = (FileId { at: NOW, nonce: 2 }, MediaLocation::Node(NodeId(3)));
    let file = Replacement {
        event_number: 5,
        old_file: MediaFile { id, location },
        attachments: [].into(),
    };
    let files = vec![(client().as_device().expect("a device ID"), file)];
    let adopt = MediaRequest::Adopt(AdoptFiles {
        shard: ShardId(4),
        files,
    });
    assert_encoding(&NodeRequest::Media(adopt), "100204010161050602000300");
    assert_encoding(&NodeResponse::Media(MediaResponse::Adopted(7)), "0d0307");
}

#[test]
fn backup_and_archive_messages_keep_their_encoding() {
    use umbel_history::{Snapshot, Stage};

    use super::WireRequest as _;
    use crate::{
        backup::rpc::{
            BackupResponse, GetSchedule, LacksPassphrase, ListHistory, ListMedia, OpenHistory,
        },
        history::inherited::InheritedResponse,
    };

    let (origin, stage, path) = (NodeId(2), Stage::Months, "a".to_owned());
    assert_encoding(&ListHistory { origin, stage }.into_request(), "15000202");
    assert_encoding(&OpenHistory { origin, path }.into_request(), "1501020161");
    let (after, limit) = (None, 3);
    assert_encoding(&ListMedia { after, limit }.into_request(), "15020003");
    assert_encoding(&GetSchedule.into_request(), "1503");
    assert_encoding(&LacksPassphrase.into_request(), "1504");
    for (response, bytes) in [
        (BackupResponse::Paths(Vec::new()), "120000"),
        (BackupResponse::Ticket(Snapshot::Open(3)), "12010003"),
        (BackupResponse::Ticket(Snapshot::Damaged), "120102"),
        (BackupResponse::Media(Vec::new()), "120200"),
    ] {
        assert_encoding(&NodeResponse::Backup(response), bytes);
    }
    assert_encoding(
        &NodeResponse::Inherited(InheritedResponse::Archived(None)),
        "110200",
    );
}

#[test]
fn overload_encoding_is_stable() {
    let item = NodeOverload {
        node: 1,
        cause: "c".to_owned(),
        detail: "d".to_owned(),
        rejected: 2,
        seconds_ago: 3,
    };
    assert_encoding(&NodeRequest::Overload(GetOverload), "19");
    assert_encoding(&NodeResponse::Overload(vec![item]), "150101016301640203");
}

#[test]
fn recheck_encoding_is_stable() {
    use umbel_actors::AccessChange::{All, Device, DeviceDeleted};

    let device = || umbel_core::ids::DeviceId::parse("d").unwrap();
    let request =
        crate::identity::recheck::Recheck(vec![DeviceDeleted(device()), Device(device()), All]);
    assert_encoding(&NodeRequest::Recheck(request), "1a0301016402016403");
}

#[test]
fn the_request_for_artifact_files_keeps_its_encoding() {
    assert_encoding(
        &NodeRequest::ArtifactFiles(crate::artifacts::status::ListArtifactFiles),
        "1b",
    );
}

#[test]
fn the_request_for_a_relayed_report_keeps_its_encoding() {
    let request = crate::cluster::relay::RelayReport(NodeId(2));
    assert_encoding(&NodeRequest::RelayReport(request), "1c02");
}

#[test]
fn the_request_for_the_last_change_keeps_its_encoding() {
    let request = crate::cluster::repair::GetLastChange(ShardId(2));
    assert_encoding(&NodeRequest::LastChange(request), "1d02");
}

#[test]
fn the_request_for_lost_changes_keeps_its_encoding() {
    assert_encoding(&NodeRequest::RuleLoss(crate::rules::GetRuleLoss), "1e");
}

#[test]
fn the_request_for_local_history_keeps_its_encoding() {
    let query = umbel_history::Query::FirstChanges {
        devices: umbel_history::Devices::Named(Vec::new()),
        after: NOW,
    };
    let request = crate::history::service::QueryLocalHistory(Box::new(query));
    assert_encoding(&NodeRequest::LocalHistory(request), "1f03000006");
}

#[test]
fn the_erasure_requests_keep_their_encoding() {
    use crate::history::erasure::rpc::{AnnounceErasure, GetPurged};

    let erasure = umbel_core::streams::Erasure {
        number: 4,
        device: umbel_core::ids::DeviceId::parse("a").unwrap(),
        cutoff: Timestamp::from_millis(5),
    };
    assert_encoding(
        &NodeRequest::AnnounceErasure(AnnounceErasure(erasure)),
        "2004016105",
    );
    assert_encoding(
        &NodeRequest::Purged(GetPurged {
            origin: NodeId(2),
            covers_clickhouse: true,
        }),
        "210201",
    );
}

#[test]
fn the_scrub_request_keeps_its_encoding() {
    use umbel_core::streams::ScrubStep;

    use crate::history::erasure::scrub::ScrubNode;

    let request = ScrubNode {
        step: ScrubStep::Rewrite,
        applied_indexes: [(2, 3)].into(),
        cutoff: Timestamp::from_millis(5),
    };
    assert_encoding(&NodeRequest::Scrub(request), "230101020305");
}

#[test]
fn a_session_list_keeps_its_encoding() {
    use crate::clients::rpc::{ListClients, ListSessions};

    let (after, limit) = (None, 3);
    let request = ListSessions(ListClients { after, limit });
    assert_encoding(&NodeRequest::Sessions(request), "240003");
    let reply = (Vec::new(), vec![ShardId(2)]);
    assert_encoding(&NodeResponse::Sessions(reply), "1a000102");
}

#[test]
fn a_recheck_of_customers_keeps_its_encoding() {
    let request = crate::customers::RecheckCustomers(client().as_device().expect("a device ID"));
    assert_encoding(&NodeRequest::RecheckCustomers(request), "250161");
}
