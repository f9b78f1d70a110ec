mod erased;
mod readers;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::{
    access::AccessScope,
    changes::{
        Author, AuthorKind, Change, ChangeRecord, Consumer, Cursor, LogId, LoggedMessage,
        ReadScope, RecordId,
    },
    device::DisconnectReason,
    ids::{Name, ShardId, Term},
    message::{Message, Qos},
    query::Query,
    shadow::{ShadowKind, StoredShadow, Verb},
    time::Timestamp,
};
use umbel_storage::{Ledger as _, ProposeError, Table, change_log, memory::MemoryLedger, versions};

use super::{
    ChangeLog, ChangeLogConfig, Confirmation, Consumers, FeedError, Start, retention, rows, rpc,
};
use crate::{
    Config, caller,
    ports::BoxFuture,
    rpc::WireRequest as _,
    tests::{
        Fixture, TEST_TIMEOUT, client, device, eventually, fast_config, request,
        router::net::TestCluster, wire_format::hex,
    },
};

const REPORT: &str = r#"{"state":{"reported":{"a":1}}}"#;
const SHARD: ShardId = ShardId(0);

async fn one_shard(bytes_max: u64) -> Fixture {
    let mut config = fast_config();
    config.changes.bytes_max = bytes_max;
    Fixture::with_ledger(MemoryLedger::new(1), config, Arc::default()).await
}

fn log(world: &Fixture) -> ChangeLog {
    world.router.change_log().unwrap()
}

async fn now(world: &Fixture) -> Cursor {
    log(world).cursor(Start::Now).await.unwrap()
}

async fn report(world: &Fixture, id: &str, times: usize) {
    for _ in 0..times {
        world.update(id, REPORT).await.unwrap();
    }
}

/// Reads to the end in small pages, and describes each record.
async fn read_as(
    log: &ChangeLog,
    cursor: &Cursor,
    scope: &ReadScope,
) -> Result<Vec<String>, FeedError> {
    let mut cursor = cursor.clone();
    let mut lines = Vec::new();
    loop {
        let page = log.read(&cursor, scope, 2).await?;
        assert!(page.entries.len() <= 2 && page.unavailable.is_empty());
        lines.extend(page.entries.iter().map(|entry| describe(&entry.record)));
        cursor = page.cursor;
        if !page.has_more {
            return Ok(lines);
        }
    }
}

async fn read(world: &Fixture, cursor: &Cursor) -> Result<Vec<String>, FeedError> {
    read_as(&log(world), cursor, &ReadScope::EVERYTHING).await
}

fn describe(record: &ChangeRecord) -> String {
    let change = match &record.change {
        Change::Shadow { stored, .. } => format!("v{}", stored.version),
        Change::Presence { presence, .. } => presence.as_str().to_owned(),
        Change::Attributes { revision, .. } => format!("r{revision}"),
        Change::Deleted { .. } => "deleted".to_owned(),
        Change::LeftScope => "left".to_owned(),
    };
    let Author { kind, name, .. } = &record.author;
    format!("{} {change} {}:{name}", record.client, kind.as_str())
}

fn row_count(world: &Fixture) -> usize {
    let rows = world
        .ledger
        .scan(SHARD, Table::Change, change_log::PREFIX, None, usize::MAX);
    rows.unwrap().len()
}

/// A sink on the `documents` topics.
#[derive(Default)]
struct TestSink {
    is_stale: AtomicBool,
    confirms: Arc<AtomicBool>,
    received: Mutex<Vec<(RecordId, Message)>>,
    lost: AtomicU64,
}

impl TestSink {
    fn attach(world: &Fixture) -> Arc<Self> {
        let sink = Arc::<Self>::default();
        world
            .router
            .local()
            .attach_change_consumers(Arc::clone(&sink) as _);
        sink
    }

    async fn wait_for(&self, count: usize) -> Vec<(RecordId, Message)> {
        eventually("the sink has the messages", || {
            self.received.lock().len() >= count
        })
        .await;
        self.received.lock().clone()
    }
}

fn consumer() -> Consumer {
    Consumer::Sink(Name::parse("s").unwrap())
}

impl Consumers for TestSink {
    fn matching(&self, topic: &str) -> Vec<Consumer> {
        topic
            .ends_with("/documents")
            .then(consumer)
            .into_iter()
            .collect()
    }

    fn is_ready(&self) -> bool {
        !self.is_stale.load(SeqCst)
    }

