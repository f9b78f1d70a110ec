//! Integrity checks on raft-engine's files before and after it opens them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

use super::rewritten::used_length;
use crate::permissions;

const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
/// Version and alignment follow the magic, eight bytes each.
pub(super) const HEADER_BYTES: usize = MAGIC.len() + 16;

/// Validates all file headers. They have no checksum, and a flipped bit in the alignment field
/// makes raft-engine abort silently on a huge allocation. Umbel never sets an alignment.
pub(super) fn check_headers(engine_dir: &Path) -> io::Result<Result<(), String>> {
    for name in file_sizes(engine_dir)?.into_keys() {
        if !name.ends_with(".raftlog") && !name.ends_with(".rewrite") {
            continue;
        }
        let path = engine_dir.join(name);
        let mut header = Vec::with_capacity(HEADER_BYTES);
        File::open(&path)?
            .take(HEADER_BYTES as u64)
            .read_to_end(&mut header)?;

        let alignment = header.get(MAGIC.len() + 8..).unwrap_or_default();
        if header.starts_with(MAGIC) && alignment.iter().any(|byte| *byte != 0) {
            let path = path.display();
            return Ok(Err(format!(
                "{path} is damaged at offset {}",
                MAGIC.len() + 8
            )));
        }
    }
    Ok(Ok(()))
}

/// Removes trailing files that were never written. Release 0.1 left them on a full disk, which
/// makes recovery mistake the previous file's tail for the middle of the log.
pub(super) fn remove_unused(engine_dir: &Path) -> io::Result<()> {
    let names = file_sizes(engine_dir)?.into_keys();
    let (logs, others): (Vec<_>, Vec<_>) = names.partition(|name| name.ends_with(".raftlog"));
    let rewrites = others.into_iter().filter(|name| name.ends_with(".rewrite"));

    for files in [logs, rewrites.collect()] {
        for name in files.iter().skip(1).rev() {
            let path = engine_dir.join(name);
            if used_length(&path)? > HEADER_BYTES as u64 {
                break;
            }
            tracing::info!(path = %path.display(), "removing an unused Raft log file");
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// File sizes recorded before the first repair attempt changes them. Recovery may truncate only the
/// last file of each kind.
pub(super) struct RepairGuard {
    marker_path: PathBuf,
    dir: PathBuf,
    sizes: BTreeMap<String, u64>,
}

impl RepairGuard {
    /// Loads the sizes from an unfinished repair, whose truncations a later attempt could not
    /// otherwise detect.
    pub(super) fn unfinished(dir: &Path, engine_dir: &Path) -> io::Result<Option<Self>> {
        let marker_path = dir.join("repairing");
        match fs::read_to_string(&marker_path) {
            Ok(text) => Ok(Some(Self {
                marker_path,
                dir: engine_dir.to_owned(),
                sizes: parse_file_sizes(&text),
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn before_repair(dir: &Path, engine_dir: &Path) -> io::Result<Self> {
        if let Some(unfinished) = Self::unfinished(dir, engine_dir)? {
            return Ok(unfinished);
        }

        let marker_path = dir.join("repairing");
        let sizes = file_sizes(engine_dir)?;
        let lines: Vec<_> = sizes
            .iter()
            .map(|(name, bytes)| format!("{bytes} {name}"))
            .collect();
        let temporary = dir.join("repairing.tmp");
        let mut file = permissions::create(&temporary)?;
        file.write_all(lines.join("\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &marker_path)?;
        File::open(dir)?.sync_all()?;

        Ok(Self {
            marker_path,
            dir: engine_dir.to_owned(),
            sizes,
        })
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for extension in [".raftlog", ".rewrite"] {
            let mut files = self
                .sizes
                .iter()
                .filter(|(name, _)| name.ends_with(extension))
                .rev();
            // the last one was being written
            files.next();
            for (name, old_size) in files {
                let path = self.dir.join(name);
                let size = fs::metadata(&path).map_or(0, |metadata| metadata.len());
                if size < *old_size {
                    let path = path.display();
                    return Err(format!(
                        "{path} is damaged from offset {size} on, of {old_size}"
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<()> {
        fs::remove_file(self.marker_path)
    }
}

/// Bytes of each file of a folder.
pub(super) fn file_sizes(dir: &Path) -> io::Result<BTreeMap<String, u64>> {
    let mut sizes = BTreeMap::new();
    for file in fs::read_dir(dir)? {
        let file = file?;
        if let Ok(name) = file.file_name().into_string() {
            sizes.insert(name, file.metadata()?.len());
        }
    }
    Ok(sizes)
}

fn parse_file_sizes(text: &str) -> BTreeMap<String, u64> {
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines
        .filter_map(|(bytes, name)| Some((name.to_owned(), bytes.parse().ok()?)))
        .collect()
}
