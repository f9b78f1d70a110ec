//! The change log's rows in segments.

use std::fs;

use proptest::prelude::*;

use super::*;
use crate::{change_log, store::segments::SEGMENT_BYTES, test_files::contains};

const ROW_BYTES: u64 = 3_000;

/// Text that only this row has.
fn canary(number: u64) -> String {
    format!("<row {number:05}>")
}

fn key(number: u64) -> Vec<u8> {
    change_log::key(number * ROW_BYTES)
}

fn append(number: u64) -> Write {
    let value = format!("{:.<3000}", canary(number));
    Write::put(Table::Change, key(number), value.into())
}

fn trim(number: u64) -> Write {
    Write::delete(Table::Change, key(number))
}

/// Applies entries of 100 rows each, and returns them. 1,000 rows fill three segments.
fn populate(state: &dyn State, entry_count: u64) -> Vec<Vec<Write>> {
    let entry = |index| {
        let writes: Vec<_> = (index * 100 - 99..=index * 100).map(append).collect();
        state.apply(S, index, b"", &writes).unwrap();
        writes
    };
    (1..=entry_count).map(entry).collect()
}

fn segment(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("changes/shard-00001/{number:010}.segment"))
}

fn cut(path: &Path, length: u64) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

fn rows_in_sled(store: &StateStore) -> usize {
    let prefix = row_key(S, Table::Change as u8, change_log::PREFIX);
    raw(store).keys(&prefix, usize::MAX).unwrap().len()
}

#[test]
fn golden_sample_of_a_segment() {
    let disk = Disk::new();
    let row =
        |offset, value: &str| Write::put(Table::Change, change_log::key(offset), value.into());
    let writes = [row(3, "abc"), row(9, "d")];
    disk.state().apply(S, 1, b"", &writes).unwrap();

    let bytes = fs::read(segment(&disk.dir(), 0)).unwrap();
    let frames = [
        "00000000000000020000000000000003000801eff81113616263",
        "000000000000000300000000000000090006012e46a55b64",
    ];
    assert_eq!(hex::encode(bytes), frames.concat());
}

#[test]
fn record_rows_are_written_once_and_found_by_their_offset() {
    let mut disk = Disk::new();
    populate(disk.state(), 10);
    let mark = disk.state().checkpoint(S).unwrap();
    disk.crash();

    let store = disk.store.as_ref().unwrap();
    assert_eq!(rows_in_sled(store), 0);
    let bytes = store.shard(S).unwrap().changes.segments.size_bytes();
    assert!(bytes < 1_100 * ROW_BYTES, "{bytes}");
    assert_eq!(recomputed(store, S), mark.digest);

    for number in 1..=1_000 {
        for offset in [(number - 1) * ROW_BYTES, number * ROW_BYTES - 1] {
            let after = change_log::key(offset);
            let page = store.scan(S, Table::Change, change_log::PREFIX, Some(&after), 1);
            assert_eq!(page.unwrap()[0].0, key(number));
        }
    }
}

#[test]
fn the_formats_of_the_previous_release_stay_until_the_upgrade_is_final() {
    let home = tempfile::tempdir().unwrap();
    let store = StateStore::open(&options(home.path())).unwrap();
    populate(&store, 1);
    store.restore(&store.snapshot(S).unwrap()).unwrap();
    let progress = raw(&store).get(&row_key(S, PROGRESS_TABLE, &[])).unwrap();
    let progress = Progress::decode(&progress.unwrap()).unwrap();
    assert!(matches!(progress, Progress::Intent(_)));
    assert!(!home.path().join("changes").exists());

    store.use_new_formats();
    store.apply(S, 2, b"", &[trim(1), append(101)]).unwrap();
    drop(store);
    let store = open_when_unlocked(&options(home.path()));
    store.apply(S, 3, b"", &[append(102)]).unwrap();

    cut(&segment(home.path(), 0), 0);
    let mut entries = (1..=102).map(|number| vec![append(number)]);
    store.refill(S, &mut entries).unwrap();

    assert_eq!(rows_in_sled(&store), 99);
    let rows = store.scan(S, Table::Change, &[], None, 999).unwrap();
    assert!(rows.into_iter().map(|row| row.0).eq((2..=102).map(key)));
}

