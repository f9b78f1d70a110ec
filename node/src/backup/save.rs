//! `umbel backup`: downloads and verifies a backup. The file gets its final name only when it is
//! complete.

use std::{
    fs::{self, OpenOptions},
    io::{BufReader, BufWriter, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use http_body_util::BodyExt as _;
use serde_json::json;
use umbel_ctl::{commands::client::Client, progress::Progress};
use umbel_services::backup::{
    format::{End, FormatError, Frame, Reader},
    read_passphrase,
};

use crate::cli::BackupArgs;

/// Writes the backup and returns a summary for the user.
pub(crate) async fn save(args: &BackupArgs) -> Result<String> {
    let out = &args.out;
    ensure!(!out.exists(), "{} exists already", out.display());
    let draft = out.with_extension("draft");
    let written = download(args, &draft).await;
    let checked = match (written, check(&draft)) {
        (Ok(bytes), checked) => checked.map(|end| (bytes, end)),
        // The cluster's abort reason is more useful than the connection error.
        (Err(_), Err(told)) if matches!(told.downcast_ref(), Some(FormatError::Aborted(_))) => {
            Err(told)
        },
        (Err(error), _) => Err(error),
    };
    match checked {
        Ok((bytes, end)) => {
            fs::rename(&draft, out).with_context(|| out.display().to_string())?;
            let shards = end.shards;
            Ok(format!("{}: {shards} shards, {bytes} bytes", out.display()))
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
    let mut body = client.stream(&path, wish).await?;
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

/// Reads the file as a restore would.
fn check(draft: &Path) -> Result<End> {
    let file = fs::File::open(draft).with_context(|| draft.display().to_string())?;
    let mut reader = Reader::open(BufReader::new(file))?;
    loop {
        if let Frame::End(end) = reader.next()? {
            if reader.is_at_end()? {
                return Ok(end);
            }
            bail!("bytes follow the end");
        }
    }
}
