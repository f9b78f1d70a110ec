use super::*;

fn put(number: u32, value: u8) -> Write {
    Write::put(Table::Event, number.to_be_bytes(), vec![value; 100])
}

fn delete(number: u32) -> Write {
    Write::delete(Table::Event, number.to_be_bytes())
}

#[test]
fn a_snapshot_holds_the_rows_of_its_start_while_the_shard_changes() {
    let disk = Disk::new();
    let state = disk.state();
    let rows = || state.scan(S, Table::Event, &[], None, usize::MAX).unwrap();
    let first: Vec<_> = (0..1_000).map(|n| put(2 * n, 1)).collect();
    state.apply(S, 1, b"", &first).unwrap();
    let (before, mark) = (rows(), state.applied(S).unwrap());
    // Overwrites, insertions and deletions, also at both ends of the shard.
    let change = |index: u32| {
        let at = index * 37 % 2_000;
        let writes = [
            put(at, 2),
            delete(at + 2),
            delete(0),
            delete(1_998),
            put(3_000 + index, 3),
        ];
        state.apply(S, index.into(), b"", &writes).unwrap();
    };
    let snapshot = std::thread::scope(|scope| {
        let pinned = || {
            (2..20).for_each(change);
            scope.spawn(|| (20..400).for_each(change));
        };
        state.snapshot_online(S, Box::new(pinned)).unwrap()
    });
    assert_eq!(snapshot.mark, mark);
    assert_ne!(rows(), before);
    state.restore(&snapshot).unwrap();
    assert_eq!(rows(), before);
}

#[test]
fn g9_a_snapshot_does_not_keep_its_shard_in_memory() {
    let home = tempfile::tempdir().unwrap();
    let mut options = StateOptions::new(home.path(), SHARDS);
    options.cache_bytes = 1 << 20;
    let store = StateStore::open(&options).unwrap();
    for index in 0..60_u8 {
        let event = |n| Write::put(Table::Event, [index, n], vec![n; 8_000]);
        let events: Vec<_> = (0..100).map(event).collect();
        store.apply(S, index.into(), b"", &events).unwrap();
    }
    let size = store.snapshot(S).unwrap().source().unwrap().length();
    // Rows that have left the memory must come from the file again.
    let before = bytes_read_by_thread();
    store.scan(S, Table::Event, &[], None, usize::MAX).unwrap();
    let read = bytes_read_by_thread() - before;
    assert!(read > size / 2, "{read} of {size} bytes");
}
