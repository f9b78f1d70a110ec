//! Restores history, media and firmware files. The new node gets those of all former nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read},
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context as _, Result};
use umbel_core::events::FileId;
use umbel_history::FilePath;
use umbel_services::{
    artifacts::Files,
    backup::format::{FileHeader, Manifest},
    history::ArchiveBucket,
};

use super::archive::Archive;
use crate::config::Config;

/// Allows for the clocks of the node that made the backup and of the node that wrote a file.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(10);

/// Gives each store of the former cluster its own directory.
struct HistoryStores {
    root: PathBuf,
    store_numbers: BTreeMap<(String, Option<u64>), u64>,
}

impl HistoryStores {
    /// `source` identifies the history that the file comes from.
    fn locate(&mut self, source: &str, path: &str) -> io::Result<FilePath> {
        let mut path = FilePath::parse(path)?;
        let next_number = self.store_numbers.len() as u64;
        let number = self
            .store_numbers
            .entry((source.to_owned(), path.restored_store));
        path.restored_store = Some(*number.or_insert(next_number));
        Ok(path)
    }

    /// Adds the archived files that the backup lacks or has an older version of. Returns their number.
    ///
    /// They join the store of their origin. Its day files remember which journals they contain, so no
    /// record appears twice.
    async fn download(&mut self, bucket: &ArchiveBucket, manifest: &Manifest) -> Result<u64> {
        let names = manifest.history_archives.iter();
        let mut sources: BTreeMap<_, _> = names.map(|name| (name, name.clone())).collect();
        for origin in &manifest.histories {
            sources.extend(
                origin
                    .archive
                    .as_ref()
                    .map(|name| (name, origin.node.to_string())),
            );
        }
        let unchanged_before =
            UNIX_EPOCH + Duration::from_millis(manifest.created_at).saturating_sub(CLOCK_SKEW_MAX);

        let mut downloaded_count = 0;
        for (name, source) in sources {
            for (path, file) in &bucket.index(name).await?.files {
                let target = self.locate(&source, path)?;
                if file.source.modified >= unchanged_before || !target.resolve(&self.root).exists()
                {
                    bucket
                        .download(name, path, file, target.create(&self.root)?)
                        .await?;
                    downloaded_count += 1;
                }
            }
        }
        Ok(downloaded_count)
    }
}

fn create(path: PathBuf) -> io::Result<(File, PathBuf)> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    Ok((File::create(&path)?, path))
}

/// Reads the rest of the backup, and returns lines for the summary. Restores only the `referenced_media`
/// media files: the others belong to events that were deleted, or that are newer than the backup.
pub(super) async fn restore(
    archive: &mut Archive,
    config: &Config,
    referenced_media: &BTreeSet<FileId>,
) -> Result<String> {
    let folder = File::open(&config.node.data_dir)?;
    let mut history = HistoryStores {
        root: config.node.data_dir.join("history"),
        store_numbers: BTreeMap::new(),
    };

    let write_file = |header: &FileHeader, contents: &mut dyn Read| {
        let (mut file, path) = match header {
            FileHeader::History { origin, path } => {
                let path = history.locate(&origin.to_string(), path)?;
                (path.create(&history.root)?, path.resolve(&history.root))
            },
            FileHeader::Firmware(digest) => create(Files::new(&config.node.data_dir).path(digest))?,
            FileHeader::Media(id) if referenced_media.contains(id) => {
                create(config.events.media.path_of(*id))?
            },
            FileHeader::Media(_) | FileHeader::Damaged { .. } => return Ok(None),
        };
        io::copy(contents, &mut file).with_context(|| path.display().to_string())?;
        Ok(Some(path))
    };
    archive.read_files(write_file, |path, is_complete| {
        Ok(path
            .filter(|_| !is_complete)
            .map_or(Ok(()), fs::remove_file)?)
    })?;

    let mut lines = vec![archive.describe_contents()];
    let missing = referenced_media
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
        let count = history.download(&bucket, &archive.manifest).await;
        let count = count.context(
            "cannot read the history archive; to restore without it, set `history.archive = false`",
        )?;
        lines.push(format!("History files from S3: {count}"));
    }
    if !history.store_numbers.is_empty()
        || !referenced_media.is_empty()
        || archive.manifest.extras.firmware
    {
        // Much faster than one sync for each file and directory.
        rustix::fs::syncfs(folder)?;
    }
    Ok(lines.join("\n"))
}
