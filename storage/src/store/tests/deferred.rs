//! Verification of a table before its first read.

use std::fs;

use super::*;
use crate::{record::DEFAULT_SHADOW_TOMBSTONE_KEY, store::sections::floor_key};

/// Stores a device, a floor and 4 MB of shadows. The last batch changes none of them.
fn populate(store: &StateStore) {
    let shadow = |number| put(&format!("lamp-{number}"), &"x".repeat(2_000));
    let mut writes: Vec<_> = (0..2_000).map(shadow).collect();
    writes.push(Write::put(Table::Device, "lamp-1", vec![1]));
    writes.push(Write::put(
        Table::Shadow,
        DEFAULT_SHADOW_TOMBSTONE_KEY,
        vec![2],
    ));
    store.apply(S, 1, b"", &writes).unwrap();
    store.apply(S, 2, b"", &[]).unwrap();
    store.checkpoint(S).unwrap();
}

fn shadow_key(key: &str) -> Vec<u8> {
    row_key(S, Table::Shadow as u8, key.as_bytes())
}

#[test]
fn a_device_and_the_floor_are_served_before_the_shadows_are_read() {
    let home = tempfile::tempdir().unwrap();
    populate(&open(home.path()));
    // sled scans the writes of the previous run.
    drop(open_deferred(home.path()));

    let bytes_before = bytes_read_by_thread();
    let store = open_deferred(home.path());
    let device = store.get(S, Table::Device, b"lamp-1").unwrap();
    assert_eq!(device, Some(vec![1]));
    assert_eq!(value(&store, S, "\0").as_deref(), Some("\x02"));
    let bytes_for_device = bytes_read_by_thread() - bytes_before;
    assert!(value(&store, S, "lamp-1").is_some());
    let bytes_for_shadows = bytes_read_by_thread() - bytes_before - bytes_for_device;

    assert!(bytes_for_shadows > 3_600_000, "{bytes_for_shadows}");
    assert!(bytes_for_device < 1_500_000, "{bytes_for_device}");
}

#[test]
fn g10_a_table_with_a_missing_or_stale_row_serves_nothing_even_after_writes() {
    type Use = fn(&StateStore) -> bool;
    let uses: [Use; 4] = [
        |store| store.get(S, Table::Shadow, b"lamp-9").is_ok(),
        |store| store.scan(S, Table::Shadow, b"lamp-9", None, 1).is_ok(),
        |store| store.snapshot(S).is_ok(),
        |store| store.verify(S).is_ok(),
    ];
    for (number, is_served) in uses.into_iter().enumerate() {
        let home = tempfile::tempdir().unwrap();
        let store = open(home.path());
        populate(&store);
        if number % 2 == 0 {
            raw(&store).remove(&shadow_key("lamp-1")).unwrap();
        } else {
            raw(&store).put(&shadow_key("lamp-1"), b"stale").unwrap();
        }
        drop(store);

        let store = open_deferred(home.path());
        store.apply(S, 3, b"", &[put("lamp-1", "new")]).unwrap();
        assert_eq!(store.damaged(), []);
        assert!(!is_served(&store), "use {number}");
        assert_eq!(store.damaged(), [S], "use {number}");
    }
}

#[test]
fn g10_a_missing_floor_is_found_when_the_store_opens() {
    let home = tempfile::tempdir().unwrap();
    let store = open(home.path());
    populate(&store);
    raw(&store).remove(&floor_key(S)).unwrap();
    drop(store);

    assert_eq!(open_deferred(home.path()).damaged(), [S]);
}

#[test]
fn a_store_without_digests_per_table_is_verified_when_it_opens() {
    let home = tempfile::tempdir().unwrap();
    let store = StateStore::open(&options(home.path())).unwrap();
    populate(&store);
    raw(&store).remove(&shadow_key("lamp-1")).unwrap();
    drop(store);

    assert_eq!(open_deferred(home.path()).damaged(), [S]);
}

/// Returns `None` if sled met the corrupt page at its start, which depends on its background threads.
fn open_with_corrupt_page() -> Option<(tempfile::TempDir, StateStore, Snapshot)> {
    let home = tempfile::tempdir().unwrap();
    let store = open(home.path());
    let large = put("lamp-1500-large", &"x".repeat(300 << 10));
    populate(&store);
    store.apply(S, 3, b"", &[large]).unwrap();
    // sled reads its newest segments at each start, so more rows must follow.
    let queued = |number: u16| Write::put(Table::Queue, number.to_be_bytes(), vec![7; 2_000]);
    let writes: Vec<_> = (0..1_000).map(queued).collect();
    store.apply(S, 4, b"", &writes).unwrap();
    let snapshot = store.snapshot(S).unwrap();
    drop(store);
    drop(open_deferred(home.path()));
    for blob in fs::read_dir(home.path().join("sled/blobs")).unwrap() {
        fs::write(blob.unwrap().path(), "not a page").unwrap();
    }

    let store = open_deferred(home.path());
    let is_replaced = home.path().join("damaged-1").exists();
    (!is_replaced).then_some((home, store, snapshot))
}

#[test]
fn f14_a_page_that_sled_cannot_read_makes_the_store_replace_sled() {
    let (home, store, snapshot) = (0..5).find_map(|_| open_with_corrupt_page()).unwrap();
    assert!(!store.is_stalled());
    store.get(S, Table::Shadow, b"lamp-1").unwrap_err();
    assert!(store.is_stalled());

    assert!(store.resume().contains(&S));
    assert!(!store.is_stalled() && home.path().join("damaged-1").exists());
    store.begin_replay(S);
    store.restore(&snapshot).unwrap();
    assert_eq!(recomputed(&store, S), snapshot.mark.digest);
}
