use std::fs;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

const LIMIT: u64 = 256 << 10;

/// Appends records that begin with these numbers.
fn append(
    spool: &mut Spool,
    numbers: std::ops::Range<u64>,
    bytes: usize,
    when_full: OverflowPolicy,
) {
    let mut frames = Vec::new();
    for number in numbers {
        frame::put(&mut frames, |out| {
            out.extend(number.to_le_bytes());
            out.resize(out.len() + bytes, 7);
        });
    }
    spool.append(&frames, LIMIT, when_full).unwrap();
}

fn numbers(oldest: &SpoolBatch) -> impl Iterator<Item = u64> {
    let records = oldest.records.iter();
    records.map(|record| u64::from_le_bytes(*record.first_chunk().unwrap()))
}

fn drain(spool: &mut Spool) -> Vec<u64> {
    let mut all = Vec::new();
    while spool.backlog_size().0 > 0 {
        let oldest = spool.read(50, 10_000).unwrap();
        all.extend(numbers(&oldest));
        spool.commit(oldest.end).unwrap();
    }
    assert_eq!(spool.backlog_size(), (0, 0));
    all
}

fn filled(count: u64, when_full: OverflowPolicy) -> (TempDir, Spool) {
    let dir = TempDir::new().unwrap();
    let mut spool = Spool::open(dir.path()).unwrap();
    append(&mut spool, 0..count, 1000, when_full);
    (dir, spool)
}

fn segments(dir: &TempDir) -> Vec<Segment> {
    files::list(dir.path()).unwrap()
}

#[test]
fn the_file_format_is_stable() {
    let (dir, mut spool) = filled(0, OverflowPolicy::DropOldest);
    append(&mut spool, 5..6, 1, OverflowPolicy::DropOldest);
    assert_eq!(drain(&mut spool), [5]);
    let read = |name| fs::read(dir.path().join(name)).unwrap();
    assert_eq!(
        read("00000000000000000000.seg"),
        b"UMBSPOL\x01\x09\x00\x00\x00\x86\x9c\x12\x5c\x05\x00\x00\x00\x00\x00\x00\x00\x07"
    );
    assert_eq!(read("cursor"), b"\x10\x00\x00\x00\x39\x8b\x8f\x22\x01\x00\x00\x00\x00\x00\x00\x00\x19\x00\x00\x00\x00\x00\x00\x00");
}

#[test]
fn a_full_spool_loses_the_oldest_or_the_newest_and_counts_them() {
    for when_full in [OverflowPolicy::DropOldest, OverflowPolicy::DropNewest] {
        let (_dir, mut spool) = filled(1000, when_full);
        let (lost, remaining) = (spool.take_losses().overflowed, drain(&mut spool));
        assert!(remaining.len() > 150, "{}", remaining.len());
        let expected = match when_full {
            OverflowPolicy::DropOldest => lost..1000,
            OverflowPolicy::DropNewest => 0..1000 - lost,
        };
        assert_eq!(remaining, expected.collect::<Vec<_>>());
    }
}

#[test]
fn a_torn_tail_loses_only_the_partial_record() {
    let (dir, spool) = filled(0, OverflowPolicy::DropOldest);
    let path = files::path(dir.path(), 0);
    append(&mut { spool }, 0..3, 4, OverflowPolicy::DropOldest);
    let intact = fs::read(&path).unwrap();
    for length in 0..intact.len() {
        fs::write(&path, &intact[..length]).unwrap();
        fs::write(dir.path().join("cursor"), "rubbish").unwrap();
        let mut spool = Spool::open(dir.path()).unwrap();
        append(&mut spool, 9..10, 4, OverflowPolicy::DropOldest);
        let expected = (0..length.saturating_sub(8) as u64 / 20).chain([9]);
        assert_eq!(drain(&mut spool), expected.collect::<Vec<_>>(), "{length}");
    }
}

