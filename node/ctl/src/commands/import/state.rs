//! The position of an import, saved after each page, and the list of what it could not take.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::terminal::escape_text;

/// The summary repeats this many lines of the list.
const LINES_SHOWN: usize = 100;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// The source and the destination.
    run: String,
    /// The index of the current step.
    pub(super) step: usize,
    pub(super) cursor: Option<String>,
    /// By kind.
    pub(super) counts: BTreeMap<String, u64>,
    pub(super) problems: u64,
    list_bytes: u64,
    /// The policies that were imported.
    pub(super) policies: BTreeSet<String>,
    /// The static groups, and whether each was imported.
    pub(super) groups: BTreeMap<String, bool>,
}

pub(super) struct State {
    pub(super) position: Position,
    pub(super) is_resumed: bool,
    pub(super) list_path: PathBuf,
    position_path: PathBuf,
    list: File,
}

impl State {
    pub(super) fn open(dir: &Path, prefix: &str, run: String, restart: bool) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let (position_path, list_path) = (
            dir.join(format!("{prefix}position.json")),
            dir.join(format!("{prefix}problems.txt")),
        );
        let list = File::options().create(true).append(true).open(&list_path)?;
        list.try_lock()
            .map_err(|_locked| io::Error::other("another import uses this directory"))?;
        // Starting again is always safe, so an unreadable position is ignored.
        let saved = fs::read(&position_path)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<Position>(&bytes).ok());
        let length = list.metadata()?.len();
        let saved =
            saved.filter(|saved| !restart && saved.run == run && saved.list_bytes <= length);
        let (is_resumed, position) = (
            saved.is_some(),
            saved.unwrap_or_else(|| Position {
                run,
                ..Position::default()
            }),
        );
        list.set_len(position.list_bytes)?;
        Ok(Self {
            position,
            is_resumed,
            list_path,
            position_path,
            list,
        })
    }

    /// Counts an item, or lists its problem.
    pub(super) fn record(
        &mut self,
        kind: &str,
        name: &str,
        problem: Option<&str>,
    ) -> io::Result<()> {
        let Some(problem) = problem else {
            *self.position.counts.entry(kind.to_owned()).or_default() += 1;
            return Ok(());
        };
        self.position.problems += 1;
        writeln!(
            self.list,
            "{}",
            escape_text(&format!("{kind} {name}: {problem}"))
        )
    }

    pub(super) fn save(&mut self) -> io::Result<()> {
        self.position.list_bytes = self.list.metadata()?.len();
        let temporary = self.position_path.with_extension("new");
        fs::write(&temporary, serde_json::to_vec(&self.position)?)?;
        fs::rename(temporary, &self.position_path)
    }

    /// Deletes the position, so that the next run copies everything again. Returns the start of the list.
    pub(super) fn finish(&self) -> io::Result<Vec<String>> {
        fs::remove_file(&self.position_path)?;
        BufReader::new(File::open(&self.list_path)?)
            .lines()
            .take(LINES_SHOWN)
            .collect()
    }
}
