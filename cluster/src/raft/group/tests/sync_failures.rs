//! A log whose syncs fail.

use std::ops::Range;

use umbel_storage::{
    log::{LogError, SyncStats, WriteCallback},
    space::WritePurpose,
};

use super::*;

/// A log with switchable sync failures.
struct FailingLog {
    log: MemoryLog,
    failing: AtomicBool,
    panicking: AtomicBool,
}

impl FailingLog {
    fn outcome(&self, callback: WriteCallback) -> WriteCallback {
        if self.failing.load(Ordering::Relaxed) {
            Box::new(|_| callback(Err(LogError::Failed("sync: input/output error".to_owned()))))
        } else {
            callback
        }
    }
}

impl GroupLog for FailingLog {
    fn range(&self, group: GroupId) -> Range<u64> {
        self.log.range(group)
    }
    fn read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogError> {
        self.log.read(group, range, bytes_max)
    }
    fn append(&self, group: GroupId, entries: Vec<(u64, Bytes)>, callback: WriteCallback) {
        assert!(!self.panicking.load(Ordering::Relaxed), "deliberate panic");
        self.log.append(group, entries, self.outcome(callback));
    }
    fn truncate(&self, group: GroupId, since: u64, callback: WriteCallback) {
        self.log.truncate(group, since, self.outcome(callback));
    }
    fn purge(&self, group: GroupId, last_index: u64, purged: Bytes, callback: WriteCallback) {
        self.log
            .purge(group, last_index, purged, self.outcome(callback));
    }
    fn meta(&self, group: GroupId, key: Meta) -> Option<Bytes> {
        self.log.meta(group, key)
    }
    fn set_meta(&self, group: GroupId, key: Meta, value: Bytes, callback: WriteCallback) {
        self.log.set_meta(group, key, value, self.outcome(callback));
    }
    fn remove(&self, group: GroupId, callback: WriteCallback) {
        self.log.remove(group, self.outcome(callback));
    }
    fn admits(&self, purpose: WritePurpose) -> Result<(), LogError> {
        self.log.admits(purpose)
    }
    fn sync_stats(&self) -> SyncStats {
        self.log.sync_stats()
    }
    fn groups_to_purge(&self) -> Vec<GroupId> {
        self.log.groups_to_purge()
    }
}

/// F13.
#[tokio::test]
async fn a_failed_sync_ends_the_node_and_acknowledges_nothing() {
    let node = Node::new();
    let log = Arc::new(FailingLog {
        log: node.log.clone(),
        failing: false.into(),
        panicking: false.into(),
    });
    let parts = GroupDeps {
        log: Arc::clone(&log) as _,
        ..node.parts(NodeId(1))
    };
    let group = start(parts).await.expect("starts");
    timeout(TEST_TIMEOUT, group.wait_for_self_election())
        .await
        .expect("owns the shard");
    let term = group.term().expect("owned").0;

    log.failing.store(true, Ordering::Relaxed);
    assert_eq!(
        group.commit(batch(term, "a")).await,
        Err(ProposeError::Unknown)
    );
    let fatal = node.fatal.lock().clone();
    assert!(
        fatal[0].contains("shard 5: the log failed: sync: input/output error"),
        "{fatal:?}"
    );
    assert_eq!(node.row("a"), None);
    assert_eq!(
        group.commit(batch(term, "b")).await,
        Err(ProposeError::Unknown),
        "never retried"
    );
}

/// A panicked core reports no error. Without a quarantine, a sole voter would trust its lease
/// forever.
#[tokio::test]
async fn a_core_that_panics_quarantines_the_shard() {
    let node = Node::new();
    let log = Arc::new(FailingLog {
        log: node.log.clone(),
        failing: false.into(),
        panicking: false.into(),
    });
    let deps = GroupDeps {
        log: Arc::clone(&log) as _,
        ..node.parts(NodeId(1))
    };
    let group = start(deps).await.expect("starts");
    timeout(TEST_TIMEOUT, group.wait_for_self_election())
        .await
        .expect("owns the shard");
    let term = group.term().expect("owned").0;

    log.panicking.store(true, Ordering::Relaxed);
    assert_eq!(
        group.commit(batch(term, "a")).await,
        Err(ProposeError::Unknown)
    );
    assert_eq!(group.term(), None);
    let reason = group.quarantined().expect("quarantined");
    assert!(reason.contains("ended"), "{reason}");
    group.shutdown().await;
}
