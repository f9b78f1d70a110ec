//! The progress of one run, saved after each page. The cluster stores the record of earlier runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use umbel_core::import::{Failure, Key, PolicyEdit};

use crate::{clock, terminal::escape_text};

/// The summary repeats this many lines of a list.
const LINES_SHOWN: usize = 100;
/// After longer interruptions, the copied items may be out of date, so the run starts over.
const PAUSE_SECONDS_MAX: u64 = 3_600;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// The source, the destination and the options.
    #[serde(rename = "run")]
    run_identity: String,
    /// Unix time in seconds.
    saved_at: u64,
    /// The total length of all interruptions.
    pub(super) paused_seconds: u64,
    /// The index of the current step.
    pub(super) step: usize,
    pub(super) cursor: Option<String>,
    /// By kind.
    pub(super) counts: BTreeMap<String, u64>,
    pub(super) deleted: BTreeMap<String, u64>,
    pub(super) problems: u64,
    pub(super) warnings: u64,
    /// The sizes of the problems, the warnings and the journal.
    file_bytes: [u64; 3],
    /// Every node runs release 0.4.
    pub(super) is_upgraded: bool,
    /// The source has so many policies that only the shared ones go into the catalog.
    pub(super) prefers_inline: bool,
    /// The enabled event types.
    pub(super) events: BTreeSet<String>,
    /// Kinds that the source did not list, so their deletions are unknown.
    #[serde(rename = "unlisted")]
    pub(super) unlisted_kinds: BTreeSet<String>,
    /// The share of each catalog limit that a dry run has planned so far.
    #[serde(rename = "planned")]
    pub(super) planned_usage: BTreeMap<String, usize>,
}

impl Position {
    fn paused_seconds_until_now(&self) -> u64 {
        let pause = clock::now().seconds().saturating_sub(self.saved_at);
        self.paused_seconds.saturating_add(pause)
    }
}

/// The facts about an item of the source that later steps need.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Entry {
    Imported,
    Failed(Failure),
    /// A catalog policy, with its document.
    Policy(String),
    /// A policy that each of its certificates stores.
    InlinePolicy {
        is_used: bool,
    },
    PolicyEdit(Box<PolicyEdit>),
    /// The ID of a certificate that has lost access in Umbel.
    Withdrawal(String),
    /// A static group or a thing, with the policies of all its groups.
    Member {
        policies: Vec<String>,
    },
}

pub(super) struct LineFile {
    pub(super) path: PathBuf,
    file: File,
}

impl LineFile {
    fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(&path)?;
        Ok(Self { path, file })
    }

    fn append(&mut self, line: &str) -> io::Result<()> {
        self.file.write_all(format!("{line}\n").as_bytes())
    }

    fn lines(&self) -> io::Result<io::Lines<BufReader<File>>> {
        Ok(BufReader::new(File::open(&self.path)?).lines())
    }

    pub(super) fn first_lines(&self) -> io::Result<Vec<String>> {
        self.lines()?.take(LINES_SHOWN).collect()
    }
}

pub(super) struct State {
    pub(super) position: Position,
    pub(super) is_resumed: bool,
    pub(super) problems: LineFile,
    pub(super) warnings: LineFile,
    /// Restores `entries` after an interruption.
    journal: LineFile,
    /// By kind and name.
    entries: BTreeMap<String, BTreeMap<String, Entry>>,
    position_path: PathBuf,
}

impl State {
    pub(super) fn open(
        dir: &Path,
        prefix: &str,
        run_identity: String,
        restart: bool,
    ) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let path = |name: &str| dir.join(format!("{prefix}{name}"));
        let mut state = Self {
            position: Position {
                run_identity,
                ..Position::default()
            },
            is_resumed: false,
            problems: LineFile::open(path("problems.txt"))?,
            warnings: LineFile::open(path("warnings.txt"))?,
            journal: LineFile::open(path("journal.jsonl"))?,
            entries: BTreeMap::new(),
            position_path: path("position.json"),
        };

        let lock_result = state.problems.file.try_lock();
        lock_result.map_err(|_error| io::Error::other("another import uses this directory"))?;

        // Starting again is always safe, so an unreadable position is ignored.
        let sizes = state.file_bytes()?;
        if !restart
            && let Ok(bytes) = fs::read(&state.position_path)
            && let Ok(saved) = serde_json::from_slice::<Position>(&bytes)
            && saved.run_identity == state.position.run_identity
            && saved.paused_seconds_until_now() <= PAUSE_SECONDS_MAX
            && saved
                .file_bytes
                .iter()
                .zip(&sizes)
                .all(|(saved, size)| saved <= size)
        {
            let paused_seconds = saved.paused_seconds_until_now();
            state.position = saved;
            state.position.paused_seconds = paused_seconds;
            state.is_resumed = true;
        }

