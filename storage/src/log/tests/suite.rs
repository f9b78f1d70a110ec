//! Conformance tests for every [`GroupLog`].

use std::collections::BTreeMap;

use proptest::prelude::*;
use strum::IntoEnumIterator as _;

use super::*;
use crate::memory::MemoryLog;

/// A log that can simulate a crash.
trait CrashableLog {
    fn log(&self) -> &dyn GroupLog;
    /// Simulates a crash and reopens the log.
    fn crash(&mut self);
}

struct Memory(MemoryLog);

impl CrashableLog for Memory {
    fn log(&self) -> &dyn GroupLog {
        &self.0
    }

    fn crash(&mut self) {
        self.0 = self.0.crash_copy();
    }
}

struct Disk {
    log: Option<Log>,
    home: tempfile::TempDir,
    boot_count: u32,
}

impl Disk {
    fn new() -> Self {
        let home = tempfile::tempdir().expect("temporary directory");
        let log = Log::open(&options(&home.path().join("0"))).expect("opens");
        Self {
            log: Some(log),
            home,
            boot_count: 0,
        }
    }
}

impl CrashableLog for Disk {
    fn log(&self) -> &dyn GroupLog {
        self.log.as_ref().expect("open")
    }

    fn crash(&mut self) {
        let old = self.home.path().join(self.boot_count.to_string());
        self.boot_count += 1;
        let new = self.home.path().join(self.boot_count.to_string());
        copy(&old, &new);
        self.log = Some(Log::open(&options(&new)).expect("opens again"));
        std::fs::remove_dir_all(&old).expect("removed");
    }
}

fn all_logs() -> Vec<Box<dyn CrashableLog>> {
    vec![Box::new(Memory(MemoryLog::new())), Box::new(Disk::new())]
}

fn value(site: &dyn CrashableLog, key: Meta) -> Option<Bytes> {
    site.log().meta(G, key)
}

#[test]
fn acknowledged_entries_and_votes_survive_a_crash() {
    for mut fixture in all_logs() {
        append(fixture.log(), G, 1, &["a", "b"]).expect("durable");
        append(fixture.log(), GroupId(0), 7, &["x"]).expect("durable");
        wait(|callback| fixture.log().set_meta(G, Meta::Vote, "me".into(), callback))
            .expect("durable");
        append(fixture.log(), G, 3, &["c"]).expect("durable");
        for _ in 0..2 {
            assert_eq!(fixture.log().range(G), 1..4);
            assert_eq!(
                all(fixture.log(), G),
                [(1, "a".into()), (2, "b".into()), (3, "c".into())]
            );
            assert_eq!(all(fixture.log(), GroupId(0)), [(7, "x".into())]);
            assert_eq!(value(fixture.as_ref(), Meta::Vote), Some("me".into()));
            assert_eq!(value(fixture.as_ref(), Meta::Committed), None);
            assert_eq!(fixture.log().range(GroupId(9)), 0..0);
            fixture.crash();
        }
    }
}

#[test]
fn truncation_survives_a_crash_and_can_be_overwritten() {
    for mut fixture in all_logs() {
        append(fixture.log(), G, 1, &["a", "b", "c", "d"]).expect("durable");
        wait(|callback| fixture.log().truncate(G, 3, callback)).expect("durable");
        fixture.crash();
        assert_eq!(all(fixture.log(), G), [(1, "a".into()), (2, "b".into())]);
        append(fixture.log(), G, 3, &["C"]).expect("durable");
        fixture.crash();
        assert_eq!(
            all(fixture.log(), G),
            [(1, "a".into()), (2, "b".into()), (3, "C".into())]
        );
    }
}

#[test]
fn a_fully_truncated_log_accepts_any_first_index() {
    for first_index in [1, 2, 5, 40] {
        for mut fixture in all_logs() {
            append(fixture.log(), G, 2, &["a", "b", "c"]).expect("durable");
            wait(|callback| fixture.log().truncate(G, 2, callback)).expect("durable");
            assert_eq!(fixture.log().range(G), 0..0);
            fixture.crash();
            append(fixture.log(), G, first_index, &["new"]).expect("durable");
            fixture.crash();
            assert_eq!(
                all(fixture.log(), G),
                [(first_index, "new".into())],
                "begins at {first_index}"
            );
        }
    }
}

#[test]
fn purging_keeps_the_rest_and_the_purged_id() {
    for mut fixture in all_logs() {
        append(fixture.log(), G, 1, &["a", "b", "c"]).expect("durable");
        wait(|callback| fixture.log().purge(G, 2, "id-2".into(), callback)).expect("durable");
        fixture.crash();
        assert_eq!(all(fixture.log(), G), [(3, "c".into())]);
        assert_eq!(value(fixture.as_ref(), Meta::Purged), Some("id-2".into()));
        // an installed snapshot may be ahead of the log
        wait(|callback| fixture.log().purge(G, 9, "id-9".into(), callback)).expect("durable");
        assert_eq!(fixture.log().range(G), 0..0);
        append(fixture.log(), G, 10, &["k"]).expect("durable");
        fixture.crash();
        assert_eq!(all(fixture.log(), G), [(10, "k".into())]);
        assert_eq!(value(fixture.as_ref(), Meta::Purged), Some("id-9".into()));
    }
}

