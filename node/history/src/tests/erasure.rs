//! Erased records in queries and on the disk, and the list of devices with values.

use std::{fs, io, path::Path};

use umbel_core::{
    ids::DeviceId,
    streams::{Erasure, ErasurePage},
};

use super::*;
use crate::{Devices, Event, FilePath, Inherited, KeyRange, Kind, Snapshot};

const PATIENT: &str = "patient-monitor";

impl Fixture {
    /// Erases the records that arrived before `cutoff`, which is also the erasure's number.
    fn erase(&self, device: &str, cutoff: u64) {
        let mut page = ErasurePage::default();
        page.progress.recorded = cutoff;
        page.erasures.push(Erasure {
            number: cutoff,
            device: DeviceId::parse(device).unwrap(),
            cutoff: at(cutoff),
        });
        self.history.settle();
        self.machine.erasures.write().apply(page);
    }

    fn purge(&self) -> u64 {
        self.history.purge(&|| false).unwrap();
        self.history.purged()
    }

    fn record_note(&self, device: &str, text: &str) {
        let note = Event::Note {
            kind: Kind::Event,
            summary: text.to_owned(),
            details: String::new(),
        };
        self.history
            .record_event(device, at(self.now()), at(self.now()), &note);
    }

    fn device_page(&self, from: u64, after: Option<&str>) -> Vec<String> {
        let query = Query::Devices {
            range: range(from, u64::MAX),
            after: after.map(str::to_owned),
            limit: 2,
        };
        self.query(&query).into_devices()
    }
}

fn contains(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| contains(&entry.path(), text));
    }
    let bytes = fs::read(path).unwrap_or_default();
    bytes
        .windows(text.len())
        .any(|window| window == text.as_bytes())
}

/// Returns a store with hourly rows, chunks, late chunks and journals.
fn filled() -> Fixture {
    let node = Fixture::new();
    let presence = Event::Presence {
        before: None,
        after: None,
    };
    for time in [START, START + HOUR, START + DAY, START + DAY + HOUR] {
        node.set_time(time);
        node.send(PATIENT, time - 20 * DAY, &[("t", 1.0)]);
        node.send(PATIENT, time, &[("t", 1.0)]);
        node.record_note(PATIENT, "fell");
        node.history
            .record_event(PATIENT, at(time), at(time), &presence);
        for number in 0..200 {
            node.send(&format!("oven-{number}"), time, &[("t", 2.0)]);
        }
    }
    node
}

#[test]
fn erased_records_are_hidden_at_once_and_a_purge_leaves_no_byte_of_them() {
    let mut node = filled();
    let others = (node.samples("oven-7"), node.hours("oven-7"));
    let presence = Query::FirstChanges {
        devices: Devices::Share(KeyRange::ALL),
        after: at(0),
    };
    assert_eq!(node.query(&presence).first_changes.len(), 1);

    node.erase(PATIENT, node.now() + 1);
    assert!(node.samples(PATIENT).is_empty() && node.hours(PATIENT).is_empty());
    assert!(node.query(&presence).first_changes.is_empty());
    for part in ["samples", "hourly", "changes", "events"] {
        assert!(contains(&node.path(part), PATIENT), "{part}");
    }

    assert_eq!(node.purge(), node.now() + 1);
    assert!(!contains(&node.config.folder, PATIENT));
    node.restart(|_| {});
    assert_eq!((node.samples("oven-7"), node.hours("oven-7")), others);
}

#[test]
fn later_records_in_the_same_chunk_hour_or_day_remain() {
    for (gap, is_rolled_up_first) in [(1, false), (HOUR, true)] {
        let node = Fixture::new();
        for (time, value, text) in [(START, 1.5, "private"), (START + gap, 2.25, "public")] {
            node.set_time(time);
            node.send(PATIENT, time, &[("t", value), ("u", 7.0)]);
            node.record_note(PATIENT, text);
        }
        node.set_time(START + 2 * HOUR);
        if is_rolled_up_first {
            node.set_time(START + DAY);
        }

        node.erase(PATIENT, START + 1);
        node.set_time(START + 2 * DAY);
        node.purge();
        *node.machine.erasures.write() = ErasureLog::default();

        assert_eq!(node.samples(PATIENT), [(START + gap, 2.25)]);
        assert_eq!(
            node.hours(PATIENT),
            [(START + gap / HOUR * HOUR, 2.25, 2.25, 2.25, 1)]
        );
        let found = ["private", "public"].map(|text| contains(&node.config.folder, text));
        assert_eq!(found, [false, true]);
    }
}

