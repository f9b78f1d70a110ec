//! Tests on a real full disk. Mounting the small file system requires root.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    process::Command,
    time::{Duration, Instant},
};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Unmounted when dropped.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let at = tempfile::tempdir().expect("temporary directory");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=48m", "umbel-test"]);
        let mounted = mount.arg(at.path()).output().expect("mount is installed");
        assert!(mounted.status.success(), "needs root: {mounted:?}");
        Self(at)
    }

    fn ballast(&self) -> PathBuf {
        self.0.path().join("ballast")
    }

    /// Fills the disk completely.
    fn fill(&self) {
        let mut file = File::create(self.ballast()).expect("created");
        for size in [1 << 20, 1 << 12] {
            while file.write_all(&vec![7; size]).is_ok() {}
        }
    }

    fn empty(&self) {
        fs::remove_file(self.ballast()).expect("removed");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(self.0.path()).status());
    }
}

fn row(index: u64) -> Write {
    put(&format!("key-{index}"), &"x".repeat(20_000))
}

/// Applies until the disk takes no more; the first index that was refused.
fn apply_until_refused(store: &StateStore, from: u64) -> u64 {
    let refused =
        (from..from + 5000).find(|index| match store.apply(S, *index, b"", &[row(*index)]) {
            Ok(()) => false,
            Err(StateError::Full) => true,
            Err(other) => panic!("a full disk is no damage: {other}"),
        });
    refused.expect("the disk is full")
}

#[test]
#[ignore = "system: needs root"]
fn the_store_resumes_after_a_full_disk_without_a_restart() {
    let disk = SmallDisk::mount();
    let store = open(&disk.0.path().join("state"));
    store
        .apply(ShardId(2), 1, b"", &[put("still", "1")])
        .expect("applied");
    for index in 1..=50 {
        store.apply(S, index, b"", &[row(index)]).expect("applied");
    }
    store.checkpoint(S).expect("durable");
    disk.fill();
    let refused_index = apply_until_refused(&store, 51);
    assert!(matches!(store.checkpoint(S), Err(StateError::Full)));
    assert!(matches!(store.snapshot(S), Err(StateError::Full)));
    assert_eq!(store.damaged(), []);
    assert_eq!(
        value(&store, ShardId(2), "still").as_deref(),
        Some("1"),
        "reads still work"
    );
    assert_eq!(store.resume(), [], "the disk is still full");

    disk.empty();
    let started_at = Instant::now();
    let mut lagging_shards = Vec::new();
    while store.is_stalled() {
        lagging_shards = store.resume();
        assert!(started_at.elapsed() < TIMEOUT, "the store is still stalled");
    }
    assert_eq!(lagging_shards, [S], "lost writes need a replay");
    assert_eq!(value(&store, ShardId(2), "still").as_deref(), Some("1"));
    let old = store.get(S, Table::Shadow, b"key-1");
    assert!(old.is_err(), "rolled-back rows are not served");
    assert!(matches!(
        store.apply(S, refused_index, b"", &[row(refused_index)]),
        Err(StateError::Full)
    ));
    store.begin_replay(S);
    let from = store.applied(S).expect("sound").index;
    assert!(
        (50..refused_index).contains(&from),
        "{from} of {refused_index}"
    );
    for index in from + 1..=refused_index {
        store.apply(S, index, b"", &[row(index)]).expect("applied");
    }
    assert_eq!(
        all(&store, S).expect("sound")[1].1.len() as u64,
        refused_index
    );
    assert_eq!(
        store.applied(S).expect("sound").digest,
        recomputed(&store, S)
    );
    store.checkpoint(S).expect("durable");
}

#[test]
#[ignore = "system: needs root"]
fn a_full_disk_at_open_is_not_treated_as_corruption() {
    let disk = SmallDisk::mount();
    let home = disk.0.path().join("state");
    let store = open(&home);
    for index in 1..=100 {
        store.apply(S, index, b"", &[row(index)]).expect("applied");
    }
    drop(store);
    for _ in 0..3 {
        disk.fill();
        match StateStore::open(&options(&home)) {
            Ok(_) | Err(StateError::Full) => {},
            Err(other) => panic!("a full disk is no damage: {other}"),
        }
        disk.empty();
    }
    let store = open(&home);
    assert!(!home.join("damaged-1").exists());
    assert_eq!(
        (store.damaged(), store.applied(S).expect("sound").index),
        (vec![], 100)
    );
}

#[test]
fn an_interrupted_open_is_not_treated_as_corruption() {
    let home = tempfile::tempdir().expect("temporary directory");
    let store = open(home.path());
    store.apply(S, 1, b"", &[put("a", "1")]).expect("applied");
    drop(store);
    let half = home.path().join("sled/snap.FFFFFFFFFFFFFFFF.generating");
    fs::write(half, "half a page table").expect("written");
    let store = open(home.path());
    assert!(!home.path().join("damaged-1").exists());
    assert_eq!(value(&store, S, "a").as_deref(), Some("1"));
}

#[test]
fn large_rows_are_synced_on_apply_and_all_files_are_private() {
    let home = tempfile::tempdir().expect("temporary directory");
    let store = open(home.path());
    let large = "x".repeat(300 << 10);
    store
        .apply(S, 1, b"", &[put("large", &large)])
        .expect("applied");
    let files = fs::read_dir(home.path().join("sled/blobs"))
        .expect("readable")
        .count();
    let synced = store
        .rows
        .read()
        .as_ref()
        .map_or(0, Rows::synced_large_pages);
    assert!(files > 0 && synced == files, "{synced} of {files}");
    store.snapshot(S).expect("written");
    let mut open = Vec::new();
    let mut folders = vec![home.path().join("sled"), home.path().join("snapshots")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("readable") {
            let path = entry.expect("readable").path();
            let found = fs::metadata(&path).expect("there");
            if found.permissions().mode() & 0o077 != 0 {
                open.push(path.clone());
            }
            if found.is_dir() {
                folders.push(path);
            }
        }
    }
    assert_eq!(open, Vec::<PathBuf>::new());
}

#[test]
fn the_listings_of_large_pages_cost_the_same_for_each_batch() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("blobs");
    fs::create_dir(&dir).unwrap();
    let pages = blobs::LargePages::new(home.path());

    let mut listed_count = 0;
    for number in 0..300 {
        fs::write(dir.join(number.to_string()), "page").unwrap();
        if pages.is_due() {
            pages.sync().unwrap();
            listed_count += pages.synced();
        }
    }
    assert!(listed_count < 20 * 300, "{listed_count}");
    assert!(pages.synced() > 270, "{}", pages.synced());
}
