//! Golden bytes of the variants and envelopes that the tests of the features do not cover.

use std::sync::Arc;

use bytes::Bytes;
use umbel_core::{
    controller::{Key, Table},
    device::{DeviceRecord, Kind},
    execution::Progress,
    ids::ShardId,
    site_sync::End,
    time::Timestamp,
};

use super::{client, device, wire::hex};
use crate::{
    DeviceView,
    remote::{Answer, Edit, Verb},
};

#[test]
fn remaining_requests_keep_their_bytes() {
    let shard = ShardId(4);
    let party = crate::remote::site_sync::Party {
        site: "s".to_owned(),
        end: End::Cloud,
    };
    let patch = || Bytes::from_static(b"{}");
    let encoded = [
        hex(&Edit::Create { patch: patch() }),
        hex(&Edit::SetAttributes {
            patch: patch(),
            if_match: Some(1),
        }),
        hex(&Verb::Controllers(Box::new(
            crate::remote::controllers::Ask::Read(vec![shard], vec![Key::Sensor(1)]),
        ))),
        hex(&crate::remote::controllers::Ask::Scan {
            shard,
            table: Table::DeviceTypes,
            after: Some(1),
            limit: 9,
        }),
        hex(&Verb::Heartbeats(Box::new(
            crate::remote::heartbeats::Ask::Last(device("d")),
        ))),
        hex(&Verb::Reports(Box::new(
            crate::remote::reports::Ask::Statuses,
        ))),
        hex(&Verb::Events(Box::new(crate::remote::events::Ask::Counts(
            vec![shard],
            Vec::new(),
            Timestamp::from_millis(5),
        )))),
        hex(&Verb::Sites(Box::new(
            crate::remote::site_sync::Ask::Device(
                device("d"),
                crate::remote::site_sync::Job::IsLeaving(party),
            ),
        ))),
        hex(&crate::remote::list_sync::Request::Sync(
            [("a".to_owned(), None)].into(),
        )),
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
        hex(&Answer::Edited(Box::new(view))),
        hex(&crate::remote::certificates::Told::Followed),
        hex(&Answer::Controllers(Box::new(
            crate::remote::controllers::Told::Written(true),
        ))),
        hex(&crate::remote::controllers::Told::Groups(Vec::new())),
        hex(&crate::remote::executions::Told::Released),
        hex(&crate::remote::executions::Told::Progress(vec![(
            3,
            ShardId(4),
            Progress::default(),
        )])),
        hex(&Answer::Heartbeats(Box::new(
            crate::remote::heartbeats::Told::Announced,
        ))),
        hex(&Answer::Reports(Box::new(
            crate::remote::reports::Told::TakenBut(Vec::new()),
        ))),
        hex(&Answer::Events(Box::new(crate::remote::events::Told::Done))),
        hex(&Answer::Sites(Box::new(
            crate::remote::site_sync::Told::Done(true),
        ))),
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
