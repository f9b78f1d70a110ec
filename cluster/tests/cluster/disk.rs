//! Tests shards on the real stores: restarts, disk corruption and crash recovery.

#![expect(
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test helpers may panic, but clippy exempts only test functions"
)]

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tempfile::TempDir;
use tokio::{
    runtime::{Builder, Runtime},
    time::timeout,
};
use umbel_cluster::{Config, Shards};
use umbel_core::ids::{NodeId, ShardId, Term};
use umbel_storage::{
    Ledger, ProposeError, Table, Write, change_log,
    log::{GroupLog as _, Log, LogOptions},
    store::{StateOptions, StateStore},
};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("runtime")
}

fn config(shards: u16) -> Config {
    let mut config = Config::new(NodeId(1), shards);
    config.snapshots.check_interval = Duration::from_millis(20);
    config.snapshots.tail_entries = 4;
    config
}

fn log_options(dir: &Path) -> LogOptions {
    LogOptions::new(dir.join("log"), Arc::new(|reason| panic!("{reason}")))
}

async fn start(dir: &Path, config: Config) -> Arc<Shards> {
    start_with(&log_options(dir), dir, config).await
}

async fn start_with(log: &LogOptions, dir: &Path, config: Config) -> Arc<Shards> {
    let log = Arc::new(Log::open(log).expect("log"));
    let mut options = StateOptions::new(dir.join("state"), config.shards);
    options.defers_verification = !log.is_loss_accepted();
    let state = Arc::new(StateStore::open(&options).expect("state"));
    state.use_new_formats();
    let fatal = Arc::new(|reason| panic!("{reason}"));

    let shards = Shards::start(config, log, state, None, fatal)
        .await
        .expect("shards start");
    timeout(TEST_TIMEOUT, shards.settled())
        .await
        .expect("every shard has an owner");
    shards
}

fn owned(shards: &Shards, shard: ShardId) -> Term {
    shards.term(shard).expect("owned")
}

async fn put(shards: &Shards, shard: ShardId, key: &str, value: &str) -> Result<(), ProposeError> {
    let term = owned(shards, shard);
    shards
        .propose(
            shard,
            term,
            vec![Write::put(Table::Device, key, value.into())],
        )
        .await
}

fn get(shards: &Shards, shard: ShardId, key: &str) -> Option<String> {
    let value = shards
        .get(shard, Table::Device, key.as_bytes())
        .expect("readable");
    value.map(|bytes| String::from_utf8(bytes).expect("text"))
}

/// Runs the shards and lets the process "die": the runtime is dropped with everything in flight.
fn until_killed<T>(dir: &Path, config: Config, work: impl AsyncFnOnce(Arc<Shards>) -> T) -> T {
    let runtime = runtime();
    runtime.block_on(async {
        let shards = start(dir, config).await;
        work(shards).await
    })
}

#[test]
fn a_restart_keeps_everything_acknowledged_and_never_reuses_an_index() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut end = 0;
    let mut terms = Vec::new();
    for boot in 0..5 {
        until_killed(dir.path(), config(4), async |shards| {
            for earlier in 0..boot {
                for number in 0..40 {
                    let value = get(&shards, ShardId(3), &format!("{earlier}-{number}"));
                    assert_eq!(
                        value.as_deref(),
                        Some("v"),
                        "life {boot}: {earlier}-{number}"
                    );
                }
            }

            for number in 0..40 {
                put(&shards, ShardId(3), &format!("{boot}-{number}"), "v")
                    .await
                    .expect("committed");
            }
            let last = shards.status()[3].last_log.expect("entries");
            assert!(last >= end + 40, "index {last} after {end}");
            end = last;
            terms.push(owned(&shards, ShardId(3)));

            // In-flight writes may or may not survive the crash, and must do no harm.
            for number in 0..20 {
                let term = owned(&shards, ShardId(3));
                let write = Write::put(Table::Device, format!("late-{boot}-{number}"), vec![1]);
                drop(shards.propose(ShardId(3), term, vec![write]));
            }
        });
    }

    assert!(
        terms.is_sorted_by(|a, b| a < b),
        "a term is one ownership: {terms:?}"
    );
}

/// Checks only that no timer is involved. The benchmark measures the speed.
#[test]
fn sixty_four_shards_find_their_owners_without_waiting_for_a_timer() {
    let dir = tempfile::tempdir().expect("a directory");
    for _ in ["new", "old"] {
        let mut config = config(64);
        config.heartbeat = TEST_TIMEOUT;
        config.election_min = 2 * TEST_TIMEOUT;
        config.election_max = 3 * TEST_TIMEOUT;
        runtime().block_on(async {
            let shards = start(dir.path(), config).await;
            assert!(shards.status().iter().all(|status| status.term.is_some()));
            shards.shutdown().await;
        });
    }
}

