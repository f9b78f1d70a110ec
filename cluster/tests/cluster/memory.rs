//! Shards on the in-memory stores: ordering, fencing, rejections and restarts.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::timeout;
use umbel_cluster::{Config, Role, Shards, StartError, check_map_replica, force_sole_voter};
use umbel_core::ids::{NodeId, ShardId, Term};
use umbel_storage::{
    Ledger, ProposeError, Table, Write,
    log::{GroupId, GroupLog},
    memory::{MemoryLog, MemoryState},
    state::State,
};

const TEST_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Default)]
struct Disk {
    log: Arc<MemoryLog>,
    state: Arc<MemoryState>,
    fatal: Arc<Mutex<Vec<String>>>,
}

impl Disk {
    fn new() -> Self {
        Self {
            log: Arc::new(MemoryLog::new()),
            state: Arc::new(MemoryState::new()),
            ..Self::default()
        }
    }

    async fn try_start(&self, config: Config) -> Result<Arc<Shards>, StartError> {
        let fatal = Arc::clone(&self.fatal);
        let (log, state) = (Arc::clone(&self.log), Arc::clone(&self.state));
        let fatal = Arc::new(move |message| fatal.lock().expect("lock").push(message));
        Shards::start(config, log, state, None, fatal).await
    }

    async fn start(&self, config: Config) -> Arc<Shards> {
        let shards = self.try_start(config).await.expect("shards start");
        timeout(TEST_TIMEOUT, shards.settled())
            .await
            .expect("every shard has an owner");
        shards
    }
}

fn config(shards: u16) -> Config {
    Config::new(NodeId(1), shards)
}

fn put(key: &str, value: &str) -> Vec<Write> {
    vec![Write::put(Table::Device, key, value.into())]
}

fn get(shards: &Shards, shard: ShardId, key: &str) -> Option<String> {
    let value = shards
        .get(shard, Table::Device, key.as_bytes())
        .expect("readable");
    value.map(|bytes| String::from_utf8(bytes).expect("text"))
}

