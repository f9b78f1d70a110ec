use std::{
    fs::{self, OpenOptions},
    os::unix::fs::{FileExt as _, PermissionsExt as _},
    path::PathBuf,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::{
    clock::{DAY, EARLIEST_VALID_TIME},
    files::with_suffix,
};

const ALL: usize = usize::MAX;
const NOON: i64 = EARLIEST_VALID_TIME + 700 * DAY;

fn queue() -> (TempDir, PathBuf, Queue) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("queue.db");
    let queue = Queue::open(&path).unwrap();
    (folder, path, queue)
}

fn events(numbers: std::ops::Range<u32>) -> Vec<Item> {
    let event = |n| json!({"id": n, "text": format!("{n:-<200}")});
    numbers.map(|n| Item::event(event(n)).unwrap()).collect()
}

fn numbers(queue: &Queue) -> Vec<u32> {
    let entries = queue.peek(ALL, ALL).unwrap();
    entries
        .iter()
        .map(|entry| entry.id.parse().unwrap())
        .collect()
}

fn at(at: i64, boot: i64, uptime: i64) -> Moment {
    Moment {
        unix_ms: at,
        boot_id: boot,
        uptime_ms: uptime,
    }
}

#[test]
fn items_keep_their_order_across_handles_and_restarts() {
    let (_folder, path, first) = queue();
    let second = Queue::open(&path).unwrap();
    first.push_all(&events(0..3)).unwrap();
    second.push_all(&events(3..6)).unwrap();
    let front = first.peek(2, ALL).unwrap();
    first.remove(&front).unwrap();
    second.remove(&front).unwrap();
    assert_eq!(first.peek(10, 1).unwrap().len(), 1);
    drop((first, second));

    let reopened = Queue::open(&path).unwrap();
    assert_eq!(numbers(&reopened), [2, 3, 4, 5]);
    assert_eq!(reopened.stats().unwrap().delivered, 2);
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
}

#[test]
fn a_full_queue_drops_the_oldest_or_refuses_and_counts_both() {
    let (_folder, _, queue) = queue();
    let mut limits = Limits {
        max_bytes: 1000,
        ..Limits::default()
    };
    queue.set_limits(&limits).unwrap();
    queue.push_all(&events(0..10)).unwrap();
    assert_eq!(numbers(&queue), [7, 8, 9]);
    let huge = Item::message("a", vec![0; 1000]).unwrap();
    assert!(matches!(queue.push(&huge), Err(Error::QueueFull {})));

    limits.overflow = Overflow::RefuseNew;
    queue.set_limits(&limits).unwrap();
    assert!(matches!(
        queue.push_all(&events(10..12)),
        Err(Error::QueueFull {})
    ));
    assert_eq!(numbers(&queue), [7, 8, 9]);
    let stats = queue.stats().unwrap();
    assert_eq!((stats.items, stats.dropped_full, stats.refused), (3, 7, 3));
}

#[test]
fn old_items_expire_but_clock_jumps_expire_nothing() {
    let waiting = |pushed, seen| {
        let (_folder, _, queue) = queue();
        queue.push_at(&events(0..2), pushed).unwrap();
        let left = queue.peek_at(None, ALL, ALL, seen).unwrap().len() as u64;
        let dropped = queue
            .transact(|_, metadata| Ok(metadata.dropped_old))
            .unwrap();
        assert_eq!(left + dropped, 2);
        left
    };
    assert_eq!(waiting(at(NOON, 1, 0), at(NOON, 1, 181 * DAY)), 0);
    assert_eq!(waiting(at(NOON, 1, 0), at(NOON, 1, 179 * DAY)), 2);
    assert_eq!(waiting(at(NOON, 1, 0), at(NOON + 365 * DAY, 2, 5)), 2);
    assert_eq!(waiting(at(NOON - 200 * DAY, 1, 0), at(NOON, 2, 5)), 2);
    assert_eq!(waiting(at(NOON, 1, 0), at(NOON + 181 * DAY, 1, 5)), 2);
    assert_eq!(waiting(at(NOON, 1, 0), at(NOON + 9000 * DAY, 2, 5)), 2);
    assert_eq!(waiting(at(5000, 1, 0), at(NOON, 2, 5)), 2);
}

