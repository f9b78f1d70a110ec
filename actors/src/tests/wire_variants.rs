//! Golden bytes of the variants and envelopes that the tests of the features do not cover.

use std::sync::Arc;

use bytes::Bytes;
use umbel_core::{
    controllers::{Key, Table},
    device::{DeviceRecord, Kind},
    ids::ShardId,
    rollouts::execution::Progress,
    sites::SyncSide,
    time::Timestamp,
};

use super::{client, device, wire_format::hex};
use crate::{
    DeviceView,
    certificates::rpc::CertificateResponse,
    controllers::rpc::{ControllerRequest, ControllerResponse, ReadRecords, ScanGroups},
    events::rpc::{CountEvents, EventRequest, EventResponse},
    fleet::rpc::Edit,
    heartbeats::rpc::{GetLastHeartbeat, HeartbeatRequest, HeartbeatResponse},
    lists::rpc::ListOperation,
    rollouts::rpc::RolloutResponse,
    rpc::{FleetRequest, FleetResponse},
    sites::rpc::{Job, LinkedSite, RunDeviceJob, SiteRequest, SiteResponse},
    streams::rpc::{GetStreamStatuses, StreamRequest, StreamResponse},
};

#[test]
fn remaining_requests_keep_their_bytes() {
    let shard = ShardId(4);
    let party = LinkedSite {
        site: "s".to_owned(),
        side: SyncSide::Cloud,
    };
    let patch = || Bytes::from_static(b"{}");
    let encoded = [
        hex(&Edit::Create { patch: patch() }),
        hex(&Edit::SetAttributes {
            patch: patch(),
            if_match: Some(1),
        }),
        hex(&FleetRequest::Controllers(Box::new(
            ControllerRequest::Read(ReadRecords {
                shards: vec![shard],
                keys: vec![Key::Sensor(1)],
            }),
        ))),
        hex(&ControllerRequest::Scan(ScanGroups {
            shard,
            table: Table::DeviceTypes,
            after: Some(1),
            limit: 9,
        })),
        hex(&FleetRequest::Heartbeats(Box::new(
            HeartbeatRequest::GetLast(GetLastHeartbeat {
                device: device("d"),
            }),
        ))),
        hex(&FleetRequest::Streams(Box::new(StreamRequest::Statuses(
            GetStreamStatuses,
        )))),
        hex(&FleetRequest::Events(Box::new(EventRequest::Count(
            CountEvents {
                shards: vec![shard],
                devices: Vec::new(),
                since: Timestamp::from_millis(5),
            },
        )))),
        hex(&FleetRequest::Sites(Box::new(SiteRequest::DeviceJob(
            RunDeviceJob {
                device: device("d"),
                job: Job::IsLeaving(party),
            },
        )))),
        hex(&ListOperation::Sync([("a".to_owned(), None)].into())),
    ];
    assert_eq!(
        encoded,
        [
            "00027b7d",
            "01027b7d0101",
            "21000104010202",
            "020400010209",
            "19010164",
            "1c02",
            "1f0201040005",
            "2204016404017301",
            "0501016100"
        ]
    );
}

#[test]
fn remaining_responses_keep_their_bytes() {
    let view = DeviceView {
        id: client("d"),
        record: Arc::new(DeviceRecord::new(Kind::Device, Timestamp::from_millis(5))),
        last_seen: None,
        flapping: true,
    };
    let encoded = [
        hex(&FleetResponse::Edited(Box::new(view))),
        hex(&CertificateResponse::AssignedWithSites),
        hex(&FleetResponse::Controllers(Box::new(
            ControllerResponse::Written(true),
        ))),
        hex(&ControllerResponse::Groups(Vec::new())),
        hex(&RolloutResponse::Released(())),
        hex(&RolloutResponse::Progress(vec![(
            3,
            ShardId(4),
            Progress::default(),
        )])),
        hex(&FleetResponse::Heartbeats(Box::new(
            HeartbeatResponse::Announced(()),
        ))),
        hex(&FleetResponse::Streams(Box::new(
            StreamResponse::RejectedShards(Vec::new()),
        ))),
        hex(&FleetResponse::Events(Box::new(EventResponse::Done(())))),
        hex(&FleetResponse::Sites(Box::new(SiteResponse::Done(true)))),
    ];
    assert_eq!(
        encoded,
        [
            "060164000000000500000005000000000000000001050000000001",
            "08",
            "1e0101",
            "0200",
            "01",
            "0201030400000000000000000000000000000000",
            "1602",
            "190000",
            "1c00",
            "1f0101"
        ]
    );
}