#[test]
fn a_flush_deletes_trimmed_segments_unless_a_snapshot_reads_them() {
    let disk = Disk::new();
    let state = disk.state();
    populate(state, 10);

    let trim_most = || {
        let writes: Vec<_> = (1..=800).map(trim).collect();
        state.apply(S, 11, b"", &writes).unwrap();
        state.flush();
    };
    let snapshot = state.snapshot_online(S, Box::new(trim_most)).unwrap();
    state.flush();
    let exists = |number| segment(&disk.dir(), number).exists();
    assert_eq!([0, 1, 2].map(exists), [false, false, true]);
    assert_eq!(recomputed(state, S), state.applied(S).unwrap().digest);

    state.restore(&snapshot).unwrap();
    assert_eq!(recomputed(state, S), snapshot.mark.digest);
    assert_eq!(rows_in_sled(disk.store.as_ref().unwrap()), 0);
    state.erase(S).unwrap();
    assert!(!contains(&disk.dir(), &canary(900)));
}

#[test]
fn a_rewrite_removes_the_bytes_of_trimmed_rows() {
    let mut disk = Disk::new();
    populate(disk.state(), 10);
    let writes: Vec<_> = (1..=500).map(trim).collect();
    disk.state().apply(S, 11, b"", &writes).unwrap();

    disk.state().rewrite(&|| false).unwrap();
    let is_stored = |number| contains(&disk.dir(), &canary(number));
    assert_eq!([1, 500, 501].map(is_stored), [false, false, true]);

    let mark = disk.state().applied(S).unwrap();
    disk.crash();
    assert_eq!(recomputed(disk.state(), S), mark.digest);
}

#[test]
fn rows_that_were_appended_before_a_crash_count_only_with_their_whole_entry() {
    let mut disk = Disk::new();
    populate(disk.state(), 1);
    let mark = disk.state().applied(S).unwrap();
    let entry = [trim(1), append(101), put("lamp", "on")];
    disk.state().apply(S, 2, b"", &entry).unwrap();
    let lamp = row_key(S, Table::Shadow as u8, b"lamp");
    raw(disk.store.as_ref().unwrap()).remove(&lamp).unwrap();
    disk.state().checkpoint(S).unwrap();

    disk.crash();
    assert_eq!(disk.state().applied(S).unwrap(), mark);
    assert_eq!(recomputed(disk.state(), S), mark.digest);
    assert!(!contains(&disk.dir(), &canary(101)));

    disk.state().apply(S, 2, b"", &entry).unwrap();
    assert_eq!(rows_in_sled(disk.store.as_ref().unwrap()), 0);
}

#[test]
fn f32_a_crash_after_a_restore_never_pairs_the_old_position_with_the_new_files() {
    let mut disk = Disk::new();
    populate(disk.state(), 1);
    disk.state().apply(S, 2, b"", &[trim(1)]).unwrap();
    let mark = disk.state().checkpoint(S).unwrap();
    let snapshot = disk.state().snapshot(S).unwrap();
    disk.state().restore(&snapshot).unwrap();

    disk.crash();
    if disk.state().damaged().is_empty() {
        assert_eq!(recomputed(disk.state(), S), mark.digest);
    }
}

#[test]
fn f6_segments_that_a_power_cut_shortened_are_refilled_from_the_log() {
    for (number, length) in [(0, 0), (0, 5_000), (1, SEGMENT_BYTES - 1), (2, 32 << 10)] {
        let mut disk = Disk::new();
        let mut entries = populate(disk.state(), 8);
        entries.push(vec![append(801)]);
        let mark = disk.state().checkpoint(S).unwrap();
        cut(&segment(&disk.dir(), number), length);
        if number == 0 {
            fs::remove_file(segment(&disk.dir(), 1)).unwrap();
        }

        disk.crash();
        disk.state().refill(S, &mut entries.into_iter()).unwrap();
        assert_eq!(recomputed(disk.state(), S), mark.digest);
    }
}

#[test]
fn f6_a_last_page_that_a_power_cut_left_with_zeros_is_refilled() {
    let mut disk = Disk::new();
    let entries = populate(disk.state(), 1);
    let mark = disk.state().checkpoint(S).unwrap();
    let path = segment(&disk.dir(), 0);
    let length = fs::metadata(&path).unwrap().len();
    cut(&path, length - 100);
    cut(&path, length);

    disk.crash();
    disk.state().refill(S, &mut entries.into_iter()).unwrap();
    assert_eq!(recomputed(disk.state(), S), mark.digest);
}

