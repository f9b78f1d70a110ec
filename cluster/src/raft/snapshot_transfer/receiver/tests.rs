//! Tests that a received snapshot is stored before the log that it replaces is cleared.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{sync::watch, time::timeout};
use umbel_storage::{
    Pairs, ReadError, Table, Write,
    log::{GroupId, GroupLog, Meta},
    memory::{MemoryLog, MemoryState},
    state::{AppliedMark, Health, State},
};

use super::*;
use crate::{
    codec::Batch,
    config::Config,
    raft::group::{GroupDeps, StartMode},
};

const SHARD: ShardId = ShardId(5);
const GROUP: GroupId = GroupId(5);
const TEST_TIMEOUT: Duration = Duration::from_mins(1);
/// Long enough for a premature purge to happen.
const ADOPT_DELAY: Duration = Duration::from_millis(500);

/// A state that takes its time to adopt a snapshot, and notes whether the log was cleared meanwhile.
struct Slow {
    state: MemoryState,
    log: MemoryLog,
    was_cleared: AtomicBool,
}

impl Slow {
    fn is_cleared(&self) -> bool {
        self.log.meta(GROUP, Meta::Purged).is_some()
    }
}

impl State for Slow {
    fn adopt(&self, received: &umbel_storage::snapshot::Snapshot) -> SnapshotResult {
        let started_at = std::time::Instant::now();
        let is_first = self.state.latest_snapshot(SHARD)?.is_none();
        while is_first && started_at.elapsed() < ADOPT_DELAY && !self.is_cleared() {
            std::thread::yield_now();
        }
        if is_first && self.is_cleared() {
            self.was_cleared.store(true, Ordering::Release);
        }
        self.state.adopt(received)
    }

    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.state.get(shard, table, key)
    }
    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        self.state.scan(shard, table, prefix, after, limit)
    }
    fn apply(
        &self,
        shard: ShardId,
        index: u64,
        meta: &[u8],
        writes: &[Write],
    ) -> Result<(), StateError> {
        self.state.apply(shard, index, meta, writes)
    }
    fn applied(&self, shard: ShardId) -> Result<AppliedMark, StateError> {
        self.state.applied(shard)
    }
    fn checkpoint(&self, shard: ShardId) -> Result<AppliedMark, StateError> {
        self.state.checkpoint(shard)
    }
    fn snapshot(&self, shard: ShardId) -> SnapshotResult {
        self.state.snapshot(shard)
    }
    fn latest_snapshot(
        &self,
        shard: ShardId,
    ) -> Result<Option<umbel_storage::snapshot::Snapshot>, StateError> {
        self.state.latest_snapshot(shard)
    }
    fn begin_receive(&self, shard: ShardId, id: u64) -> Result<u64, StateError> {
        self.state.begin_receive(shard, id)
    }
    fn receive(
        &self,
        shard: ShardId,
        id: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, StateError> {
        self.state.receive(shard, id, offset, bytes)
    }
    fn finish_receive(&self, shard: ShardId, id: u64) -> SnapshotResult {
        self.state.finish_receive(shard, id)
    }
    fn restore(&self, snapshot: &umbel_storage::snapshot::Snapshot) -> Result<(), StateError> {
        self.state.restore(snapshot)
    }
    fn drop_shard(&self, shard: ShardId) -> Result<(), StateError> {
        self.state.drop_shard(shard)
    }
    fn erase(&self, shard: ShardId) -> Result<(), StateError> {
        self.state.erase(shard)
    }
    fn health(&self, shard: ShardId) -> Health {
        self.state.health(shard)
    }
    fn damaged(&self) -> Vec<ShardId> {
        self.state.damaged()
    }
    fn quarantine(&self, shard: ShardId, detail: &str) {
        self.state.quarantine(shard, detail);
    }
    fn scrub(&self, rows_max: usize) -> bool {
        self.state.scrub(rows_max)
    }
    fn size_bytes(&self) -> u64 {
        self.state.size_bytes()
    }
}

type SnapshotResult = Result<umbel_storage::snapshot::Snapshot, StateError>;

async fn start(node: u64, log: &MemoryLog, state: Arc<dyn State>, mode: StartMode) -> Arc<Group> {
    let deps = GroupDeps {
        log: Arc::new(log.clone()),
        state,
        on_fatal: Arc::new(|reason| panic!("{reason}")),
        config: Arc::new(Config::new(NodeId(node), 64)),
        mux: None,
        transfer_hook: Arc::default(),
    };
    let group = Group::start(SHARD, deps, mode, watch::Sender::new(0)).await;
    Arc::new(group.expect("starts"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_received_snapshot_is_in_place_before_the_log_is_cleared() {
    let leader = start(
        1,
        &MemoryLog::new(),
        Arc::new(MemoryState::new()),
        StartMode::SingleVoter,
    )
    .await;
    timeout(TEST_TIMEOUT, leader.wait_for_self_election())
        .await
        .expect("owned");
    let term = leader.term().expect("owned").0;
    let writes = [Write::put(Table::Device, "a", b"1".to_vec())];
    let batch = Batch::encode(term, [writes.as_slice()].into_iter()).expect("encodes");
    leader.commit(batch.into()).await.expect("committed");
    let bytes = leader
        .export_snapshot()
        .await
        .expect("taken")
        .bytes()
        .expect("read");

    let log = MemoryLog::new();
    let state = Arc::new(Slow {
        state: MemoryState::new(),
        log: log.clone(),
        was_cleared: AtomicBool::new(false),
    });
    let follower = start(
        2,
        &log,
        Arc::clone(&state) as Arc<dyn State>,
        StartMode::Waiting,
    )
    .await;
    let snapshot = SnapshotRef {
        group: GROUP.0,
        id: 7,
        length: bytes.len() as u64,
    };
    assert_eq!(state.begin_receive(SHARD, snapshot.id).expect("begun"), 0);
    state
        .receive(SHARD, snapshot.id, 0, &bytes)
        .expect("received");
    let response =
        follower.finish_snapshot_transfer(NodeId(1), snapshot, Vote::new_committed(99, 1));
    let response = timeout(TEST_TIMEOUT, response).await.expect("in time");
    assert!(
        matches!(response, Ok(TransferResponse::Done(_))),
        "{response:?}"
    );
    assert!(!state.was_cleared.load(Ordering::Acquire));
    let row = state.get(SHARD, Table::Device, b"a").expect("readable");
    assert_eq!(row.as_deref(), Some(b"1".as_slice()));
}