#[test]
fn item_age_accumulates_uptime_across_reboots() {
    let (_folder, _, queue) = queue();
    let limits = Limits {
        max_age: Some(clock::duration(10 * DAY)),
        ..Limits::default()
    };
    queue.set_limits(&limits).unwrap();
    for day in 0..20 {
        let boot = i64::from(day) + 1;
        let today = events(day..day + 1);
        queue.push_at(&today, at(NOON, boot, 0)).unwrap();
        queue.peek_at(None, ALL, ALL, at(NOON, boot, 0)).unwrap();
        queue.peek_at(None, ALL, ALL, at(NOON, boot, DAY)).unwrap();
    }
    assert_eq!(numbers(&queue), (9..20).collect::<Vec<u32>>());
}

#[test]
fn reading_stats_drops_nothing() {
    let (_folder, _, queue) = queue();
    let long_ago = at(NOON, clock::boot(), -200 * DAY);
    queue.push_at(&events(0..2), long_ago).unwrap();
    assert_eq!(queue.stats().unwrap().items, 2);
    assert_eq!(numbers(&queue).len(), 0);
    assert_eq!(queue.stats().unwrap().dropped_old, 2);
}

#[test]
fn an_event_with_conflicting_or_invalid_fields_is_rejected() {
    for event in [
        json!({"data": {"a": 1}, "a": 2}),
        json!({"person": 17}),
        json!({"confidence": 92}),
        json!({"at": "yesterday"}),
    ] {
        assert!(Item::event(event.clone()).is_err(), "{event}");
    }
    let good = json!({"person": "17", "confidence": 1, "at": 17, "ended_at": "2026-01-02 3:04"});
    Item::event(good).unwrap();
}

#[test]
fn the_reserve_is_released_in_slices_and_refilled() {
    let (_folder, path, _queue) = queue();
    let reserve_kib = || fs::metadata(with_suffix(&path, ".reserve")).unwrap().len() >> 10;
    let mut sizes = Vec::new();
    let result = crate::files::DiskReserve::for_queue(&path).retry_on_disk_full(|| {
        sizes.push(reserve_kib());
        if sizes.len() < 3 {
            return Err(Error::DiskFull { path: path.clone() });
        }
        Ok(())
    });
    result.unwrap();
    assert_eq!((sizes, reserve_kib()), (vec![512, 384, 256], 512));
}

#[test]
fn items_queued_before_the_clock_was_set_get_a_corrected_timestamp_or_none() {
    let (_folder, _, queue) = queue();
    let items = [
        Item::event(json!({"id": "a", "kind": "open", "door": 3})).unwrap(),
        Item::telemetry(json!({"volts": 5, "timestamp": 17})).unwrap(),
    ];
    queue.push_at(&items, at(9000, 1, 9000)).unwrap();
    let payloads_at = |now| -> Vec<Value> {
        let entries = queue.peek_at(None, ALL, ALL, now).unwrap();
        let payloads = entries
            .iter()
            .map(|entry| serde_json::from_slice(&entry.payload));
        payloads.map(Result::unwrap).collect()
    };
    let event = json!({"id": "a", "kind": "open", "data": {"door": 3}, "at": clock::rfc3339(NOON)});
    let telemetry = json!({"volts": 5, "timestamp": 17});
    assert_eq!(payloads_at(at(NOON + 1000, 1, 10_000)), [event, telemetry]);
    assert_eq!(payloads_at(at(NOON, 2, 10_000))[0].get("at"), None);
}

#[test]
fn dead_letters_do_not_block_the_queue_and_can_be_retried() {
    let (_folder, _, queue) = queue();
    queue.push_all(&events(0..3)).unwrap();
    let first = queue.peek(1, ALL).unwrap().remove(0);
    queue.reject(&first, "no\nway").unwrap();
    assert_eq!(numbers(&queue), [1, 2]);
    assert_eq!(queue.dead_letters().unwrap()[0].reason, "no way");
    assert_eq!(queue.retry_dead_letters().unwrap(), 1);
    assert_eq!(numbers(&queue), [0, 1, 2]);

    let limits = Limits {
        max_bytes: 8 * 600,
        ..Limits::default()
    };
    queue.set_limits(&limits).unwrap();
    for entry in queue.peek(3, ALL).unwrap() {
        queue.reject(&entry, "no").unwrap();
    }
    assert_eq!(queue.clear_dead_letters().unwrap(), 2);
    let stats = queue.stats().unwrap();
    assert_eq!(
        (stats.items, stats.bytes, stats.rejected, stats.dead_letters),
        (0, 0, 4, 0)
    );
}