#[test]
fn g10_lost_rows_that_the_log_lacks_are_damage() {
    let mut disk = Disk::new();
    let entries = populate(disk.state(), 3);
    disk.state().checkpoint(S).unwrap();
    cut(&segment(&disk.dir(), 0), 5_000);

    disk.crash();
    let outcome = disk.state().refill(S, &mut entries.into_iter().skip(1));
    assert!(matches!(outcome, Err(StateError::Damaged { .. })));
    assert_eq!(disk.state().damaged(), [S]);
}

#[test]
fn g10_no_flip_hole_or_moved_block_in_a_segment_goes_unnoticed() {
    let disk = Disk::new();
    let state = disk.state();
    populate(state, 1);
    let snapshot = state.snapshot(S).unwrap();
    let path = segment(&disk.dir(), 0);
    let intact = fs::read(&path).unwrap();

    let mut cases = Vec::new();
    for offset in (8..24).chain([2_000, intact.len() - 1]) {
        cases.push(intact.clone());
        cases.last_mut().unwrap()[offset] ^= 1;
    }
    for block in [0, 4 << 15, 9 << 15] {
        cases.push(intact.clone());
        let end = intact.len().min(block + (1 << 15));
        cases.last_mut().unwrap()[block..end].fill(0);
    }
    cases.push(intact);
    cases.last_mut().unwrap().copy_within(..1 << 15, 1 << 15);

    for (number, bytes) in cases.iter().enumerate() {
        fs::write(&path, bytes).unwrap();
        all(state, S).unwrap_err();
        state.restore(&snapshot).unwrap();

        fs::write(&path, bytes).unwrap();
        while !state.scrub(7) {}
        assert_eq!(state.damaged(), [S], "case {number}");
        state.restore(&snapshot).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn appends_trims_and_all_other_writes_agree_with_the_store_in_memory(steps in prop::collection::vec((0..100_u8, 0..40_u64), 100)) {
        let (mut disk, model, mut log) = (Disk::new(), MemoryState::new(), Vec::new());
        let (mut first, mut next) = (1, 1);
        for (index, (choice, count)) in (1_u64..).zip(steps) {
            let mut writes = vec![Write::put(Table::Change, "b", vec![choice])];
            match choice {
                0..25 => {
                    let end = next.min(first + count);
                    writes.extend((std::mem::replace(&mut first, end)..end).map(trim));
                },
                25 => writes.push(trim(first + count)),
                26 => writes.push(Write::put(Table::Change, key(first + count), vec![choice])),
                27 => writes.push(Write::put(Table::Change, key(next + count), vec![choice; 5_000])),
                28 => writes.push(Write::delete_prefix(Table::Change, &key(first)[..7])),
                _ => {
                    writes.extend((next..next + count).map(append));
                    next += count + u64::from(choice % 2);
                },
            }
            model.apply(S, index, b"", &writes).unwrap();
            let state = disk.state();
            state.try_apply(S, index, b"", &writes).unwrap_or_else(|| state.apply(S, index, b"", &writes)).unwrap();
            log.push((index, writes));

            match choice {
                70..80 => state.flush(),
                80..90 => drop(state.scrub(20)),
                90..94 => drop(state.checkpoint(S).unwrap()),
                94..96 => {
                    state.restore(&state.snapshot(S).unwrap()).unwrap();
                    state.checkpoint(S).unwrap();
                },
                96.. => disk.crash(),
                _ => {},
            }
            let reached = disk.state().applied(S).unwrap().index;
            for (index, writes) in log.iter().filter(|(index, _)| *index > reached) {
                disk.state().apply(S, *index, b"", writes).unwrap();
            }

            let probe = key(first + count);
            let [found, expected] = [disk.state(), &model].map(|state| (
                state.applied(S).unwrap(),
                state.get(S, Table::Change, &probe).unwrap(),
                state.scan(S, Table::Change, &[], None, 3).unwrap(),
                state.scan(S, Table::Change, &probe[..7], Some(&probe[..8]), 30).unwrap(),
                state.scan(S, Table::Change, b"r", Some(&probe), 16).unwrap(),
            ));
            assert!(found == expected, "entry {index}");
        }
        assert!(all(disk.state(), S).unwrap() == all(&model, S).unwrap());
    }
}
