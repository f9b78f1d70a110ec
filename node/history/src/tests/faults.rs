use std::{fs, os::unix::fs::PermissionsExt as _};

use super::{DAY, Fixture, HOUR, MINUTE, Ordering, Query, START, at, range, target};
use crate::{Event, Kind};

impl Fixture {
    /// Writes one sample per day, each to that day's file.
    fn days(&self, count: u32) {
        for day in 0..count {
            let now = START + u64::from(day) * DAY;
            self.set_time(now);
            self.send("a", now, &[("t", f64::from(day))]);
            self.set_time(now + HOUR);
        }
    }

    fn values(&self) -> Vec<f64> {
        let samples = self.samples("a").into_iter();
        samples.map(|(_, value)| value).collect()
    }

    fn is_damaged(&self) -> bool {
        let all = self.series(&[target("a")], (START, START + 9 * DAY), 10 * MINUTE);
        all.is_damaged
    }

    fn change(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.path(name)).unwrap();
        change(&mut bytes);
        fs::write(self.path(name), bytes).unwrap();
    }

    fn journal(&self) -> String {
        let mut names = self.files("samples").into_iter();
        let name = names.find(|name| name.contains(".journal")).unwrap();
        format!("samples/{name}")
    }
}

#[test]
fn files_are_created_lazily_with_private_permissions() {
    let bed = Fixture::new();
    bed.set_time(START + DAY);
    assert!(!bed.config.folder.exists());
    bed.days(2);
    bed.send("a", bed.now(), &[("t", 1.0)]);
    bed.history.settle();
    let journal = bed.journal();
    for name in [
        "",
        "samples",
        &journal,
        "samples/2026-12-05.db",
        "hourly/2026-12.db",
    ] {
        let mode = fs::metadata(bed.path(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{name}");
    }
}

#[test]
fn a_flushed_journal_is_not_replayed() {
    let mut bed = Fixture::new();
    bed.send("a", START, &[("t", 1.0)]);
    bed.history.settle();
    let journal = bed.path(&bed.journal());
    let bytes = fs::read(&journal).unwrap();
    bed.set_time(START + HOUR);
    assert!(!journal.exists());
    bed.restart(|_| fs::write(&journal, bytes).unwrap());
    assert_eq!(bed.values(), [1.0]);
    assert!(!journal.exists());
}

#[test]
fn journal_corruption_loses_only_the_affected_batches() {
    let mut bed = Fixture::new();
    for value in [1.0, 2.0, 3.0, 4.0] {
        bed.send("a", START, &[("t", value)]);
        bed.history.settle();
    }
    bed.restart(|bed| {
        bed.change(&bed.journal(), |bytes| {
            let frame = bytes.len() / 4;
            bytes[frame + 5] ^= 0x40;
            bytes.pop();
        });
    });
    bed.send("a", START, &[("t", 5.0)]);
    assert_eq!(bed.values(), [1.0, 3.0, 5.0]);
}

#[test]
fn a_corrupt_day_file_is_isolated_and_reported() {
    let mut bed = Fixture::new();
    bed.days(4);
    assert!(!bed.is_damaged());
    // The day's only row is at the end of the second page.
    bed.change("samples/2026-12-05.db", |bytes| bytes[2 * 4096 - 8] ^= 1);
    assert_eq!(bed.values(), [1.0, 2.0, 3.0]);
    assert!(bed.is_damaged());

    // Today's file is replaced at runtime, an older file at startup.
    bed.change("samples/2026-12-08.db", |bytes| bytes.fill(0x55));
    bed.send("a", bed.now(), &[("t", 4.0)]);
    bed.set_time(bed.now() + HOUR);
    bed.restart(|bed| bed.change("samples/2026-12-06.db", Vec::clear));
    assert_eq!(bed.values(), [2.0, 4.0]);
    assert!(
        bed.files("samples")
            .contains(&"2026-12-06.db.damaged".to_owned())
    );
    // The rollup ran before the corruption.
    assert_eq!(bed.hours("a").len(), 4);

    bed.set_time(START + 20 * DAY);
    assert_eq!(bed.files("samples"), [""; 0]);
    assert!(!bed.is_damaged());
}

#[test]
fn a_corrupt_month_file_is_recreated() {
    let bed = Fixture::new();
    bed.days(2);
    bed.change("hourly/2026-12.db", |bytes| bytes.fill(0x55));
    bed.set_time(START + 2 * DAY);
    bed.set_time(START + 20 * DAY);
    assert_eq!(bed.hours("a"), [(START + DAY, 1.0, 1.0, 1.0, 1)]);
    assert!(bed.is_damaged());
}

#[test]
fn a_filling_disk_rejects_reports_before_it_evicts_files() {
    let bed = Fixture::new();
    bed.days(3);
    bed.machine
        .free
        .store(bed.config.free_bytes_min - 1, Ordering::Relaxed);
    bed.history.settle();
    bed.send("a", bed.now(), &[("t", 7.0)]);
    assert_eq!(bed.values(), [0.0, 1.0, 2.0]);
}

#[test]
fn a_full_disk_evicts_files_and_recording_resumes() {
    let bed = Fixture::new();
    bed.days(3);
    bed.machine.free.store(0, Ordering::Relaxed);
    bed.history.settle();
    bed.send("a", bed.now(), &[("t", 7.0)]);
    assert_eq!(bed.values(), [2.0]);
    assert_eq!(bed.files("samples"), ["2026-12-07.db"]);
    bed.machine.free.store(u64::MAX, Ordering::Relaxed);
    bed.history.settle();
    bed.send("a", bed.now(), &[("t", 8.0)]);
    assert_eq!(bed.values(), [2.0, 8.0]);
}

#[test]
fn a_flood_stops_at_the_size_limit_and_spares_rollups_and_timelines() {
    let bed = Fixture::with(|config| config.bytes_max = 1 << 20);
    bed.days(2);
    for number in 0..100_000 {
        bed.send("flood", bed.now(), &[("t", f64::from(number).sqrt())]);
        if number % 500 == 0 {
            bed.history.settle();
        }
    }
    let note = Event::Note {
        kind: Kind::Error,
        summary: "it is too much".to_owned(),
        details: "{}".to_owned(),
    };
    bed.history
        .record_event("a", at(bed.now()), at(bed.now()), &note);
    let timeline = bed.query(&Query::Timeline {
        device: target("a"),
        kinds: Vec::new(),
        range: range(0, u64::MAX),
        until: None,
        limit: 9,
    });
    assert_eq!(timeline.entries.len(), 1);
    let size = fs::metadata(bed.path(&bed.journal())).unwrap().len();
    assert!((800_000..1 << 20).contains(&size), "{size}");
    assert_eq!(bed.values(), [1.0]);
    assert_eq!(bed.hours("a").len(), 2);
}

#[test]
fn an_evicted_day_keeps_its_hourly_values() {
    let mut bed = Fixture::new();
    for number in 0..20_000 {
        bed.send("a", START, &[("t", f64::from(number).sqrt())]);
    }
    bed.set_time(START + HOUR);
    bed.config.bytes_max = 100_000;
    bed.restart(|_| {});
    bed.set_time(START + DAY);
    assert_eq!(bed.files("samples"), [""; 0]);
    assert_eq!(bed.hours("a")[0].4, 20_000);
}

#[test]
fn an_unwritable_folder_is_retried() {
    let mut bed = Fixture::new();
    bed.restart(|bed| fs::write(&bed.config.folder, "in the way").unwrap());
    bed.send("a", START, &[("t", 1.0)]);
    assert!(bed.is_damaged());
    fs::remove_file(&bed.config.folder).unwrap();
    bed.history.settle();
    bed.send("a", START, &[("t", 2.0)]);
    assert_eq!(bed.values(), [2.0]);
}

#[test]
fn a_clock_that_is_set_back_loses_nothing() {
    let bed = Fixture::new();
    bed.days(2);
    bed.send("a", bed.now(), &[("t", 2.0)]);
    bed.set_time(START + 2 * HOUR);
    bed.send("a", bed.now(), &[("t", 3.0)]);
    bed.set_time(START + 3 * HOUR);
    assert_eq!(bed.values(), [0.0, 3.0, 1.0, 2.0]);
    bed.set_time(START + 20 * DAY);
    assert_eq!(bed.hours("a").len(), 4);
}