    fn deliver<'a>(
        &'a self,
        _: &'a Consumer,
        messages: Vec<(RecordId, Message)>,
    ) -> BoxFuture<'a, Confirmation> {
        self.received.lock().extend(messages);
        let confirms = Arc::clone(&self.confirms);
        Box::pin(async { Box::new(move || confirms.load(SeqCst)) as Confirmation })
    }

    fn record_loss(&self, _: &Consumer, messages: u64) {
        self.lost.fetch_add(messages, SeqCst);
    }
}

#[tokio::test]
async fn a_cursor_returns_each_change_with_its_author_after_a_crash() {
    let world = Fixture::new(fast_config()).await;
    let cursor = now(&world).await;
    let session = world.connect("d", None).await;
    report(&world, "d", 1).await;
    world
        .disconnect("d", session.epoch, DisconnectReason::ConnectionLost)
        .await
        .unwrap();

    let world = world.crash_and_restart(fast_config()).await;
    let edits = Box::pin(async {
        world
            .router
            .create_device(&device("d"), "{}".into())
            .await
            .unwrap();
        world.shadow("d", request(Verb::Delete, "")).await.unwrap();
        world
            .router
            .delete_device(&device("d"), None)
            .await
            .unwrap();
    });
    caller::with_author(Author::new(AuthorKind::User, "anna"), edits).await;

    let expected = [
        "d online device:d",
        "d r1 device:d",
        "d v1 app:tester",
        "d offline system:umbel",
        "d r2 user:anna",
        "d v2 user:anna",
        "d deleted user:anna",
    ];
    assert_eq!(read(&world, &cursor).await.unwrap(), expected);
}

#[tokio::test]
async fn the_author_and_the_cursor_pass_between_nodes() {
    let net = TestCluster::new(3).await;
    let update = |node| {
        let router = net.router(node);
        Box::pin(async move {
            router
                .shadow(&device("d"), request(Verb::Update, REPORT))
                .await
        })
    };
    let log = |node| net.router(node).change_log().unwrap();
    let cursor = log(1).cursor(Start::Oldest).await.unwrap();
    for node in 1..=3 {
        caller::with_author(Author::new(AuthorKind::User, "anna"), update(node))
            .await
            .unwrap();
    }
    let lines = read_as(&log(2), &cursor, &ReadScope::EVERYTHING).await;
    assert_eq!(
        lines.unwrap(),
        ["d v1 user:anna", "d v2 user:anna", "d v3 user:anna"]
    );
}

#[tokio::test]
async fn rejected_writes_leave_no_record_and_use_no_retention() {
    let world = one_shard(1_000).await;
    let cursor = now(&world).await;
    report(&world, "d", 1).await;
    world.ledger.inject_error(Some(ProposeError::Busy));
    for _ in 0..50 {
        world.update("d", REPORT).await.unwrap_err();
    }
    world.ledger.inject_error(None);
    report(&world, "d", 1).await;

    retention::run(world.router.local()).await.unwrap();
    assert_eq!(
        read(&world, &cursor).await.unwrap(),
        ["d v1 app:tester", "d v2 app:tester"]
    );
}

#[tokio::test]
async fn size_and_age_expire_only_the_cursors_that_would_miss_a_change() {
    let world = one_shard(1_000).await;
    let first = now(&world).await;
    report(&world, "d", 99).await;
    let recent = now(&world).await;
    report(&world, "d", 1).await;
    let current = now(&world).await;

    retention::run(world.router.local()).await.unwrap();
    assert!((5..30).contains(&row_count(&world)));
    assert_eq!(read(&world, &first).await, Err(FeedError::Expired(SHARD)));
    assert_eq!(read(&world, &recent).await.unwrap(), ["d v100 app:tester"]);

    world.clock.advance(Duration::from_hours(25));
    retention::run(world.router.local()).await.unwrap();
    assert_eq!(row_count(&world), 0);
    let world = world.crash_and_restart(fast_config()).await;
    report(&world, "d", 1).await;
    assert_eq!(read(&world, &recent).await, Err(FeedError::Expired(SHARD)));
    assert_eq!(read(&world, &current).await.unwrap(), ["d v101 app:tester"]);
}

#[tokio::test]
async fn a_repair_or_an_unlogged_change_invalidates_a_cursor() {
    let world = one_shard(1_000).await;
    let cursor = now(&world).await;
    let repair = vec![versions::put_floor(1_000).unwrap()];
    world.ledger.propose(SHARD, Term(1), repair).await.unwrap();
    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(read(&world, &cursor).await, Err(FeedError::Foreign));

    let cursor = now(&world).await;
    let changes = ChangeLogConfig {
        is_enabled: false,
        ..ChangeLogConfig::default()
    };
    let world = world
        .crash_and_restart(Config {
            changes,
            ..fast_config()
        })
        .await;
    report(&world, "d", 1).await;
    assert_eq!(row_count(&world), 0);
    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(read(&world, &cursor).await, Err(FeedError::Foreign));
}

