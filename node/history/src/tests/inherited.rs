//! Copies of a history on another node.

use std::collections::BTreeMap;

use super::*;
use crate::Inherited;

fn inherited(node: &Fixture) -> Inherited {
    Inherited::new(node.config.clone(), Arc::clone(&node.machine) as _)
}

#[test]
fn a_paused_history_keeps_its_files_and_its_copy_has_every_sample_once() {
    let (mut source, mut successor) = (Fixture::new(), Fixture::new());
    let (from, to) = (inherited(&source), inherited(&successor));
    source.history = History::start(source.config.clone(), from.environment()).unwrap();
    // One sample is rolled up, one is in a chunk, and one is only in the journal.
    for (value, time) in [(1.0, START), (2.0, START + DAY), (3.0, START + DAY + HOUR)] {
        source.set_time(time);
        source.send("oven", time, &[("t", value)]);
        source.set_time(time + if value < 3.0 { HOUR } else { 0 });
    }
    from.set_paused(true);
    let manifest = from.manifest(None).unwrap();
    source.set_time(START + 2 * DAY);
    let samples = source.samples("oven");
    assert_eq!(samples.len(), 3);
    assert_eq!(from.manifest(None).unwrap(), manifest);

    let sizes = manifest.into_iter().map(|(path, (bytes, _))| (path, bytes));
    let sizes: BTreeMap<_, _> = sizes.collect();
    to.write(7, "samples/9.journal", 0, b"left by an earlier attempt")
        .unwrap();
    for (path, bytes) in &sizes {
        assert!(to.finalize_copy(7, &sizes).is_err(), "{path} is missing");
        for offset in (0..*bytes).step_by(5_000) {
            let chunk = from.read(None, path, offset, 5_000).unwrap();
            to.write(7, path, offset, &chunk).unwrap();
        }
    }
    to.finalize_copy(7, &sizes).unwrap();
    assert!(to.manifest(Some(7)).unwrap().keys().eq(sizes.keys()));

    successor.set_time(START + 2 * DAY);
    let store = to.open(7).unwrap().unwrap();
    assert!(to.write(7, "samples/9.journal", 0, b"late").is_err());
    drop(to);
    successor.history = Arc::into_inner(store).unwrap();
    assert_eq!(successor.samples("oven"), samples);
}

#[test]
fn a_copy_needs_disk_space_and_stays_inside_its_directory() {
    let node = Fixture::new();
    let to = inherited(&node);
    for path in ["../x", "samples/../../x", "samples/..", "/x", "x"] {
        assert!(to.write(7, path, 0, b"x").is_err(), "{path}");
    }
    assert!(to.origins().unwrap().is_empty());
    let free = node.config.free_bytes_min + 10;
    node.machine.free.store(free, Ordering::Relaxed);
    assert!(to.check_space(10).is_ok() && to.check_space(11).is_err());
}
