use super::*;

fn space(free: &Arc<AtomicU64>) -> DiskSpace {
    let probed = Arc::clone(free);
    let probe: Probe = Arc::new(move || Ok(probed.load(Ordering::Relaxed)));
    DiskSpace::new(probe, 1600, Duration::ZERO)
}

fn admitted(space: &DiskSpace) -> usize {
    [
        WritePurpose::Maintenance,
        WritePurpose::Replication,
        WritePurpose::Command,
    ]
    .into_iter()
    .take_while(|purpose| space.admits(*purpose))
    .count()
}

#[test]
fn writes_are_shed_in_steps_and_resume_with_hysteresis() {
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
fn a_rejected_write_blocks_writes_until_a_trial_succeeds() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let home = dir.path().join("not there yet");
    let space = DiskSpace {
        probe_interval: Duration::ZERO,
        ..DiskSpace::for_dir(&home, 0)
    };
    let space = DiskSpace {
        probe: Arc::new(|| Ok(1 << 40)),
        dir: Some(home.clone()),
        ..space
    };
    assert_eq!(admitted(&space), 3);
    space.record_rejected_write(&"quota exceeded");
    assert_eq!((admitted(&space), space.rejected_write_count()), (0, 1));
    fs::create_dir(&home).expect("created");
    until_admitted(&space);
    assert_eq!(fs::read_dir(&home).expect("readable").count(), 0);
}

fn until_admitted(space: &DiskSpace) {
    let started_at = Instant::now();
    while admitted(space) < 3 {
        assert!(started_at.elapsed() < Duration::from_mins(1), "{space:?}");
        thread::yield_now();
    }
}

#[test]
fn a_read_only_file_system_is_distinguished_from_a_full_one() {
    let kind = Arc::new(Mutex::new(io::ErrorKind::ReadOnlyFilesystem));
    let probe_kind = Arc::clone(&kind);
    let probe: Probe = Arc::new(move || Err((*probe_kind.lock()).into()));
    let space = DiskSpace::new(probe, 1600, Duration::ZERO);

    assert_eq!(admitted(&space), 0);
    let message = space.status_message();
    assert!(
        message.contains("read-only") && !message.contains("free some space"),
        "{message}"
    );

    *kind.lock() = io::ErrorKind::StorageFull;
    assert_eq!(admitted(&space), 0);
    assert!(space.status_message().contains("free some space"));
}

/// `/dev/shm` is another file system on every Linux machine that has one.
#[test]
fn linked_directories_on_other_disks_are_monitored() {
    let Ok(other_disk) = tempfile::tempdir_in("/dev/shm") else {
        return;
    };
    let home = tempfile::tempdir().expect("temporary directory");
    fs::create_dir(home.path().join("state")).expect("created");
    std::os::unix::fs::symlink(other_disk.path(), home.path().join("log")).expect("linked");
    let device = |path: &Path| fs::metadata(path).expect("there").dev();
    if device(home.path()) == device(other_disk.path()) {
        return;
    }
    let log = home.path().join("log");
    assert_eq!(
        distinct_file_systems(home.path()),
        [home.path().to_owned(), log]
    );
    let space = DiskSpace::for_dir(home.path(), 0);
    space.record_rejected_write(&"no space left on the log's disk");
    // A directory at the trial file's path makes the trial fail on the other disk only.
    let blocker = other_disk.path().join(TRIAL_FILE);
    fs::create_dir(&blocker).expect("created");
    let started_at = Instant::now();
    while space.probe_state.lock().trial.is_none() {
        assert!(started_at.elapsed() < Duration::from_mins(1), "it is tried");
        assert_eq!(admitted(&space), 0);
    }
    while space.probe_state.lock().trial.is_some() {
        assert_eq!(admitted(&space), 0);
    }
    fs::remove_dir(blocker).expect("removed");
    until_admitted(&space);
}

#[test]
fn the_real_probe_reports_free_space() {
    let dir = tempfile::tempdir().expect("temporary directory");
    assert!(file_system_probe(dir.path())().expect("a file system") > 0);
}
