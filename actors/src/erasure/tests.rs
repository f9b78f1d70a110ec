//! The erasure log. The tests of streams cover the latest values.

use umbel_core::{ids::NodeId, streams::ScrubStep, time::Timestamp};
use umbel_storage::{Table, ledger::Ledger as _};

use super::{
    LOG_SHARD,
    rpc::{AdvanceErasures, ClearDevice, ErasureRequest, ReadErasures, RecordErasure, RedactAudit},
};
use crate::tests::{device, router::net::TestCluster, wire_format::hex};

const CUTOFF: Timestamp = Timestamp::from_millis(5);

#[tokio::test]
async fn every_node_reads_all_pages_and_only_purged_erasures_expire() {
    let net = TestCluster::new(2).await;
    let writer = net.router(1);
    for (id, number) in [("a", 5), ("b", 6), ("c", 7)] {
        let erasure = writer.record_erasure(&device(id), CUTOFF).await.unwrap();
        assert_eq!(erasure.number, number);
    }

    for (purged, remaining) in [(0, 3), (5, 2), (7, 0)] {
        writer.advance_erasures(purged, u64::MAX).await.unwrap();
        for node in [1, 2] {
            let router = net.router(node);
            router.refresh_erasures().await.unwrap();
            assert_eq!(router.local().erasures().read().count(), remaining);
        }
        let rows = net.ledger.scan(LOG_SHARD, Table::Erasure, b"e", None, 10);
        assert_eq!(rows.unwrap().len(), remaining);
    }
}

#[tokio::test]
async fn row_and_rpc_encodings_are_stable() {
    let net = TestCluster::new(1).await;
    let erasure = net
        .router(1)
        .record_erasure(&device("a"), CUTOFF)
        .await
        .unwrap();
    let rows = net.ledger.scan(LOG_SHARD, Table::Erasure, &[], None, 10);
    let expected = [
        (b"e\0\0\0\0\0\0\0\x05".to_vec(), vec![1, 5, 1, b'a', 5]),
        (b"p".to_vec(), vec![1, 5, 0, 0, 0]),
    ];
    assert_eq!(rows.unwrap(), expected);

    let record = RecordErasure {
        device: device("a"),
        cutoff: CUTOFF,
    };
    let advance = AdvanceErasures {
        purged: 2,
        expired: 1,
    };
    let redact = RedactAudit {
        shard: LOG_SHARD,
        position: 5,
        before: None,
    };
    for (request, bytes) in [
        (ErasureRequest::Redact(redact), "04000500"),
        (ErasureRequest::Record(record), "00016105"),
        (ErasureRequest::Read(ReadErasures { after: 3 }), "0103"),
        (ErasureRequest::Advance(advance), "020201"),
        (ErasureRequest::Clear(ClearDevice { erasure }), "0305016105"),
    ] {
        assert_eq!(hex(&request), bytes);
    }
}

#[tokio::test]
async fn a_repeated_erasure_replaces_the_entry_and_keeps_the_latest_cutoff() {
    let net = TestCluster::new(1).await;
    for cutoff in [CUTOFF, CUTOFF, Timestamp::from_millis(1)] {
        let erasure = net.router(1).record_erasure(&device("a"), cutoff).await;
        assert_eq!(erasure.unwrap().cutoff, CUTOFF);
    }
    let rows = net.ledger.scan(LOG_SHARD, Table::Erasure, b"e", None, 10);
    assert_eq!(rows.unwrap().len(), 1);
}

#[tokio::test]
async fn the_next_owner_resumes_an_unfinished_scrub() {
    let net = TestCluster::new(2).await;
    net.set_owner(LOG_SHARD, Some(1));
    net.wait_until_served().await;
    let first = net.router(1);
    let mut scrub = first.local().resume_scrub(5).await.unwrap();
    scrub.finished.insert((ScrubStep::Compact, NodeId(2)));
    first.local().save_scrub(&scrub).await.unwrap();
    let row = net.ledger.get(LOG_SHARD, Table::Erasure, b"s").unwrap();
    assert_eq!(row, Some(vec![1, 5, 1, 0, 2]));

    net.set_owner(LOG_SHARD, Some(2));
    net.wait_until_served().await;
    let second = net.router(2);
    assert_eq!(second.local().resume_scrub(9).await, Ok(scrub));

    second.local().mark_scrubbed(5).await.unwrap();
    let following = second.local().resume_scrub(9).await.unwrap();
    assert_eq!((following.target, following.finished.len()), (9, 0));
}
