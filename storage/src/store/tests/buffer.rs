//! The write-behind buffer.

use proptest::prelude::*;

use super::*;
use crate::store::buffer::BYTES_MAX;

fn write(state: &dyn State, index: u64, writes: &[Write]) {
    let meta = index.to_be_bytes();
    state
        .try_apply(S, index, &meta, writes)
        .unwrap_or_else(|| state.apply(S, index, &meta, writes))
        .unwrap();
}

#[test]
fn repeated_updates_stay_in_memory_until_a_flush_or_the_size_limit() {
    let disk = Disk::new();
    let store = disk.store.as_ref().unwrap();
    let stored = || store.shard(S).unwrap().applied.lock().mark.index;
    for index in 1..=10_000 {
        write(store, index, &[put("a", &index.to_string())]);
    }
    assert_eq!(
        (stored(), value(store, S, "a").as_deref()),
        (0, Some("10000"))
    );
    store.flush();
    assert_eq!(stored(), 10_000);
    for index in 10_001..=10_004 {
        write(
            store,
            index,
            &[put(&index.to_string(), &"x".repeat(BYTES_MAX / 4))],
        );
    }
    assert_eq!(stored(), 10_004);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn reads_snapshots_and_replays_agree_with_an_unbuffered_store(steps in prop::collection::vec((0..100_u8, "[ab][a-d]", 0..4_usize), 150)) {
        let (mut disk, model, mut log) = (Disk::new(), MemoryState::new(), Vec::new());
        for (index, (choice, key, limit)) in (1_u64..).zip(steps) {
            let writes = [match choice {
                0..40 => Write::delete(Table::Shadow, key.as_str()),
                40..42 => Write::delete_prefix(Table::Shadow, &key[..1]),
                42..46 => Write::put(Table::Queue, key.as_str(), vec![choice]),
                _ => put(&key, &index.to_string()),
            }];
            write(&model, index, &writes);
            write(disk.state(), index, &writes);
            log.push((index, writes));
            let mark = model.applied(S).unwrap();
            match choice {
                95 => disk.state().flush(),
                96 => assert_eq!(disk.state().checkpoint(S).unwrap(), mark),
                97 => assert_eq!(disk.state().snapshot(S).unwrap().mark, mark),
                98 => {
                    disk.state().drop_shard(S).unwrap();
                    disk.state().checkpoint(S).unwrap();
                },
                99 => disk.crash(),
                _ => {},
            }
            let reached = disk.state().applied(S).unwrap().index;
            assert!(reached == index || choice >= 98);
            for (index, writes) in log.iter().filter(|(index, _)| *index > reached) {
                write(disk.state(), *index, writes);
            }
            let [found, expected] = [disk.state(), &model].map(|state| (
                state.applied(S).unwrap(),
                value(state, S, &key),
                all(state, S).unwrap(),
                state.scan(S, Table::Shadow, b"b", Some(key.as_bytes()), limit).unwrap(),
            ));
            assert_eq!(found, expected);
        }
    }
}
