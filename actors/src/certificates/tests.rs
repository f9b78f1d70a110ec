//! Certificates as things that are known: kept through any node, found from all, and changed once.

use std::time::Duration;

use futures_util::FutureExt as _;
use umbel_core::{
    certificates::{
        BY_FIRST_CONNECT, ByAge, Certificate, CertificateId, Conflict, Expect, Filter,
        KEPT_AFTER_END, Month, Status,
    },
    cluster::Release,
    ids::{DeviceId, ShardId, Term},
    time::Timestamp,
};
use umbel_storage::{
    codec,
    ledger::Ledger as _,
    table::{Table, Write},
};

use super::{
    expiry::Looked,
    rpc::{
        AssignCertificate, CertificateRequest, CertificateResponse, CountExpiries,
        DeleteCertificate, GetCertificate, ListCertificates, ListCertificatesByAge,
        ListDeviceCertificates, PutCertificate, RecordCertificateUses, UnassignCertificates,
    },
};
use crate::{
    CertificateError, CertificatePage, Delivery, FleetEventKind, Refused,
    ports::Clock as _,
    rpc::{FleetRequest, FleetResponse},
    tests::router::net::{Net, SHARDS},
};

fn device(number: u8) -> DeviceId {
    DeviceId::parse(&format!("cam-{}", number % 5)).expect("an id")
}

fn certificate(number: u8) -> Certificate {
    let id = CertificateId::new([number; 32]);
    Certificate {
        device: Some(device(number)),
        common_name: device(number).as_str().to_owned(),
        not_after: Timestamp::from_millis(0) + Duration::from_hours(u64::from(number) * 24 * 31),
        ..Certificate::unseen(id, Status::Active)
    }
}

async fn three() -> std::sync::Arc<Net> {
    let net = Net::new(3).await;
    net.give(ShardId(0), Some(1));
    net.give(ShardId(1), Some(2));
    net.settled().await;
    net
}

async fn keep(net: &Net, count: u8) {
    for number in 0..count {
        let router = net.router(1 + u64::from(number) % 3);
        let kept = router.put_certificate(certificate(number), Expect::Nothing);
        assert_eq!(kept.await.expect("kept").revision, 1);
    }
}