#[tokio::test]
async fn a_scope_hides_other_devices_and_predecessors_and_reports_departures() {
    let world = one_shard(1 << 20).await;
    let router = &world.router;
    let site = |site: &str| format!(r#"{{"site":"{site}"}}"#).into();
    let devices = [
        ("own", "hq"),
        ("moved", "hq"),
        ("gone", "hq"),
        ("reused", "plant"),
    ];
    for (id, at) in devices {
        router.create_device(&device(id), site(at)).await.unwrap();
    }
    let cursor = now(&world).await;
    for (id, _) in devices {
        report(&world, id, 1).await;
    }
    router
        .set_attributes(&device("moved"), site("plant"), None)
        .await
        .unwrap();
    for id in ["gone", "reused"] {
        router.delete_device(&device(id), None).await.unwrap();
    }

    let hq = AccessScope::Devices(Query::parse("site:hq").unwrap());
    let scope = ReadScope {
        shadows: hq.clone(),
        devices: hq,
    };
    let mut export = log(&world).export().await.unwrap();
    let shadows = export.next_page(&scope).await.unwrap().unwrap();
    assert_eq!((shadows.len(), &shadows[0].device), (1, &client("own")));

    world.clock.advance(Duration::from_secs(1));
    router
        .create_device(&device("reused"), site("hq"))
        .await
        .unwrap();
    let expected = [
        "own v1 app:tester",
        "moved left system:umbel",
        "gone deleted system:umbel",
        "reused never system:umbel",
        "reused r1 system:umbel",
    ];
    assert_eq!(
        read_as(&log(&world), &cursor, &scope).await.unwrap(),
        expected
    );
}

#[tokio::test]
async fn the_next_owner_repeats_unconfirmed_messages_with_the_same_ids() {
    let world = one_shard(1 << 20).await;
    let sink = TestSink::attach(&world);
    report(&world, "d", 3).await;
    let messages = sink.wait_for(3).await;
    assert!(messages.is_sorted_by(|(a, _), (b, _)| a.offset < b.offset));

    let world = world.crash_and_restart(fast_config()).await;
    let sink = TestSink::attach(&world);
    let _retention = world.router.local().spawn_change_retention();
    assert_eq!(sink.wait_for(3).await, messages);

    sink.confirms.store(true, SeqCst);
    world.router.local().drain_changes(TEST_TIMEOUT).await;
    let row = world.ledger.get(
        SHARD,
        Table::Change,
        &rows::consumer_key(&consumer()).unwrap(),
    );
    assert_eq!(row.unwrap(), None);
}

#[tokio::test]
async fn a_stalled_consumer_blocks_no_write_and_its_losses_are_counted() {
    let world = one_shard(4_000).await;
    let sink = TestSink::attach(&world);
    sink.is_stale.store(true, SeqCst);
    report(&world, "d", 50).await;
    retention::run(world.router.local()).await.unwrap();
    let lost = usize::try_from(sink.lost.load(SeqCst)).unwrap();
    assert!((1..50).contains(&lost));

    sink.is_stale.store(false, SeqCst);
    assert_eq!(sink.wait_for(50 - lost).await.len(), 50 - lost);
}

#[test]
fn records_and_requests_keep_their_bytes() {
    let at = Timestamp::from_millis(5);
    let message = Message::from_cluster("t".to_owned(), "p".into(), Qos::AtLeastOnce, at);
    let record = ChangeRecord {
        at,
        client: client("d"),
        device_created_at: Some(at),
        device_revision: 7,
        author: Author::new(AuthorKind::User, "a"),
        change: Change::Shadow {
            kind: ShadowKind::Classic,
            stored: StoredShadow::default(),
        },
        messages: vec![LoggedMessage::new(&message, vec![consumer()])],
    };
    assert_eq!(
        hex(&record),
        concat!("050164010507010161", "0000000000", "01010001730174017000")
    );
    assert_eq!(rows::consumer_key(&consumer()).unwrap(), b"c\x01\x00\x01s");

    let read = rpc::ReadChanges {
        positions: vec![(ShardId(4), LogId(1).at(3))],
        scope: ReadScope::EVERYTHING,
        limit: 9,
    };
    assert_eq!(hex(&read.into_request()), "290101040203020209");
}
