//! A lower bound on the size of raft-engine's `.rewrite` files.
//!
//! Compaction moves the votes and last entries of idle groups into `.rewrite` files and deletes the
//! old files. The high-water mark covers only the newest writes, so it misses truncation there.
//! After each compaction has synced, a marker file therefore records the used length of the last
//! rewrite file.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use super::files::HEADER_BYTES;
use crate::permissions;

const MARKER_FILE: &str = "rewritten";
const BLOCK_BYTES: usize = 64 << 10;

/// The last rewrite file and how far it is filled.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RewriteExtent {
    name: String,
    bytes: u64,
}

/// Maintains the marker file.
#[derive(Debug)]
pub(super) struct RewriteMarker {
    dir: PathBuf,
    engine_dir: PathBuf,
    recorded: Option<RewriteExtent>,
}

impl RewriteMarker {
    /// Loads the marker, if it exists.
    pub(super) fn open(dir: &Path, engine_dir: &Path) -> io::Result<Self> {
        let recorded = match fs::read_to_string(dir.join(MARKER_FILE)) {
            Ok(text) => parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok(Self {
            dir: dir.to_owned(),
            engine_dir: engine_dir.to_owned(),
            recorded,
        })
    }

    /// Verifies the recovered files against the marker.
    pub(super) fn check(&self) -> Result<(), String> {
        let Some(RewriteExtent { name, bytes }) = &self.recorded else {
            return Ok(());
        };

        let path = self.engine_dir.join(name);
        let size = fs::metadata(&path).map(|metadata| metadata.len());
        let is_replaced = || {
            self.last_file_name()
                .is_ok_and(|last| last.is_some_and(|last| last > *name))
        };
        match size {
            Ok(size) if size >= *bytes => Ok(()),
            Ok(size) => {
                let path = path.display();
                Err(format!(
                    "{path} is damaged from offset {size} on, of {bytes}"
                ))
            },
            // rewritten again and deleted, before that was noted
            Err(_) if is_replaced() => Ok(()),
            // never used, and removed before the log was opened
            Err(_) if *bytes <= HEADER_BYTES as u64 => Ok(()),
            Err(error) => Err(format!("{}: {error}", path.display())),
        }
    }

    /// Records the current length. The data must already be synced.
    pub(super) fn record(&mut self) -> io::Result<()> {
        let Some(name) = self.last_file_name()? else {
            return Ok(());
        };
        let bytes = used_length(&self.engine_dir.join(&name))?;
        let current = Some(RewriteExtent { name, bytes });
        if current == self.recorded {
            return Ok(());
        }
        let Some(RewriteExtent { name, bytes }) = &current else {
            return Ok(());
        };

        let path = self.dir.join(MARKER_FILE);
        let temporary = self.dir.join("rewritten.tmp");
        let mut file = permissions::create(&temporary)?;
        file.write_all(format!("{bytes} {name}\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(&self.dir)?.sync_all()?;

        self.recorded = current;
        Ok(())
    }

    fn last_file_name(&self) -> io::Result<Option<String>> {
        let mut last = None;
        for file in fs::read_dir(&self.engine_dir)? {
            let name = file?.file_name().into_string().unwrap_or_default();
            if name.ends_with(".rewrite") && Some(&name) > last.as_ref() {
                last = Some(name);
            }
        }
        Ok(last)
    }
}

/// One past the last byte that is not zero: the rest was only allocated.
pub(super) fn used_length(path: &Path) -> io::Result<u64> {
    let file = File::open(path)?;
    let mut end = file.metadata()?.len();
    let mut block = vec![0; BLOCK_BYTES];
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES as u64);
        let length = usize::try_from(end - start).unwrap_or(BLOCK_BYTES);
        let block = block.get_mut(..length).unwrap_or_default();
        file.read_exact_at(block, start)?;
        if let Some(position) = block.iter().rposition(|byte| *byte != 0) {
            return Ok(start + position as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

fn parse(text: &str) -> Option<RewriteExtent> {
    let (bytes, name) = text.trim_end().split_once(' ')?;
    Some(RewriteExtent {
        name: name.to_owned(),
        bytes: bytes.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().expect("temporary directory");
        let engine = home.path().join("engine");
        fs::create_dir(&engine).expect("created");
        (home, engine)
    }

    #[test]
    fn lost_rewrite_data_is_detected_but_lost_padding_is_ignored() {
        let (home, engine) = home();
        let open = || RewriteMarker::open(home.path(), &engine).expect("readable");
        open().record().expect("nothing to note");
        assert_eq!(open().check(), Ok(()));
        let (first, second) = (engine.join("01.rewrite"), engine.join("02.rewrite"));
        fs::write(&first, [1; 100]).expect("written");
        fs::write(&second, [vec![2; 100], vec![0; 200_000]].concat()).expect("written");
        open().record().expect("noted");
        fs::write(&second, [2; 100]).expect("the allocated end is cut off");
        assert_eq!(open().check(), Ok(()));
        fs::write(&second, [2; 99]).expect("written");
        assert!(open().check().is_err(), "cut");
        fs::remove_file(&second).expect("removed");
        assert!(open().check().is_err(), "deleted");
        fs::write(engine.join("03.rewrite"), [3; 9]).expect("written");
        assert_eq!(open().check(), Ok(()), "rewritten again");
    }

    #[test]
    fn an_unused_rewrite_file_may_be_missing() {
        let (home, engine) = home();
        let open = || RewriteMarker::open(home.path(), &engine).expect("readable");
        fs::write(engine.join("01.rewrite"), [1; 100]).expect("written");
        // Simulate a full disk: the engine created the next file but continued with the previous
        // one.
        let next = engine.join("02.rewrite");
        fs::write(&next, []).expect("written");
        open().record().expect("noted");
        fs::remove_file(&next).expect("removed");
        assert_eq!(open().check(), Ok(()));
    }
}