fn owned(shards: &Shards, shard: ShardId) -> Term {
    shards.term(shard).expect("owned")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_means_that_a_read_sees_the_write() {
    let shards = Disk::new().start(config(4)).await;
    let shard = ShardId(2);
    let term = owned(&shards, shard);
    shards
        .propose(shard, term, put("a", "1"))
        .await
        .expect("committed");
    assert_eq!(get(&shards, shard, "a").as_deref(), Some("1"));
    assert_eq!(
        get(&shards, ShardId(1), "a"),
        None,
        "another shard has rows of its own"
    );
    shards.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_of_one_task_are_applied_in_their_order() {
    let shards = Disk::new().start(config(2)).await;
    let shard = ShardId(0);
    let term = owned(&shards, shard);
    let receipts: Vec<_> = (0..3000)
        .map(|number| shards.propose(shard, term, put("k", &number.to_string())))
        .collect();
    for receipt in receipts {
        receipt.await.expect("committed");
    }
    assert_eq!(get(&shards, shard, "k").as_deref(), Some("2999"));
}

/// Every timer exceeds the test timeout. The benchmark measures the speed.
#[tokio::test(flavor = "multi_thread")]
async fn sixty_four_shards_find_their_owners_without_waiting_for_a_timer() {
    let disk = Disk::new();
    for _ in ["new", "old"] {
        let mut config = config(64);
        config.heartbeat = TEST_TIMEOUT;
        config.election_min = 2 * TEST_TIMEOUT;
        config.election_max = 3 * TEST_TIMEOUT;
        let shards = disk.start(config).await;
        assert!(shards.status().iter().all(|status| status.term.is_some()));
        shards.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_answers_busy_at_once_and_recovers() {
    let disk = Disk::new();
    let mut config = config(1);
    config.limits.queue_commands_max = 8;
    let shards = disk.start(config).await;
    let term = owned(&shards, ShardId(0));
    disk.log.hold();
    // One entry goes in flight, and then the queue fills.
    let mut receipts = Vec::new();
    let refused = loop {
        let mut receipt = shards.propose(ShardId(0), term, put("k", "v"));
        match timeout(Duration::ZERO, &mut receipt).await {
            Ok(outcome) => break outcome,
            Err(_) => receipts.push(receipt),
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(refused, Err(ProposeError::Busy));
    assert!(receipts.len() <= 16, "bounded: {}", receipts.len());
    disk.log.release();
    for receipt in receipts {
        receipt.await.expect("what was accepted is committed");
    }
    shards
        .propose(ShardId(0), term, put("k", "v"))
        .await
        .expect("the queue has space again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_rejects_writes_serves_reads_and_recovers() {
    let disk = Disk::new();
    let shards = disk.start(config(1)).await;
    let term = owned(&shards, ShardId(0));
    shards
        .propose(ShardId(0), term, put("a", "1"))
        .await
        .expect("committed");
    disk.log.set_full(true);
    let refused = shards.propose(ShardId(0), term, put("a", "2")).await;
    assert_eq!(refused, Err(ProposeError::StorageFull));
    assert_eq!(get(&shards, ShardId(0), "a").as_deref(), Some("1"));
    disk.log.set_full(false);
    shards
        .propose(ShardId(0), term, put("a", "3"))
        .await
        .expect("without a restart");
    assert_eq!(shards.term(ShardId(0)), Some(term), "without a new owner");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_proposals_are_rejected_with_a_reason() {
    let shards = Disk::new().start(config(1)).await;
    let shard = ShardId(0);
    let term = owned(&shards, shard);
    let large = vec![Write::put(Table::Device, "k", vec![0; 4 << 20])];
    assert_eq!(
        shards.propose(shard, term, large).await,
        Err(ProposeError::TooLarge)
    );
    assert_eq!(
        shards.propose(shard, Term(term.0 - 1), put("k", "")).await,
        Err(ProposeError::NotOwner)
    );
    assert_eq!(
        shards.propose(ShardId(1), term, put("k", "")).await,
        Err(ProposeError::NotOwner)
    );
    assert!(shards.get(ShardId(1), Table::Device, b"k").is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_drains_the_queue_and_rejects_new_proposals() {
    let disk = Disk::new();
    let shards = disk.start(config(2)).await;
    let term = owned(&shards, ShardId(1));
    let receipts: Vec<_> = (0..100)
        .map(|n| shards.propose(ShardId(1), term, put(&format!("{n}"), "v")))
        .collect();
    shards.shutdown().await;
    for receipt in receipts {
        receipt.await.expect("served before the stop");
    }
    let late = shards.propose(ShardId(1), term, put("late", "v")).await;
    assert_eq!(late, Err(ProposeError::Unknown));
    shards.shutdown().await;

    let shards = disk.start(config(2)).await;
    assert_eq!(get(&shards, ShardId(1), "99").as_deref(), Some("v"));
    assert_eq!(get(&shards, ShardId(1), "late"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_found_damaged_while_running_are_rebuilt() {
    let disk = Disk::new();
    let mut config = config(2);
    config.snapshots.check_interval = Duration::from_millis(10);
    let shards = disk.start(config).await;
    let (healthy, broken) = (ShardId(0), ShardId(1));
    let term = owned(&shards, broken);
    shards
        .propose(broken, term, put("a", "1"))
        .await
        .expect("committed");

    disk.state.quarantine(broken, "a bit fell over");
    let new_term = eventually(|| shards.term(broken).filter(|new_term| *new_term != term)).await;
    assert!(new_term > term, "a rebuilt shard has another owner's term");
    assert_eq!(get(&shards, broken, "a").as_deref(), Some("1"));
    shards
        .propose(broken, new_term, put("a", "2"))
        .await
        .expect("committed");
    assert_eq!(
        shards.propose(broken, term, put("a", "3")).await,
        Err(ProposeError::NotOwner)
    );
    assert!(shards.term(healthy).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_cannot_start_is_named_and_the_others_serve() {
    let disk = Disk::new();
    disk.start(config(3)).await.shutdown().await;
    let newer = vec![(disk.log.range(GroupId(1)).end, vec![9].into())];
    disk.log.append(GroupId(1), newer, Box::new(drop));

    let shards = disk.start(config(3)).await;
    let status = shards.status();
    let reason = status[1].quarantined.as_deref().expect("quarantined");
    assert!(reason.contains("format 9"), "{reason}");
    assert_eq!(status[1].role, Role::Stopped);
    let refused = shards.propose(ShardId(1), Term(1), put("k", "v")).await;
    assert_eq!(refused, Err(ProposeError::Quarantined));
    assert!(
        shards.get(ShardId(1), Table::Device, b"k").is_err(),
        "never served"
    );

    for shard in [ShardId(0), ShardId(2)] {
        let term = owned(&shards, shard);
        shards
            .propose(shard, term, put("k", "v"))
            .await
            .expect("committed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_a_busy_shard_is_replaced_by_snapshots() {
    let disk = Disk::new();
    let mut config = config(1);
    config.snapshots.check_interval = Duration::from_millis(5);
    config.snapshots.entries = 20;
    config.snapshots.tail_entries = 4;
    let shards = disk.start(config).await;
    let term = owned(&shards, ShardId(0));
    eventually_async(|| async {
        shards
            .propose(ShardId(0), term, put("k", "v"))
            .await
            .expect("committed");
        (disk.log.range(GroupId(0)).start > 40).then_some(())
    })
    .await;
    let status = shards.status().remove(0);
    assert!(
        status.snapshot.is_some_and(|index| index > 40),
        "{status:?}"
    );
}

async fn eventually<T>(mut condition: impl FnMut() -> Option<T>) -> T {
    eventually_async(|| std::future::ready(condition())).await
}

async fn eventually_async<T, F: Future<Output = Option<T>>>(mut condition: impl FnMut() -> F) -> T {
    timeout(TEST_TIMEOUT, async {
        loop {
            if let Some(found) = condition().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await
    .expect("in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_another_node_or_another_number_of_shards_is_refused() {
    let disk = Disk::new();
    disk.start(config(2)).await.shutdown().await;
    for (wrong_config, expected_text) in [
        (
            Config::new(NodeId(1), 3),
            "node 1 of a cluster with 3 shards",
        ),
        (
            Config::new(NodeId(2), 2),
            "node 2 of a cluster with 2 shards",
        ),
    ] {
        let error = disk
            .try_start(wrong_config)
            .await
            .err()
            .expect("refused")
            .to_string();
        assert!(
            error.contains("belongs to node 1 of a cluster with 2 shards"),
            "{error}"
        );
        assert!(error.contains(expected_text), "{error}");
    }
    disk.start(config(2)).await;
}

/// Disaster recovery saves the other shards when one is damaged.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_shard_does_not_keep_a_node_from_claiming_the_others() {
    let disk = Disk::new();
    let shards = disk.start(config(3)).await;
    shards.bootstrap().await.expect("with the map");
    shards.settled().await;
    shards.shutdown().await;
    let (damaged, intact) = (GroupId(1), [GroupId(0), GroupId(2)]);
    let end = |group| disk.log.range(group).end;
    let bytes = b"no entry".as_slice().into();
    disk.log
        .append(damaged, vec![(end(damaged), bytes)], Box::new(|_| {}));
    let before = intact.map(end);
    let log: Arc<dyn GroupLog> = Arc::clone(&disk.log) as _;
    let claimed = force_sole_voter(&log, disk.state.as_ref(), NodeId(1), 3)
        .await
        .expect("claimed");
    let damaged_shards: Vec<ShardId> = claimed.damaged.iter().map(|(shard, _)| *shard).collect();
    assert_eq!(damaged_shards, [ShardId(1)], "{claimed:?}");
    assert_eq!(claimed.missing, []);
    assert_eq!(intact.map(end), before.map(|end| end + 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn find_map_requires_an_intact_replica() {
    let disk = Disk::new();
    let log: Arc<dyn GroupLog> = Arc::clone(&disk.log) as _;
    let find = || check_map_replica(&log, disk.state.as_ref(), NodeId(1));
    let none = find().expect_err("nothing is there");
    assert!(none.contains("there is none"), "{none}");
    let shards = disk.start(config(1)).await;
    shards.bootstrap().await.expect("with the map");
    shards.settled().await;
    shards.shutdown().await;
    assert_eq!(find(), Ok(()));
    let map = GroupId(u64::from(ShardId::META.0));
    let rubbish = b"no entry".as_slice().into();
    let end = disk.log.range(map).end;
    disk.log.append(map, vec![(end, rubbish)], Box::new(|_| {}));
    let damaged = find().expect_err("the last entry is none");
    assert!(damaged.contains("log entry"), "{damaged}");
}