/// Fills a shard until its log has been purged behind a snapshot, and writes a little more.
fn fill(dir: &Path) {
    let mut config = config(2);
    config.snapshots.entries = 20;
    until_killed(dir, config, async |shards| {
        timeout(TEST_TIMEOUT, async {
            let mut number = 0;
            while shards.status()[1].snapshot.is_none_or(|index| index < 60) {
                put(&shards, ShardId(1), &format!("k{number}"), "v")
                    .await
                    .expect("committed");
                put(&shards, ShardId(0), &format!("k{number}"), "v")
                    .await
                    .expect("committed");
                number += 1;
            }
        })
        .await
        .expect("snapshots are taken");
        put(&shards, ShardId(1), "after", "v")
            .await
            .expect("committed");
        shards.shutdown().await;
    });
}

fn state_files(dir: &TempDir) -> PathBuf {
    dir.path().join("state").join("sled").join("db")
}

/// F14: one byte in every page of the state's file.
#[test]
fn a_damaged_state_is_rebuilt_from_snapshots_and_log() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(dir.path());
    let mut bytes = fs::read(state_files(&dir)).expect("the state's file");
    for byte in bytes.iter_mut().step_by(512) {
        *byte ^= 0x55;
    }
    fs::write(state_files(&dir), bytes).expect("written");
    until_killed(dir.path(), config(2), async |shards| {
        for key in ["k0", "k7", "after"] {
            assert_eq!(get(&shards, ShardId(1), key).as_deref(), Some("v"), "{key}");
        }
        put(&shards, ShardId(1), "k0", "w")
            .await
            .expect("the shard accepts writes");
    });
}

#[test]
fn a_state_that_is_gone_is_rebuilt_from_snapshots_and_log() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(dir.path());
    fs::remove_dir_all(dir.path().join("state").join("sled")).expect("removed");
    until_killed(dir.path(), config(2), async |shards| {
        for (shard, key) in [(0, "k0"), (1, "k0"), (1, "after")] {
            assert_eq!(
                get(&shards, ShardId(shard), key).as_deref(),
                Some("v"),
                "{shard} {key}"
            );
        }
    });
}

/// sled keeps the applied position in a power cut, but the change log's file loses its end.
#[test]
fn f6_the_change_log_survives_the_loss_of_its_unsynced_bytes() {
    let shard = ShardId(1);
    let read = |shards: &Shards| shards.scan(shard, Table::Change, &[], None, 99).unwrap();
    // Without a snapshot the log has all rows. With one, the shard is rebuilt.
    for snapshot_entries in [1_000, 20] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(2);
        config.snapshots.entries = snapshot_entries;
        let rows = until_killed(dir.path(), config.clone(), async |shards| {
            let mut offset = 0;
            for number in 0..50 {
                let mut writes = Vec::new();
                offset = change_log::append(&mut writes, offset, &[number; 100]);
                let term = owned(&shards, shard);
                shards.propose(shard, term, writes).await.unwrap();
            }
            while snapshot_entries < 50 && shards.status()[1].snapshot.is_none() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let rows = read(&shards);
            shards.shutdown().await;
            rows
        });
        assert_eq!(rows.len(), 50);

        let segment = "state/changes/shard-00001/0000000000.segment";
        let file = fs::File::options()
            .write(true)
            .open(dir.path().join(segment));
        file.unwrap().set_len(300).unwrap();
        until_killed(dir.path(), config, async |shards| {
            assert_eq!(read(&shards), rows);
        });
    }
}

/// The start does not read this page, but the replay or a request does.
#[test]
fn f14_a_page_that_fails_after_the_start_is_rebuilt_from_snapshots_and_log() {
    let dir = tempfile::tempdir().unwrap();
    let large = "x".repeat(300 << 10);
    fill(dir.path());
    for value in [large.as_str(), "", ""] {
        until_killed(dir.path(), config(2), async |shards| {
            for number in (0..200).filter(|_| !value.is_empty()) {
                // sled reads its newest segments at each start, so more rows must follow.
                let value = if number == 50 { value } else { &value[..6_000] };
                let key = format!("m{number:03}");
                put(&shards, ShardId(1), &key, value).await.unwrap();
            }
            shards.shutdown().await;
        });
    }
    for blob in fs::read_dir(dir.path().join("state/sled/blobs")).unwrap() {
        fs::write(blob.unwrap().path(), "not a page").unwrap();
    }

    until_killed(dir.path(), config(2), async |shards| {
        let read = || shards.get(ShardId(1), Table::Device, b"m050");
        read().unwrap_err();
        let rebuilt = async {
            while read().is_err() || shards.term(ShardId(1)).is_none() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TEST_TIMEOUT, rebuilt).await.unwrap();
        assert!(read().unwrap() == Some(large.into_bytes()));
    });
}

