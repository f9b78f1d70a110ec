//! Copies for backups and archives, made while the history runs.

use std::{fs, io, path::Path};

use super::*;
use crate::{FilePath, Inherited, Snapshot, Stage};

fn stores(node: &Fixture) -> Inherited {
    Inherited::new(node.config.clone(), Arc::clone(&node.machine) as _)
}

fn copy(from: &Inherited, name: &str, root: &Path, restored: Option<u64>) {
    let path = FilePath {
        restored_store: restored,
        ..FilePath::parse(name).unwrap()
    };
    if let Snapshot::Open(mut file) = from.snapshot(None, name).unwrap() {
        io::copy(&mut file, &mut path.create(root).unwrap()).unwrap();
    }
}

#[test]
fn a_backup_has_each_sample_once_whenever_a_flush_and_a_rollup_interrupt_it() {
    // Each of the three stages has one listing and at least one file.
    for interrupted_step in 0..7 {
        let (source, mut target) = (Fixture::new(), Fixture::new());
        for time in [START, START + HOUR, START + DAY, START + DAY + HOUR] {
            source.set_time(time);
            source.send("oven", time, &[("t", 1.0)]);
        }
        source.history.settle();
        let (from, mut steps) = (stores(&source), 0..);
        let mut step = || {
            if steps.next() == Some(interrupted_step) {
                source.set_time(START + 2 * DAY);
            }
        };
        target.set_time(START + 3 * DAY);
        target.restart(|target| {
            for stage in Stage::ALL {
                step();
                for name in from.list(None, stage).unwrap() {
                    step();
                    copy(&from, &name, &target.config.folder, Some(0));
                }
            }
        });
        assert_eq!(target.samples("oven").len(), 4, "step {interrupted_step}");
        assert_eq!(
            target.hours("oven"),
            source.hours("oven"),
            "step {interrupted_step}"
        );
    }
}

#[test]
fn a_query_needs_the_closed_files_of_its_time_range_and_those_with_late_samples() {
    let node = Fixture::new();
    for (day, sample_day) in [(0, 0), (2, 2), (4, 0), (6, 6)] {
        node.set_time(START + day * DAY);
        node.send("oven", START + sample_day * DAY + day, &[("t", 1.0)]);
        node.set_time(START + day * DAY + HOUR);
    }
    let source = stores(&node);
    let closed_files = source.closed_files(None).unwrap();
    assert!(
        !closed_files.contains_key("samples/2026-12-11.db"),
        "today's file is open"
    );
    for (step, expected) in [
        (HOUR, &["hourly/2026-12.db"][..]),
        (
            MINUTE,
            &[
                "hourly/2026-12.db",
                "samples/2026-12-05.db",
                "samples/2026-12-09.db",
            ],
        ),
    ] {
        let query = Query::Series {
            devices: vec![target("oven")],
            metrics: Vec::new(),
            range: range(START, START + DAY),
            step,
            by_device: false,
        };
        let (cache, mut needed_paths) = (tempfile::tempdir().unwrap(), Vec::new());
        for (name, file) in &closed_files {
            let path = FilePath::parse(name).unwrap();
            if file.is_needed_by(&query, &path) {
                copy(&source, name, cache.path(), None);
                needed_paths.push(path);
            }
        }
        assert_eq!(
            needed_paths
                .iter()
                .map(FilePath::to_string)
                .collect::<Vec<_>>(),
            expected
        );
        let result = source.query_copies(cache.path(), &needed_paths, &query);
        assert_eq!(points(&result), [(START, 1.0, 1.0, 1.0, 2)]);
    }
    assert_eq!(
        source.closed_files(None).unwrap(),
        closed_files,
        "a copy changes no file"
    );
}

#[test]
fn a_snapshot_distinguishes_a_deleted_file_a_damaged_one_and_a_full_disk() {
    let (node, name) = (Fixture::new(), "samples/2026-12-05.db");
    let snapshot = || stores(&node).snapshot(None, name);
    assert!(matches!(snapshot(), Ok(Snapshot::Deleted)));
    node.send("oven", START, &[("t", 1.0)]);
    node.set_time(START + HOUR);
    fs::write(node.path(name), [7; 8192]).unwrap();
    assert!(matches!(snapshot(), Ok(Snapshot::Damaged)));
    node.machine
        .free
        .store(node.config.free_bytes_min, Ordering::Relaxed);
    assert!(snapshot().unwrap_err().to_string().contains("to spare"));
}
