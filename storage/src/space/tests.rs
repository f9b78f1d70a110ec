use super::*;

fn space(free: &Arc<AtomicU64>) -> Space {
    let probed = Arc::clone(free);
    let probe: Probe = Arc::new(move || Ok(probed.load(Ordering::Relaxed)));
    Space::new(probe, 1600, Duration::ZERO)
}

fn admitted(space: &Space) -> usize {
    [Purpose::Upkeep, Purpose::Replication, Purpose::Command]
        .into_iter()
        .take_while(|purpose| space.admits(*purpose))
        .count()
}

#[test]
fn room_is_given_up_in_steps_and_comes_back_with_a_margin() {
    let free = Arc::new(AtomicU64::new(1600));
    let space = space(&free);
    assert_eq!(admitted(&space), 3);
    for (bytes, allowed) in [
        (1599, 2),
        (800, 2),
        (799, 1),
        (400, 1),
        (399, 0),
        (1600, 2),
        (1700, 3),
        (1600, 3),
    ] {
        free.store(bytes, Ordering::Relaxed);
        assert_eq!(admitted(&space), allowed, "{bytes} bytes are free");
    }
    assert!(space.fits(1200) && !space.fits(1201));
}

#[test]
fn a_refused_write_is_believed_until_a_trial_write_succeeds() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let home = dir.path().join("not there yet");
    let space = Space {
        every: Duration::ZERO,
        ..Space::of(&home, 0)
    };
    let space = Space {
        probe: Arc::new(|| Ok(1 << 40)),
        dir: Some(home.clone()),
        ..space
    };
    assert_eq!(admitted(&space), 3);
    space.note_refusal(&"quota exceeded");
    assert_eq!((admitted(&space), space.refusals()), (0, 1));
    fs::create_dir(&home).expect("created");
    until_admitted(&space);
    assert_eq!(fs::read_dir(&home).expect("readable").count(), 0);
}

fn until_admitted(space: &Space) {
    let begun = Instant::now();
    while admitted(space) < 3 {
        assert!(begun.elapsed() < Duration::from_secs(10), "{space:?}");
        thread::yield_now();
    }
}

#[test]
fn a_file_system_without_writes_is_told_from_a_full_one() {
    let kind = Arc::new(Mutex::new(io::ErrorKind::ReadOnlyFilesystem));
    let asked = Arc::clone(&kind);
    let probe: Probe = Arc::new(move || Err((*asked.lock()).into()));
    let space = Space::new(probe, 1600, Duration::ZERO);
    assert_eq!(admitted(&space), 0);
    let told = space.told();
    assert!(
        told.contains("read-only") && !told.contains("free some space"),
        "{told}"
    );
    *kind.lock() = io::ErrorKind::StorageFull;
    assert_eq!(admitted(&space), 0);
    assert!(space.told().contains("free some space"));
}

/// `/dev/shm` is another file system on every Linux machine that has one.
#[test]
fn linked_folders_on_other_disks_are_watched_and_tried() {
    let Ok(other) = tempfile::tempdir_in("/dev/shm") else {
        return;
    };
    let home = tempfile::tempdir().expect("temporary directory");
    fs::create_dir(home.path().join("state")).expect("created");
    std::os::unix::fs::symlink(other.path(), home.path().join("log")).expect("linked");
    let device = |path: &Path| fs::metadata(path).expect("there").dev();
    if device(home.path()) == device(other.path()) {
        return;
    }
    let log = home.path().join("log");
    assert_eq!(places(home.path()), [home.path().to_owned(), log]);
    let space = Space::of(home.path(), 0);
    space.note_refusal(&"no space left on the log's disk");
    // A folder where the trial file is to be: the other disk refuses while this one has room.
    let stands_in = other.path().join(TRIAL_FILE);
    fs::create_dir(&stands_in).expect("created");
    let begun = Instant::now();
    while space.looked.lock().trial.is_none() {
        assert!(begun.elapsed() < Duration::from_secs(10), "it is tried");
        assert_eq!(admitted(&space), 0);
    }
    while space.looked.lock().trial.is_some() {
        assert_eq!(admitted(&space), 0);
    }
    fs::remove_dir(stands_in).expect("removed");
    until_admitted(&space);
}

#[test]
fn the_real_probe_answers() {
    let dir = tempfile::tempdir().expect("temporary directory");
    assert!(probe_of(dir.path())().expect("a file system") > 0);
}
