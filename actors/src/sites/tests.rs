//! Golden bytes of site sync rows and RPCs.

use serde::Serialize;
use umbel_core::{
    certificates::CertificateId,
    ids::ShardId,
    shadow::ShadowKind,
    sites::{
        Backlog, CloudEndpoint, Conflict, ConflictReason, ConflictingWrite, FieldConflict,
        Invitation, Link, Replica, Role, SyncItem, SyncSide, content,
    },
    time::Timestamp,
};
use umbel_storage::{
    codec,
    table::{Operation, Write},
};

use super::{
    rows::{OutboxEntry, StoredReplica},
    rpc::{
        Change, CollectDeletionsLast, ConflictPage, CountBacklog, GetLinks, HasSynced, Incoming,
        Job, LinkedSite, LogConflict, OutboxBatch, RunDeviceJob, RunShardTask, RunSiteJob,
        SiteRequest, SiteResponse, SwapLink, Task, Ticket, Verdict,
    },
    state::SiteMark,
};
use crate::tests::device;

const NOW: Timestamp = Timestamp::from_millis(5);

fn hex(value: &impl Serialize) -> String {
    hex::encode(codec::encode(1, value).unwrap())
}

fn replica() -> Replica {
    let mut replica = Replica::default();
    replica.observe(Some(&content::encode_value(&1, None)), SyncSide::Cloud, NOW);
    replica
}

fn conflict() -> Conflict {
    let side = |end, value| ConflictingWrite {
        side: end,
        at: NOW,
        value,
    };
    let clash = FieldConflict {
        pointer: "/m".to_owned(),
        reason: ConflictReason::CloudOwns,
        winner: side(SyncSide::Cloud, Some("1".to_owned())),
        loser: side(SyncSide::Site, None),
    };
    Conflict::new(
        &SyncItem::Resource("k".to_owned(), "n".to_owned()),
        clash,
        NOW,
    )
}

#[test]
fn membership_request_encoding_is_stable() {
    let request = SiteRequest::HasSynced(HasSynced {
        site: "s".to_owned(),
        device: device("d"),
    });
    assert_eq!(hex(&request), "010701730164");
}

#[test]
fn collect_request_encoding_is_stable() {
    let request = SiteRequest::CollectDeletionsLast(CollectDeletionsLast {
        shards: vec![ShardId(4)],
        link: LinkedSite {
            site: "s".to_owned(),
            side: SyncSide::Cloud,
        },
        bytes_max: 7,
    });
    assert_eq!(hex(&request), "0109010401730107");
}

#[test]
fn site_row_encoding_is_stable() {
    let invitation = Some(Invitation {
        digest: [1; 32],
        expires_at: NOW,
    });
    let cloud = CloudEndpoint {
        urls: vec!["u".to_owned()],
        ca: None,
        secret: "s".to_owned(),
    };
    let items = [
        SyncItem::Device(device("d")),
        SyncItem::Shadow(device("d"), ShadowKind::Classic),
        SyncItem::Presence(device("d")),
        SyncItem::Certificate(None, CertificateId::new([2; 32])),
        SyncItem::Ban(device("d")),
        SyncItem::Entry("l".to_owned(), "e".to_owned()),
    ];
    let mut all = vec![
        hex(&Link::new(
            Role::Cloud {
                invitation,
                credential: None,
            },
            NOW,
        )),
        hex(&Link::new(Role::Site(cloud), NOW)),
        hex(&SiteMark {
            side: SyncSide::Cloud,
            full_sync_generation: 3,
            is_silent: true,
            is_propagated: false,
        }),
        hex(&StoredReplica {
            item: SyncItem::Ban(device("d")),
            replica: replica(),
            queued_at: 6,
        }),
        hex(&conflict()),
    ];
    let others = [
        OutboxEntry::Review(SyncItem::Device(device("d"))),
        OutboxEntry::Conflict("p".to_owned()),
    ];
    for unsent in items.map(OutboxEntry::Item).iter().chain(&others) {
        let Write {
            key,
            operation: Operation::Put(value),
            ..
        } = unsent.queue("s", 6).unwrap()
        else {
            panic!("an entry is put");
        };
        all.push(format!(
            "{} {}",
            hex::encode(&key[..key.len().min(20)]),
            hex::encode(&value)
        ));
    }
    assert_eq!(all, ROWS);
}

