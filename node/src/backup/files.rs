//! Restores history and media files. The new node gets those of all former nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read},
    path::PathBuf,
};

use anyhow::{Context as _, Result};
use umbel_core::events::FileId;
use umbel_history::FilePath;
use umbel_services::{backup::format::FileHeader, history::ArchiveBucket};

use super::archive::Archive;
use crate::config::Config;

/// Gives each store of the former cluster its own directory.
struct HistoryStores {
    root: PathBuf,
    numbers: BTreeMap<(String, Option<u64>), u64>,
}

impl HistoryStores {
    /// `source` identifies the history that the file comes from.
    fn create(&mut self, source: &str, path: &str) -> io::Result<(File, PathBuf)> {
        let (mut path, next) = (FilePath::parse(path)?, self.numbers.len() as u64);
        let number = self.numbers.entry((source.to_owned(), path.restored));
        path.restored = Some(*number.or_insert(next));
        Ok((path.create(&self.root)?, path.resolve(&self.root)))
    }

    /// Returns the number of files.
    async fn download(&mut self, bucket: &ArchiveBucket, archives: &[String]) -> Result<u64> {
        let mut count = 0;
        for name in archives {
            for (path, file) in &bucket.index(name).await?.files {
                let (target, _) = self.create(name, path)?;
                bucket.download(name, (path, file), target).await?;
                count += 1;
            }
        }
        Ok(count)
    }
}

/// Reads the rest of the backup, and returns lines for the summary. Restores only the `referenced`
/// media files: the others belong to events that were deleted, or that are newer than the backup.
pub(super) async fn restore(
    archive: &mut Archive,
    config: &Config,
    referenced: &BTreeSet<FileId>,
) -> Result<String> {
    let folder = File::open(&config.node.data_dir)?;
    let mut history = HistoryStores {
        root: config.node.data_dir.join("history"),
        numbers: BTreeMap::new(),
    };
    let write = |header: &FileHeader, contents: &mut dyn Read| {
        let (mut file, path) = match header {
            FileHeader::History { origin, path } => history.create(&origin.to_string(), path)?,
            FileHeader::Media(id) if referenced.contains(id) => {
                let path = config.events.media.path_of(*id);
                path.parent().map_or(Ok(()), fs::create_dir_all)?;
                (File::create(&path)?, path)
            },
            FileHeader::Media(_) | FileHeader::Damaged { .. } => return Ok(None),
        };
        io::copy(contents, &mut file).with_context(|| path.display().to_string())?;
        Ok(Some(path))
    };
    archive.read_files(write, |path, is_complete| {
        Ok(path
            .filter(|_| !is_complete)
            .map_or(Ok(()), fs::remove_file)?)
    })?;

    let mut lines = vec![archive.describe_files()];
    let missing = referenced
        .iter()
        .filter(|id| !config.events.media.path_of(**id).exists());
    if let count @ 1.. = missing.count() {
        lines.push(format!(
            "Media files that were lost or deleted before the backup could copy them: {count}"
        ));
    }
    if let Some(bucket) = config
        .history
        .as_ref()
        .and_then(|history| history.archive.clone())
    {
        let bucket = ArchiveBucket::new(bucket);
        let count = history
            .download(&bucket, &archive.manifest.history_archives)
            .await;
        let count = count.context(
            "cannot read the history archive; to restore without it, set `history.archive = false`",
        )?;
        lines.push(format!("History files from S3: {count}"));
    }
    if !history.numbers.is_empty() || !referenced.is_empty() {
        // Much faster than one sync for each file and directory.
        rustix::fs::syncfs(folder)?;
    }
    Ok(lines.join("\n"))
}