#[tokio::test]
async fn certificates_of_all_owners_are_found_by_id_by_device_and_in_pages() {
    let net = three().await;
    keep(&net, 100).await;
    let router = net.router(1);
    for number in [0, 41, 99] {
        let found = router.certificate(&certificate(number).id).await;
        assert_eq!(
            found.expect("readable").expect("known").device,
            Some(device(number))
        );
    }
    let unknown = router.certificate(&CertificateId::new([200; 32])).await;
    assert_eq!(unknown, Ok(None));
    let of = router.certificates_of(&device(3)).await.expect("readable");
    assert_eq!(of.len(), 20);
    for (filter, count) in [
        (Filter::default(), 100),
        (
            Filter {
                device: Some(device(3)),
                ..Filter::default()
            },
            20,
        ),
        (
            Filter {
                ends_before: Some(certificate(7).not_after),
                ..Filter::default()
            },
            7,
        ),
    ] {
        for limit in [1, 7, 1000] {
            let (mut ids, mut after) = (Vec::new(), None);
            loop {
                let page = router.certificates(filter.clone(), after, limit).await;
                let page = page.expect("readable");
                assert!(page.certificates.len() <= limit);
                ids.extend(page.certificates.iter().map(|one| one.id));
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            assert!(ids.len() == count && ids.is_sorted_by(|one, next| one < next));
        }
    }
    let ends = router.certificate_ends(Filter::default()).await;
    let ends = ends.expect("readable");
    assert_eq!(ends.values().sum::<u64>(), 100);
    assert_eq!(ends.get(&Month::of(Timestamp::default())), Some(&1));
}

#[tokio::test]
async fn a_change_whose_answer_was_lost_is_made_once() {
    let net = three().await;
    let router = net.router(1);
    for _ in 0..2 {
        for number in 0..8 {
            net.lose_next("certificates", || {});
            let kept = router.put_certificate(certificate(number), Expect::Nothing);
            assert_eq!(kept.await.expect("kept").revision, 1);
        }
    }
}

#[tokio::test]
async fn of_two_who_change_the_same_certificate_one_is_told() {
    let net = three().await;
    keep(&net, 1).await;
    let change = |status| {
        let certificate = Certificate {
            status,
            ..certificate(0)
        };
        async move { (status, certificate) }
    };
    let routers = [net.router(1), net.router(2)];
    let (_, one) = change(Status::Inactive).await;
    let (_, other) = change(Status::Revoked).await;
    let both = tokio::join!(
        routers[0].put_certificate(one, Expect::Revision(1)),
        routers[1].put_certificate(other, Expect::Revision(1)),
    );
    let conflict = CertificateError::Conflict(Conflict::Revision { revision: Some(2) });
    match both {
        (Ok(_), Err(error)) | (Err(error), Ok(_)) => assert_eq!(error, conflict),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn only_what_lets_nobody_in_is_forgotten() {
    let net = three().await;
    keep(&net, 1).await;
    let (router, id) = (net.router(2), certificate(0).id);
    let refused = router.delete_certificate(&id, Expect::Anything).await;
    assert_eq!(refused, Err(Conflict::Active.into()));
    let revoked = Certificate {
        status: Status::Revoked,
        ..certificate(0)
    };
    let kept = router.put_certificate(revoked, Expect::Anything).await;
    kept.expect("revoked");
    let gone = router.delete_certificate(&id, Expect::Revision(2)).await;
    assert!(gone.expect("gone").is_some());
    assert_eq!(router.certificates_of(&device(0)).await, Ok(Vec::new()));
    let again = router.delete_certificate(&id, Expect::Revision(2)).await;
    assert_eq!(again, Ok(None));
}

#[tokio::test]
async fn uses_are_noted_by_all_owners_together_and_once_an_hour() {
    let net = three().await;
    keep(&net, 20).await;
    let router = net.router(3);
    let hour = Duration::from_hours(1);
    // One of them is not known: nothing is noted, and nobody minds.
    for (at, noted) in [(1, 1), (0, 1), (2, 2)] {
        let at = Timestamp::default() + at * hour + hour / 2;
        let uses = (0..21).map(|number| (certificate(number).id, at));
        let uses: Vec<_> = uses.collect();
        let replaced = router.note_certificate_uses(&uses).await;
        assert_eq!(replaced, Ok(Vec::new()));
        for number in 0..20 {
            let known = router.certificate(&certificate(number).id).await;
            let known = known.expect("readable").expect("known");
            let noted = Some(Timestamp::default() + noted * hour);
            assert_eq!((known.last_used, known.revision), (noted, 1));
        }
    }
    let unknown = router.certificate(&certificate(20).id).await;
    assert_eq!(unknown, Ok(None));
}

async fn look_through(net: &Net, node: u64) {
    let (router, mut looked) = (net.router(node), Looked::new());
    router
        .look_through_certificates(&mut looked, Duration::ZERO)
        .await
        .expect("scanned");
}

#[tokio::test]
async fn whoever_notes_that_a_new_certificate_is_used_hears_which_one_is_over() {
    let net = three().await;
    let (old, new) = (certificate(1).id, certificate(2).id);
    let renewed = Certificate {
        replaces: Some(old),
        ..certificate(2)
    };
    let router = net.router(1);
    let kept = router.put_certificate(renewed, Expect::Nothing);
    kept.await.expect("kept");
    for _ in 0..2 {
        let uses = [(new, net.clock.wall())];
        let replaced = net.router(2).note_certificate_uses(&uses).await;
        assert_eq!(replaced, Ok(vec![(new, old)]), "until that is done");
    }
}

/// Has certificates be known that end day after day from now on.
async fn ending(net: &Net, count: u8) -> Vec<Certificate> {
    let mut known = Vec::new();
    for number in 0..count {
        let days = Duration::from_hours(24 * u64::from(number));
        let one = Certificate {
            not_after: net.clock.wall() + days,
            ..certificate(number)
        };
        let router = net.router(1);
        let kept = router.put_certificate(one, Expect::Nothing);
        known.push(kept.await.expect("kept"));
    }
    known
}

#[tokio::test]
async fn what_ends_soon_is_told_of_once_by_its_owner() {
    let net = three().await;
    let known = ending(&net, 35).await;
    let mut readers: Vec<_> = (1..=3).map(|node| net.router(node).events(None)).collect();
    for node in [1, 2, 3, 3, 2, 1] {
        look_through(&net, node).await;
    }
    let mut told = Vec::new();
    for events in &mut readers {
        while let Some(Delivery::Event(event)) = events.next().now_or_never() {
            if let FleetEventKind::Expiring { certificate, .. } = event.kind {
                told.push(certificate);
            }
        }
    }
    told.sort();
    let soon: Vec<_> = known[1..=30].iter().map(|one| one.id).collect();
    assert_eq!(told, soon, "the first has ended, the last have time");
    let topic = "$aws/events/certificates/expiring/cam-1";
    assert_eq!(net.count(topic), 6);
}

#[tokio::test]
async fn what_ended_long_ago_is_forgotten_by_its_owner_whatever_it_was_worth() {
    let net = three().await;
    let known = ending(&net, 100).await;
    let revoked = Certificate {
        status: Status::Revoked,
        ..known[3].clone()
    };
    let router = net.router(1);
    let kept = router.put_certificate(revoked, Expect::Anything);
    kept.await.expect("revoked");
    let rows = |table| {
        let shards = 0..SHARDS;
        let rows = shards.map(|shard| net.ledger.scan(ShardId(shard), table, &[], None, 1_000));
        rows.map(|rows| rows.expect("readable").len())
            .sum::<usize>()
    };
    // The tenth is so old now that it goes, too.
    let last = known[9].not_after + KEPT_AFTER_END;
    net.clock.advance(last.since(net.clock.wall()));
    for node in 1..=3 {
        look_through(&net, node).await;
    }
    assert_eq!(rows(Table::Certificate), 90);
    assert_eq!(rows(Table::CertificateOf), 90);
    let left = net.router(1).certificate(&known[10].id).await;
    assert!(left.expect("readable").is_some());
}

#[tokio::test]
async fn a_newcomer_is_forgotten_unless_somebody_activates_it_within_a_month() {
    let net = three().await;
    let router = net.router(1);
    let newcomer = |number| Certificate {
        status: Status::PendingActivation,
        origin: BY_FIRST_CONNECT.to_owned(),
        not_after: net.clock.wall() + Duration::from_hours(24 * 365),
        ..certificate(number)
    };
    let activated = Certificate {
        status: Status::Active,
        ..newcomer(2)
    };
    for wanted in [newcomer(1), newcomer(2), activated] {
        let kept = router.put_certificate(wanted, Expect::Anything).await;
        kept.expect("kept");
    }
    net.clock.advance(Duration::from_hours(24 * 31));
    for node in 1..=3 {
        look_through(&net, node).await;
    }
    assert_eq!(router.certificate(&newcomer(1).id).await, Ok(None));
    let of = router.certificates_of(&device(2)).await.expect("readable");
    assert_eq!(of.len(), 1, "whoever revokes what the device has finds it");
}

#[tokio::test]
async fn a_cluster_with_an_older_member_knows_of_no_certificates() {
    let net = Net::new(2).await;
    net.site(1).nodes.set_oldest_release(Release::FIRST);
    let router = net.router(1);
    let refused = router
        .put_certificate(certificate(0), Expect::Nothing)
        .await;
    assert_eq!(refused, Err(Refused::Unavailable.into()));
    assert_eq!(router.certificate(&certificate(0).id).await, Ok(None));
    assert_eq!(net.asked("certificates"), 0);
}

/// A row as it lies on disks since 0.2.
#[tokio::test]
async fn the_bytes_of_a_certificate_are_fixed() {
    let net = Net::new(1).await;
    net.clock.advance(Duration::from_secs(1));
    let now = net.clock.wall();
    let known = Certificate {
        issuer: Some(CertificateId::new([2; 32])),
        serial: "0a".to_owned(),
        origin: "ca".to_owned(),
        pem: "PEM".to_owned(),
        last_used: Some(Timestamp::from_millis(9)),
        ..certificate(1)
    };
    let kept = net.router(1).put_certificate(known, Expect::Nothing).await;
    let kept = kept.expect("kept");
    assert_eq!((kept.made_at, kept.changed_at), (now, now));
    let rows = |table| {
        let shards = 0..SHARDS;
        let rows = shards.flat_map(|shard| {
            let rows = net.ledger.scan(ShardId(shard), table, &[], None, 9);
            rows.expect("readable")
        });
        let rows = rows.map(|(key, value)| (hex::encode(&key), hex::encode(&value)));
        rows.collect::<Vec<_>>()
    };
    let fixed = codec::encode(
        2,
        &Certificate {
            made_at: Timestamp::from_millis(5),
            changed_at: Timestamp::from_millis(6),
            ..kept
        },
    );
    assert_eq!(hex::encode(&fixed.expect("encodes")), ROW);
    let id = "01".repeat(32);
    assert_eq!(rows(Table::Certificate)[0].0, id);
    let assigned = (format!("63616d2d3100{id}"), "01".to_owned());
    assert_eq!(rows(Table::CertificateOf), [assigned]);
}

const ROW: &str = concat!(
    "02010101010101010101010101010101010101010101010101010101010101010101",
    "010202020202020202020202020202020202020202020202020202020202020202",
    "0230610563616d2d3100fc0024a59f010563616d2d310002636105060109010350454d0000",
);

/// The rows of the first format lack what came later.
#[tokio::test]
async fn a_row_of_the_first_format_is_read() {
    let net = Net::new(1).await;
    let router = net.router(1);
    let known = router.put_certificate(certificate(1), Expect::Nothing);
    let known = known.await.expect("kept");
    let mut old = codec::encode(1, &known).expect("encodes");
    old.truncate(old.len() - 2);
    let shard = ShardId::of(&known.id.to_string(), SHARDS);
    let row = Write::put(Table::Certificate, *known.id.as_bytes(), old);
    let written = net.ledger.propose(shard, Term(1), vec![row]);
    written.await.expect("written");
    assert_eq!(net.router(1).certificate(&known.id).await, Ok(Some(known)));
}

#[test]
fn questions_about_certificates_keep_their_bytes() {
    let id = CertificateId::new([0xab; 32]);
    let small = Certificate::unseen(id, Status::Revoked);
    let shards = vec![ShardId(4)];
    let filter = Filter {
        statuses: vec![Status::Active],
        ..Filter::default()
    };
    let order = ByAge {
        is_ascending: true,
        after: None,
        limit: 9,
    };
    let asks = [
        CertificateRequest::Get(GetCertificate { id }),
        CertificateRequest::Put(PutCertificate {
            certificate: small.clone(),
            expect: Expect::Revision(3),
        }),
        CertificateRequest::Delete(DeleteCertificate {
            id,
            expect: Expect::Anything,
        }),
        CertificateRequest::Assign(AssignCertificate {
            device: device(1),
            id,
        }),
        CertificateRequest::ListOfDevice(ListDeviceCertificates { device: device(1) }),
        CertificateRequest::List(ListCertificates {
            shards: shards.clone(),
            filter: filter.clone(),
            after: Some(id),
            limit: 9,
        }),
        CertificateRequest::ListByAge(ListCertificatesByAge {
            shards: shards.clone(),
            filter: filter.clone(),
            order,
        }),
        CertificateRequest::CountExpiries(CountExpiries { shards, filter }),
        CertificateRequest::RecordUses(RecordCertificateUses {
            uses: vec![(id, Timestamp::from_millis(9))],
        }),
        CertificateRequest::Unassign(UnassignCertificates {
            pairs: vec![(device(1), id)],
        }),
    ];
    let told = [
        CertificateResponse::Found(None),
        CertificateResponse::Stored(Err(Conflict::Active)),
        CertificateResponse::Deleted(Ok(Some(small))),
        CertificateResponse::Assigned(()),
        CertificateResponse::Ids(vec![id]),
        CertificateResponse::Page(CertificatePage {
            certificates: Vec::new(),
            next: Some(id),
        }),
        CertificateResponse::Expiries(vec![(Month::of(Timestamp::default()), 7)]),
        CertificateResponse::Replaced(vec![(id, id)]),
    ];
    let asks = asks.map(|ask| FleetRequest::Certificates(Box::new(ask)));
    let told = told.map(|told| FleetResponse::Certificates(Box::new(told)));
    let asks = asks.iter().map(|ask| codec::encode(1, ask));
    let said = asks.chain(told.iter().map(|told| codec::encode(1, told)));
    let one = "ab".repeat(32);
    let said = said.map(|said| hex::encode(&said.expect("encodes")[1..]).replace(&one, "ID"));
    let said: Vec<_> = said.collect();
    assert_eq!(said, MESSAGES, "{said:#?}");
}

const MESSAGES: [&str; 18] = [
    "1600ID",
    "1601ID0300000000fd18fcffffe7030000000000000000000000000203",
    "1602ID00",
    "16030563616d2d31ID",
    "16040563616d2d31",
    "160501040101000000000001ID09",
    "1609010401010000000000010009",
    "1606010401010000000000",
    "160701ID09",
    "1608010563616d2d31ID",
    "130000",
    "13010103",
    "13020001ID0300000000fd18fcffffe703000000000000000000000000",
    "1303",
    "130401ID",
    "13050001ID",
    "130601fb640f0107",
    "130701IDID",
];