        for (file, bytes) in state.files().into_iter().zip(state.position.file_bytes) {
            file.set_len(bytes)?;
        }

        for line in state.journal.lines()? {
            let (key, entry): (Key, Entry) = serde_json::from_str(&line?).map_err(|error| {
                io::Error::other(format!("the journal is damaged ({error}): add --restart"))
            })?;
            state
                .entries
                .entry(key.kind)
                .or_default()
                .insert(key.name, entry);
        }

        state.save()?;
        Ok(state)
    }

    fn files(&self) -> [&File; 3] {
        [&self.problems.file, &self.warnings.file, &self.journal.file]
    }

    fn file_bytes(&self) -> io::Result<[u64; 3]> {
        let [problems, warnings, journal] = self.files().map(File::metadata);
        Ok([problems?.len(), warnings?.len(), journal?.len()])
    }

    pub(super) fn add_problem(&mut self, line: &str) -> io::Result<()> {
        self.position.problems += 1;
        self.problems.append(&escape_text(line))
    }

    pub(super) fn add_warning(&mut self, line: &str) -> io::Result<()> {
        self.position.warnings += 1;
        self.warnings.append(&escape_text(line))
    }

    pub(super) fn get(&self, kind: &str, name: &str) -> Option<&Entry> {
        self.entries.get(kind)?.get(name)
    }

    pub(super) fn all(&self, kind: &str) -> impl Iterator<Item = (&String, &Entry)> {
        self.entries.get(kind).into_iter().flatten()
    }

    pub(super) fn set(&mut self, key: Key, entry: Entry) -> io::Result<()> {
        self.journal
            .append(&serde_json::to_string(&(&key, &entry))?)?;
        self.entries
            .entry(key.kind)
            .or_default()
            .insert(key.name, entry);
        Ok(())
    }

    /// Returns an item that another one needs. A dependent item fails in the same way, because it could lack a `Deny`.
    pub(super) fn dependency(&self, kind: &str, name: &str) -> Result<&Entry, Failure> {
        let reason = || format!("its {kind} {name} was not imported");
        match self.get(kind, name) {
            Some(Entry::Failed(Failure::Rejected(_))) => Err(Failure::Rejected(reason())),
            Some(Entry::Failed(_)) | None => Err(Failure::Skipped(reason())),
            Some(entry) => Ok(entry),
        }
    }

    /// Returns the policies that a group or a thing has through groups.
    pub(super) fn group_policies(&self, kind: &str, name: &str) -> &[String] {
        if let Some(Entry::Member { policies }) = self.get(kind, name) {
            return policies;
        }
        &[]
    }

    pub(super) fn save(&mut self) -> io::Result<()> {
        self.position.file_bytes = self.file_bytes()?;
        self.position.saved_at = clock::now().seconds();
        let temp_path = self.position_path.with_extension("new");
        fs::write(&temp_path, serde_json::to_vec(&self.position)?)?;
        fs::rename(temp_path, &self.position_path)
    }

    /// Deletes the position, so that the next run reads everything again.
    pub(super) fn finish(&self) -> io::Result<()> {
        fs::remove_file(&self.position_path)?;
        fs::remove_file(&self.journal.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_resumes_with_exactly_its_saved_pages() {
        let dir = tempfile::tempdir().unwrap();
        let open = |run: &str| State::open(dir.path(), "", run.to_owned(), false).unwrap();
        let mut state = open("east");
        for name in ["saved", "unsaved"] {
            state.save().unwrap();
            state.set(Key::new("thing", name), Entry::Imported).unwrap();
            state.add_problem(name).unwrap();
        }
        drop(state);

        let state = open("east");
        assert!(state.all("thing").map(|(name, _)| name).eq(["saved"]));
        assert_eq!(state.problems.first_lines().unwrap(), ["saved"]);
        drop(state);
        assert_eq!(open("west").all("thing").count(), 0);
    }

    #[test]
    fn a_run_starts_over_after_a_long_pause() {
        let dir = tempfile::tempdir().unwrap();
        let open = || State::open(dir.path(), "", String::new(), false).unwrap();
        let mut state = open();
        state
            .set(Key::new("thing", "old"), Entry::Imported)
            .unwrap();
        state.save().unwrap();
        state.position.saved_at -= 2 * PAUSE_SECONDS_MAX;
        let bytes = serde_json::to_vec(&state.position).unwrap();
        fs::write(&state.position_path, bytes).unwrap();
        drop(state);

        let state = open();
        assert!(!state.is_resumed);
        assert_eq!(state.all("thing").count(), 0);
    }
}