#[test]
fn site_rpc_encoding_is_stable() {
    let (site, shards) = ("s".to_owned(), vec![ShardId(4)]);
    let link = LinkedSite {
        site: site.clone(),
        side: SyncSide::Cloud,
    };
    let (item, ticket) = (
        SyncItem::Ban(device("d")),
        Ticket {
            shard: ShardId(4),
            key: vec![9],
        },
    );
    let tasks = vec![
        Task::StartTracking(1),
        Task::SetSilent(true),
        Task::Forget,
        Task::Collect(2),
        Task::Settle(vec![(ticket.clone(), Verdict::Unknown)]),
        Task::Conflicts(None, Some(device("d")), 3),
    ];
    let incoming = Incoming {
        item: item.clone(),
        replica: replica(),
        version: 7,
        protected_fields: ["g".to_owned()].into(),
    };
    let jobs = vec![
        Job::Receive(link.clone(), Box::new(incoming)),
        Job::Review(link.clone()),
        Job::UpdatePresence(link.clone()),
        Job::Observe(item.clone(), content::encode_value(&1, Some(NOW))),
    ];
    let requests = vec![
        SiteRequest::GetLinks(GetLinks { site: None }),
        SiteRequest::SwapLink(SwapLink {
            site: site.clone(),
            links: Box::new((None, None)),
        }),
        SiteRequest::Backlog(CountBacklog {
            shards: shards.clone(),
            site: None,
            limit: 1,
        }),
        SiteRequest::ShardTask(RunShardTask {
            shards,
            link: link.clone(),
            task: Task::Forget,
        }),
        SiteRequest::DeviceJob(RunDeviceJob {
            device: device("d"),
            job: Job::UpdatePresence(link.clone()),
        }),
        SiteRequest::LogConflict(LogConflict {
            link: link.clone(),
            conflict: conflict(),
            is_local: true,
        }),
        SiteRequest::SiteJob(RunSiteJob {
            site: site.clone(),
            job: Job::UpdatePresence(link),
        }),
    ];
    let responses = vec![
        SiteResponse::Links(([].into(), 2)),
        SiteResponse::Done(true),
        SiteResponse::Backlog(
            [(
                site,
                Backlog {
                    count: 1,
                    oldest: Some(NOW),
                },
            )]
            .into(),
        ),
        SiteResponse::Collected(OutboxBatch {
            reviews: vec![(ticket.clone(), item)],
            changes: vec![(ticket, Change::Conflict(conflict()))],
            has_more: true,
        }),
        SiteResponse::Conflicts(ConflictPage::default()),
        SiteResponse::Received((Verdict::RetryLater, None)),
    ];
    assert_eq!(
        [hex(&tasks), hex(&jobs), hex(&requests), hex(&responses)],
        MESSAGES
    );
}

const ROWS: [&str; 13] = [
    "01000101010101010101010101010101010101010101010101010101010101010101010500fb2c01000005000000000000000000000000000000010000",
    "0101010175000173fb2c01000005000000000000000000000000000000010000",
    "0101030100",
    "01040164000501050105010001062f76616c756501013105010506",
    "010506016b016e022f6d070105010131000500",
    "7300010000000000000006646400 0101000164",
    "730002000000000000000664640073 010101016400",
    "730002000000000000000664640070 0101020164",
    "7300020000000000000006633032303230323032 010103000202020202020202020202020202020202020202020202020202020202020202",
    "730002000000000000000664640062 0101040164",
    "7300020000000000000006656c0065 010105016c0165",
    "7300000000000000000006646400 0100000164",
    "73000200000000000000067870 01020170",
];
const MESSAGES: [&str; 4] = [
    "010600010101020302040104010902050001016403",
    "010400017301040164000501050105010001062f76616c75650101310501050701016701017301020173010304016401062f76616c756501310105",
    "01070000010173000002010400010301040173010204016402017301050173010506016b016e022f6d0701050101310005000106017302017301",
    "0106000002010102010173010105030104010904016401040109010506016b016e022f6d07010501013100050001040000050100",
];
