//! `umbel backup`: downloads and verifies a backup. The file gets its final name only when it is
//! complete.

use std::{
    fs::{self, OpenOptions},
    io::{BufWriter, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use http_body_util::BodyExt as _;
use serde_json::json;
use umbel_ctl::{commands::client::Client, progress::Progress};
use umbel_services::backup::{format::FormatError, read_passphrase};

use super::archive::Archive;
use crate::cli::BackupArgs;

/// Writes the backup and returns a summary for the user.
pub(super) async fn save(args: &BackupArgs, out: &Path) -> Result<String> {
    ensure!(!out.exists(), "{} exists already", out.display());
    let draft = out.with_extension("draft");
    let written = download(args, &draft).await;
    let checked = match (written, check(&draft, args)) {
        (Ok(bytes), checked) => checked.map(|archive| (bytes, archive)),
        // The cluster's abort reason is more useful than the connection error.
        (Err(_), Err(told)) if matches!(told.downcast_ref(), Some(FormatError::Aborted(_))) => {
            Err(told)
        },
        (Err(error), _) => Err(error),
    };
    match checked {
        Ok((bytes, archive)) => {
            let (shards, files) = (archive.manifest.shards, archive.describe_files());
            fs::rename(&draft, out).with_context(|| out.display().to_string())?;
            Ok(format!(
                "{}: {shards} shards, {bytes} bytes{files}",
                out.display()
            ))
        },
        Err(error) => {
            // Remove the partial file, which is useless and could interfere with the next backup.
            drop(fs::remove_file(&draft));
            Err(error)
        },
    }
}

async fn download(args: &BackupArgs, draft: &Path) -> Result<u64> {
    let shown = || draft.display().to_string();
    let client = Client::from_args(&args.connection)?;
    let passphrase = args.passphrase_file.as_deref().map(read_passphrase);
    let wish = passphrase.transpose()?;
    let wish = wish.map(|passphrase| json!({ "passphrase": passphrase }).to_string());
    let path = ["api", "v1", "cluster", "backup"];
    let flags = [("history", args.history), ("media", args.media)];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
    let query: Vec<_> = flags.map(|(name, _)| (name, "true".to_owned())).collect();
    let mut body = client.stream(&path, &query, wish).await?;
    // The file holds all device data, so only its owner may read it.
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(draft)
        .with_context(shown)?;
    let (mut file, mut bytes) = (BufWriter::new(file), 0);
    let mut progress = Progress::start();
    while let Some(frame) = body.frame().await {
        let frame = frame.context("the connection was lost: start the backup again")?;
        if let Some(data) = frame.data_ref() {
            file.write_all(data).with_context(shown)?;
            bytes += data.len() as u64;
            progress.update(format_args!("downloaded {} KiB", bytes / 1024));
        }
    }
    file.flush().with_context(shown)?;
    file.get_ref().sync_all().with_context(shown)?;
    Ok(bytes)
}

/// Checks the structure and checksums of the file.
fn check(draft: &Path, args: &BackupArgs) -> Result<Archive> {
    let mut archive = Archive::open(draft).with_context(|| draft.display().to_string())?;
    while archive.next_shard(|_, _| Ok(()))?.is_some() {}
    archive.check_files()?;
    let extras = archive.manifest.extras;
    ensure!(
        (extras.history, extras.media) == (args.history, args.media),
        "the node runs release {}, which cannot back up history or media: upgrade it",
        archive.manifest.release
    );
    Ok(archive)
}