#[test]
fn a_gap_is_refused_and_changes_nothing() {
    for site in all_logs() {
        append(site.log(), G, 5, &["a"]).expect("an empty log begins anywhere");
        for index in [4, 5, 7] {
            let outcome = append(site.log(), G, index, &["b"]);
            assert_eq!(
                outcome,
                Err(LogError::Gap {
                    group: G,
                    index,
                    last: 5
                })
            );
        }
        let holed = vec![entry(6, "b"), entry(8, "c")];
        assert!(wait(|done| site.log().append(G, holed, done)).is_err());
        assert_eq!(all(site.log(), G), [(5, "a".into())]);
    }
}

#[test]
fn reads_are_bounded_but_return_at_least_one_entry() {
    for mut site in all_logs() {
        let data: Vec<_> = (0..9).map(|_| "0123456789").collect();
        append(site.log(), G, 1, &data).expect("durable");
        for _ in 0..2 {
            let lengths = |range, bytes| site.log().read(G, range, bytes).expect("readable").len();
            // the bound may count a few bytes of framing
            assert!((2..=3).contains(&lengths(1..10, 30)));
            assert_eq!(lengths(1..10, 1), 1);
            assert_eq!(lengths(8..100, 1000), 2);
            assert_eq!(lengths(0..5, 1000), 0, "a hole at the start");
            assert_eq!(lengths(50..60, 1000), 0);
            site.crash();
        }
    }
}

#[test]
fn a_removed_group_is_gone_and_may_begin_again() {
    for mut fixture in all_logs() {
        append(fixture.log(), G, 1, &["a"]).expect("durable");
        wait(|callback| fixture.log().set_meta(G, Meta::Vote, "v".into(), callback))
            .expect("durable");
        wait(|callback| fixture.log().remove(G, callback)).expect("durable");
        fixture.crash();
        assert_eq!(
            (fixture.log().range(G), value(fixture.as_ref(), Meta::Vote)),
            (0..0, None)
        );
        append(fixture.log(), G, 9, &["b"]).expect("durable");
        fixture.crash();
        assert_eq!(all(fixture.log(), G), [(9, "b".into())]);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append(u8, usize),
    Truncate(u64),
    Purge(u64),
    Vote(u8),
    Remove,
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<(u8, Step)>> {
    let step = prop_oneof![
        6 => (any::<u8>(), 1..4usize).prop_map(|(data, count)| Step::Append(data, count)),
        2 => (0..6u64).prop_map(Step::Truncate),
        2 => (0..6u64).prop_map(Step::Purge),
        1 => any::<u8>().prop_map(Step::Vote),
        1 => Just(Step::Remove),
        1 => Just(Step::Crash),
    ];
    prop::collection::vec((0..3u8, step), 1..40)
}

fn apply_step(fixture: &mut dyn CrashableLog, group: GroupId, step: &Step) {
    let range = fixture.log().range(group);
    match step {
        Step::Append(data, count) => {
            let first = if range.is_empty() {
                u64::from(*data) + 1
            } else {
                range.end
            };
            let entries = (first..)
                .take(*count)
                .map(|index| (index, vec![*data; 9].into()));
            let entries = entries.collect();
            wait(|callback| fixture.log().append(group, entries, callback)).expect("follows");
        },
        Step::Truncate(count) => {
            let since = range.end.saturating_sub(*count).max(range.start);
            wait(|callback| fixture.log().truncate(group, since, callback)).expect("durable");
        },
        Step::Purge(offset) if !range.is_empty() => {
            let last_index = range.start + offset;
            let id = last_index.to_string().into();
            wait(|callback| fixture.log().purge(group, last_index, id, callback)).expect("durable");
        },
        Step::Purge(_) => {},
        Step::Vote(vote) => {
            let value = vec![*vote].into();
            wait(|callback| fixture.log().set_meta(group, Meta::Vote, value, callback))
                .expect("durable");
        },
        Step::Remove => wait(|callback| fixture.log().remove(group, callback)).expect("durable"),
        Step::Crash => fixture.crash(),
    }
}

type Content = BTreeMap<u64, (Vec<(u64, Bytes)>, Vec<Option<Bytes>>)>;

fn content(fixture: &dyn CrashableLog) -> Content {
    let read_group = |group: u64| {
        let id = GroupId(group);
        let entries = fixture
            .log()
            .read(id, fixture.log().range(id), usize::MAX)
            .expect("readable");
        let metas = Meta::iter()
            .map(|key| fixture.log().meta(id, key))
            .collect::<Vec<_>>();
        (group, (entries, metas))
    };
    (0..3).map(read_group).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn disk_and_memory_agree_after_any_steps_and_crashes(steps in steps()) {
        let (mut disk, mut memory) = (Disk::new(), Memory(MemoryLog::new()));
        for (group, step) in &steps {
            let group = GroupId(u64::from(*group));
            apply_step(&mut disk, group, step);
            apply_step(&mut memory, group, step);
            prop_assert_eq!(disk.log().range(group), memory.log().range(group));
        }
        prop_assert_eq!(content(&disk), content(&memory));
        disk.crash();
        prop_assert_eq!(content(&disk), content(&memory));
    }
}