/// Corrupts a queue file with 1,000 items. Returns the numbers of remaining and lost items.
fn corrupt_and_reopen(spoil: impl Fn(&Path, &fs::File)) -> (usize, u64) {
    let (_folder, path, queue) = queue();
    queue.push_all(&events(0..1000)).unwrap();
    drop(queue);
    spoil(&path, &OpenOptions::new().write(true).open(&path).unwrap());

    let queue = Queue::open(&path).unwrap();
    queue.push_all(&events(1000..1001)).unwrap();
    let left = numbers(&queue);
    assert!(left.is_sorted() && left.last() == Some(&1000), "{left:?}");
    let stats = queue.stats().unwrap();
    assert_eq!((stats.items, stats.repairs), (left.len() as u64, 1));
    assert!(with_suffix(&path, ".damaged").exists());
    (left.len() - 1, stats.dropped_damaged)
}

/// Returns the file offset of an event's text.
fn offset_of_event(path: &Path, number: u32) -> u64 {
    let (bytes, text) = (fs::read(path).unwrap(), format!("\"{number}---"));
    let found = bytes
        .windows(text.len())
        .position(|part| part == text.as_bytes());
    found.unwrap() as u64
}

#[test]
fn a_damaged_file_loses_only_what_was_damaged() {
    let flipped = corrupt_and_reopen(|path, file| {
        file.write_all_at(b"x", offset_of_event(path, 500) + 9)
            .unwrap();
    });
    assert_eq!(flipped, (999, 1));
    assert_eq!(
        corrupt_and_reopen(|_, file| file.write_all_at(&[7; 4096], 0).unwrap()),
        (1000, 0)
    );

    let (left, lost) = corrupt_and_reopen(|path, file| {
        for page in [300, 700].map(|number| offset_of_event(path, number) / 4096) {
            file.write_all_at(&[0; 4096], page * 4096).unwrap();
        }
    });
    assert!(left > 960 && left as u64 + lost == 1000, "{left} {lost}");

    let (left, lost) =
        corrupt_and_reopen(|path, file| file.set_len(offset_of_event(path, 800)).unwrap());
    assert!(left > 750 && left as u64 + lost == 1000, "{left} {lost}");
    assert_eq!(
        corrupt_and_reopen(|path, _| fs::write(path, vec![9; 50_000]).unwrap()),
        (0, 0)
    );
}

#[test]
fn an_empty_or_missing_file_is_corrupt_only_after_initialization() {
    assert_eq!(
        corrupt_and_reopen(|_, file| file.set_len(0).unwrap()),
        (0, 0)
    );
    assert_eq!(
        corrupt_and_reopen(|path, _| fs::remove_file(path).unwrap()),
        (0, 0)
    );

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("queue.db");
    fs::write(&path, "").unwrap();
    assert_eq!(Queue::open(&path).unwrap().stats().unwrap().repairs, 0);
}

#[test]
fn an_interrupted_repair_restarts_and_other_handles_reopen() {
    let (_folder, path, queue) = queue();
    queue.push_all(&events(0..5)).unwrap();
    repair::begin(&path).unwrap();

    let other = Queue::open(&path).unwrap();
    other.push_all(&events(5..6)).unwrap();
    queue.push_all(&events(6..7)).unwrap();
    assert_eq!(numbers(&other), [0, 1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_file_of_the_first_format_is_read() {
    let (_folder, path, queue) = queue();
    let metadata = r#"{"format":1,"last_position":7,"limits":{"max_bytes":5000,"max_items":null,"max_age":null,"overflow":"refuse_new"},
        "items":1,"bytes":68,"dead":0,"dead_bytes":0,"delivered":6,"rejected":0,"dropped_full":0,"dropped_old":0,"dropped_damaged":0,
        "refused":0,"repairs":0}"#;
    let db = Connection::open(&path).unwrap();
    db.execute("UPDATE queue_ledger SET ledger = ?", [metadata])
        .unwrap();
    let row =
        "INSERT INTO queue_items VALUES (7, 1, NULL, 'i', 3, 't', 1, 2, 3, 23440891, x'6869')";
    db.execute(row, []).unwrap();
    assert_eq!(queue.peek(1, 1).unwrap()[0].payload, b"hi");
    assert_eq!(queue.limits().unwrap().overflow, Overflow::RefuseNew);
}
