//! The online rewrite of the store.

use std::cell::Cell;

use super::*;
use crate::{store::rewrite::Directories, test_files::contains};

const CANARY: &str = "q7Zk2Xw9Lp4Vb8Rn";

fn delete(key: &str) -> Write {
    Write::delete(Table::Shadow, key)
}

#[test]
fn a_rewrite_drops_deleted_bytes_and_keeps_the_writes_between_its_steps() {
    let mut disk = Disk::new();
    let index = Cell::new(0_u64);
    // The second round returns to the first directory.
    for _ in 0..2 {
        let state = disk.state();
        let apply = |writes: &[Write]| {
            index.set(index.get() + 1);
            state.apply(S, index.get(), b"", writes).unwrap();
        };
        apply(&[put("erased", CANARY), put("kept", "1")]);
        state.checkpoint(S).unwrap();
        apply(&[delete("erased")]);
        assert!(contains(&disk.dir(), CANARY));
        let active = Directories::find(&disk.dir()).unwrap().active;
        copy(&active, &disk.dir().join("damaged-1"));

        let write = || {
            let last = index.get();
            apply(&[
                delete(&last.to_string()),
                put(&(last + 1).to_string(), "new"),
            ]);
            false
        };
        state.rewrite(&write).unwrap();
        assert!(!contains(&disk.dir(), CANARY));
        let mark = state.applied(S).unwrap();

        disk.crash();
        assert_eq!(recomputed(disk.state(), S), mark.digest);
        assert_eq!(disk.state().applied(S).unwrap(), mark);
    }
}

#[test]
fn a_rewrite_that_stops_at_any_step_keeps_the_old_store() {
    let mut disk = Disk::new();
    disk.state().apply(S, 1, b"", &[put("kept", "1")]).unwrap();
    disk.state().checkpoint(S).unwrap();

    for last_step in 0..8 {
        let step = Cell::new(0);
        let is_cancelled = || step.replace(step.get() + 1) == last_step;
        disk.state().rewrite(&is_cancelled).unwrap_err();
        assert!(!disk.dir().join("sled-alternate").exists());

        disk.crash();
        assert_eq!(value(disk.state(), S, "kept").unwrap(), "1");
    }
}

#[test]
fn a_rewrite_does_not_start_without_spare_space() {
    let home = tempfile::tempdir().unwrap();
    let space = DiskSpace::new(Arc::new(|| Ok(100 << 20)), 0, std::time::Duration::ZERO);
    let options = StateOptions {
        space: Some(Arc::new(space)),
        ..options(home.path())
    };
    let state = StateStore::open(&options).unwrap();

    let error = state.rewrite(&|| false).unwrap_err();
    assert!(error.to_string().contains("free space"), "{error}");
    state.apply(S, 1, b"", &[put("kept", "1")]).unwrap();
}

#[test]
fn a_rewrite_needs_no_space_for_garbage() {
    let home = tempfile::tempdir().unwrap();
    let space = DiskSpace::new(Arc::new(|| Ok(257 << 20)), 0, std::time::Duration::ZERO);
    let options = StateOptions {
        space: Some(Arc::new(space)),
        ..options(home.path())
    };
    let state = StateStore::open(&options).unwrap();
    let keys: Vec<_> = (0..2_000).map(|number| number.to_string()).collect();
    let puts: Vec<_> = keys
        .iter()
        .map(|key| put(key, &"x".repeat(2_000)))
        .collect();
    let deletes: Vec<_> = keys.iter().map(|key| delete(key)).collect();
    state.apply(S, 1, b"", &puts).unwrap();
    state.apply(S, 2, b"", &deletes).unwrap();
    state.checkpoint(S).unwrap();
    assert!(state.size_bytes() > 2 << 20);

    state.rewrite(&|| false).unwrap();
}
