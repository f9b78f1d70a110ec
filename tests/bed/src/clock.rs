//! The wall clock of a node, moved by libfaketime; monotonic time is left alone.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

const HOUR: i64 = 3600;
/// Tolerance of the self-check, in seconds.
const SLACK: i64 = 60;
const NAME: &str = "libfaketimeMT.so.1";

/// One node's clock.
#[derive(Debug)]
pub struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// Creates a clock without offset, controlled by a file in `folder`. Fails if libfaketime does
    /// not work.
    pub fn create(folder: &Path) -> Result<Self> {
        let clock = Self {
            library: library()?,
            file: folder.join("clock"),
        };
        clock.set(HOUR)?;
        let moved = observed_time(clock.environment())? - observed_time(Vec::new())?;
        clock.set(0)?;
        ensure!(
            (HOUR - SLACK..HOUR + SLACK).contains(&moved),
            "a clock that was moved by an hour is wrong by {moved} s"
        );
        Ok(clock)
    }

    /// Sets the clock's offset in seconds.
    pub fn set(&self, seconds: i64) -> Result<()> {
        // Replace the file atomically.
        let new = self.file.with_extension("new");
        fs::write(&new, format!("{seconds:+}\n"))?;
        fs::rename(&new, &self.file)?;
        Ok(())
    }

    /// Returns the environment variables that apply this clock to a process.
    pub fn environment(&self) -> Vec<(String, String)> {
        [
            ("LD_PRELOAD", self.library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.display().to_string()),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }
}

/// Returns the time that a process with this environment sees.
fn observed_time(environment: Vec<(String, String)>) -> Result<i64> {
    let output = Command::new("date").arg("+%s").envs(environment).output()?;
    Ok(String::from_utf8(output.stdout)?.trim().parse()?)
}

/// Locates libfaketime in Debian's per-architecture directory.
fn library() -> Result<PathBuf> {
    fs::read_dir("/usr/lib")?
        .filter_map(|entry| Some(entry.ok()?.path().join("faketime").join(NAME)))
        .find(|path| path.exists())
        .context(
            "clocks are moved by libfaketime, which is not installed; `--faults` chooses others",
        )
}