#[test]
fn a_cursor_past_a_lost_tail_skips_no_new_records() {
    let (dir, mut spool) = filled(10, OverflowPolicy::DropOldest);
    drain(&mut spool);
    let segment = File::options().write(true).open(files::path(dir.path(), 0));
    segment.unwrap().set_len(3000).unwrap();
    append(
        &mut Spool::open(dir.path()).unwrap(),
        10..30,
        1000,
        OverflowPolicy::DropOldest,
    );
    let records = drain(&mut Spool::open(dir.path()).unwrap());
    assert_eq!(records, (10..30).collect::<Vec<_>>());
}

#[test]
fn corruption_loses_the_rest_of_the_segment_and_is_counted() {
    let (dir, mut spool) = filled(220, OverflowPolicy::DropOldest);
    let [first, second, third] = segments(&dir)[..] else {
        panic!("{:?}", segments(&dir));
    };
    let path = files::path(dir.path(), first.first_number);
    let mut content = fs::read(&path).unwrap();
    content[5500] ^= 1;
    fs::write(path, content).unwrap();
    fs::remove_file(files::path(dir.path(), third.first_number)).unwrap();
    let remaining = drain(&mut spool);
    assert_eq!(
        remaining,
        (0..5)
            .chain(second.first_number..third.first_number)
            .collect::<Vec<_>>()
    );
    assert_eq!(spool.take_losses().damaged, 220 - remaining.len() as u64);
    append(&mut spool, 220..221, 1, OverflowPolicy::DropOldest);
    assert_eq!(drain(&mut spool), [220]);
}

#[test]
fn a_segment_of_a_later_release_is_left_alone() {
    let dir = TempDir::new().unwrap();
    fs::write(files::path(dir.path(), 0), b"UMBSPOL\x02more").unwrap();
    let refused = Spool::open(dir.path()).err().unwrap();
    assert!(refused.to_string().contains("later release"), "{refused}");
    assert_eq!(segments(&dir)[0].bytes, 12);
}

#[derive(Clone, Debug)]
enum Step {
    Append(u64, usize, OverflowPolicy),
    Read(usize),
    Commit,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let when_full = prop_oneof![
        Just(OverflowPolicy::DropOldest),
        Just(OverflowPolicy::DropNewest)
    ];
    let bytes = prop_oneof![4 => 0..3000_usize, 1 => 0..300_000_usize];
    prop_oneof![
        4 => (1..60_u64, bytes, when_full).prop_map(|(n, bytes, full)| Step::Append(n, bytes, full)),
        3 => (1..100_usize).prop_map(Step::Read),
        3 => Just(Step::Commit),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn records_are_read_in_order_or_counted_and_the_files_stay_within_the_limit(
        steps in prop::collection::vec(step(), 1..40)
    ) {
        let (dir, mut spool) = filled(0, OverflowPolicy::DropOldest);
        let (mut sent, mut lost, mut done, mut held) = (0, 0, Vec::new(), None::<SpoolBatch>);
        for step in steps {
            match step {
                Step::Append(count, bytes, when_full) => {
                    append(&mut spool, sent..sent + count, bytes, when_full);
                    sent += count;
                },
                Step::Read(count) => held = Some(spool.read(count, 20_000).unwrap()),
                Step::Commit => if let Some(oldest) = held.take() {
                    let gone = usize::try_from(spool.first() - oldest.first_number).unwrap();
                    done.extend(numbers(&oldest).skip(gone));
                    spool.commit(oldest.end).unwrap();
                },
                Step::Restart => (spool, held) = (Spool::open(dir.path()).unwrap(), None),
            }
            let losses = spool.take_losses();
            prop_assert_eq!((losses.damaged, losses.unwritten), (0, 0));
            lost += losses.overflowed;
            let on_disk: u64 = segments(&dir).iter().map(|one| one.bytes).sum();
            prop_assert!(on_disk <= LIMIT && on_disk == spool.total_bytes);
        }
        let seen = spool.peek(usize::MAX, LIMIT).unwrap();
        prop_assert_eq!(seen.len() as u64, spool.backlog_size().0);
        done.extend(drain(&mut spool));
        prop_assert!(done.is_sorted_by(|one, next| one < next));
        prop_assert_eq!(done.len() as u64 + lost, sent);
    }
}