#[test]
fn a_large_file_is_purged_after_its_day() {
    let node = Fixture::new();
    node.record_note(PATIENT, &"x".repeat(300_000));
    node.set_time(START + HOUR);
    node.erase(PATIENT, START + 1);
    assert_eq!(node.purge(), START);

    node.set_time(START + DAY + HOUR);
    assert_eq!(node.purge(), START + 1);
    assert!(!contains(&node.config.folder, "xxxxxxxx"));
}

#[test]
fn a_damaged_file_keeps_an_erasure_pending_but_the_other_files_are_purged() {
    let node = filled();
    let damaged = node.path("samples/2026-12-04.db.damaged");
    fs::write(&damaged, [7; 8192]).unwrap();
    node.erase(PATIENT, node.now() + 1);

    let error = node.history.purge(&|| false).unwrap_err().to_string();
    assert!(error.contains("2026-12-04.db.damaged"), "{error}");
    assert_eq!(node.history.purged(), 0);
    assert!(!contains(&node.config.folder, PATIENT));

    fs::remove_file(damaged).unwrap();
    assert_eq!(node.purge(), node.now() + 1);
}

#[test]
fn archived_and_restored_copies_are_purged() {
    let mut node = filled();
    let archive = tempfile::tempdir().unwrap();
    let stores = Inherited::new(node.config.clone(), Arc::clone(&node.machine) as _);
    let path = FilePath::parse("restored/0/hourly/2026-12.db").unwrap();
    node.restart(|node| {
        for root in [archive.path(), node.config.folder.as_path()] {
            let Ok(Snapshot::Open(mut file)) = stores.snapshot(None, "hourly/2026-12.db") else {
                panic!("the file is readable");
            };
            io::copy(&mut file, &mut path.create(root).unwrap()).unwrap();
        }
    });

    node.erase(PATIENT, node.now() + 1);
    node.purge();
    for has_changed in [true, false] {
        assert_eq!(
            stores.purge_copy(archive.path(), &path, 0).unwrap(),
            has_changed
        );
    }
    for root in [archive.path(), node.path("restored").as_path()] {
        assert!(contains(root, "oven-7") && !contains(root, PATIENT));
    }
}

#[test]
fn devices_with_values_are_listed_in_pages_unless_they_are_erased() {
    let node = Fixture::new();
    node.send("hourly", START, &[("t", 1.0)]);
    node.set_time(START + HOUR);
    for (device, time) in [
        ("chunk", START + 10 * DAY),
        ("memory", START + 10 * DAY + HOUR),
    ] {
        node.set_time(time);
        node.send(device, time, &[("t", 1.0)]);
    }
    assert_eq!(node.device_page(0, None), ["chunk", "hourly"]);
    assert_eq!(node.device_page(0, Some("hourly")), ["memory"]);
    assert_eq!(node.device_page(START + DAY, None), ["chunk", "memory"]);

    for (offset, device) in (1..).zip(["chunk", "hourly", "memory"]) {
        node.erase(device, node.now() + offset);
    }
    assert!(node.device_page(0, None).is_empty());
}

#[test]
fn many_erasures_are_purged_by_a_scan_that_a_restart_does_not_repeat() {
    let mut node = filled();
    for (offset, device) in (1..).zip(["a", "b", "c", PATIENT]) {
        node.erase(device, node.now() + offset);
    }
    assert_eq!(node.purge(), node.now() + 4);
    assert!(!contains(&node.config.folder, PATIENT));

    node.restart(|_| {});
    node.history.purge(&|| panic!("no file is read")).unwrap();
    assert_eq!(node.history.purged(), node.now() + 4);
}

#[test]
fn a_rewrite_is_undone_when_the_disk_fills_up() {
    let node = Fixture::new();
    node.record_note(PATIENT, "fell");
    node.set_time(START + HOUR);
    node.erase(PATIENT, START + 1);

    let steps = AtomicU64::new(0);
    let outcome = node.history.purge(&|| {
        if steps.fetch_add(1, Ordering::Relaxed) == 100 {
            node.machine
                .free
                .store(node.config.free_bytes_min + 1, Ordering::Relaxed);
        }
        false
    });
    assert!(outcome.is_err() && contains(&node.config.folder, PATIENT));

    node.machine.free.store(u64::MAX, Ordering::Relaxed);
    assert_eq!(node.purge(), START + 1);
}