/// F15: state and snapshot gone, log purged. No silent empty shard; the other one serves.
#[test]
fn an_unrecoverable_shard_is_reported_and_the_others_serve() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(dir.path());
    let state = dir.path().join("state");
    fs::remove_dir_all(state.join("sled")).expect("removed");
    fs::remove_file(state.join("snapshots").join("shard-00001.snapshot")).expect("removed");

    until_killed(dir.path(), config(2), async |shards| {
        let status = shards.status();
        let reason = status[1].quarantined.clone().expect("quarantined");
        assert!(reason.contains("there is no snapshot"), "{reason}");
        assert!(shards.get(ShardId(1), Table::Device, b"after").is_err());
        let refused = shards.propose(ShardId(1), Term(1), vec![]).await;
        assert_eq!(refused, Err(ProposeError::Quarantined));
        assert_eq!(status[0].quarantined, None);
        assert_eq!(get(&shards, ShardId(0), "k0").as_deref(), Some("v"));
    });
}

/// The log's last entry is lost, and the operator accepts that.
#[test]
fn an_accepted_log_loss_resumes_from_the_applied_state() {
    let dir = tempfile::tempdir().expect("a directory");
    // with a snapshot that is older than the end of the log
    fill(dir.path());
    until_killed(dir.path(), config(2), async |shards| {
        put(&shards, ShardId(1), "last", "v")
            .await
            .expect("committed");
        shards.shutdown().await;
    });
    let log = dir.path().join("log");
    let files = fs::read_dir(log.join("engine")).expect("a folder");
    let files = files.map(|file| file.expect("an entry").path());
    let last = files.filter(|path| path.extension().is_some_and(|kind| kind == "raftlog"));
    let last = fs::File::options()
        .write(true)
        .open(last.max().expect("a file"));
    let last = last.expect("writable");
    let end = last.metadata().expect("its size").len();
    last.set_len(end - 7).expect("cut");
    let error = Log::open(&log_options(dir.path())).expect_err("it has lost something");
    assert!(error.to_string().contains("high-water"), "{error}");
    fs::remove_file(log.join("high-water")).expect("removed");
    for is_state_lost in [false, true] {
        if is_state_lost {
            fs::remove_dir_all(dir.path().join("state").join("sled")).expect("removed");
        }
        until_killed(dir.path(), config(2), async |shards| {
            for status in shards.status() {
                assert_eq!(status.quarantined, None, "state lost: {is_state_lost}");
            }
            for key in ["k0", "after", "last"] {
                assert_eq!(get(&shards, ShardId(1), key).as_deref(), Some("v"), "{key}");
            }
            put(&shards, ShardId(1), "more", "v")
                .await
                .expect("the shard accepts writes");
            shards.shutdown().await;
        });
    }
}

/// A snapshot with a flipped bit is rejected and named in the error.
#[test]
fn a_damaged_snapshot_is_not_restored() {
    let dir = tempfile::tempdir().expect("a directory");
    fill(dir.path());
    let state = dir.path().join("state");
    fs::remove_dir_all(state.join("sled")).expect("removed");

    let path = state.join("snapshots").join("shard-00001.snapshot");
    let mut bytes = fs::read(&path).expect("snapshot");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).expect("written");

    until_killed(dir.path(), config(2), async |shards| {
        let reason = shards.status()[1].quarantined.clone().expect("quarantined");
        assert!(reason.contains("snapshot of shard 1"), "{reason}");
        assert!(shards.term(ShardId(0)).is_some());
    });
}

/// F12, with a simulated free space probe.
#[test]
fn a_full_disk_rejects_writes_and_recovers_without_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let full = Arc::new(AtomicBool::new(false));
    let probed = Arc::clone(&full);
    let mut options = log_options(dir.path());
    options.probe_interval = Duration::ZERO;
    options.probe = Some(Arc::new(move || {
        Ok(if probed.load(Ordering::Relaxed) {
            0
        } else {
            1 << 40
        })
    }));
    runtime().block_on(async {
        let shards = start_with(&options, dir.path(), config(2)).await;
        put(&shards, ShardId(0), "a", "1").await.expect("committed");
        full.store(true, Ordering::Relaxed);
        assert_eq!(
            put(&shards, ShardId(0), "a", "2").await,
            Err(ProposeError::StorageFull)
        );
        assert_eq!(
            get(&shards, ShardId(0), "a").as_deref(),
            Some("1"),
            "reads still work"
        );
        full.store(false, Ordering::Relaxed);
        put(&shards, ShardId(0), "a", "3")
            .await
            .expect("space is free again");
    });
}
