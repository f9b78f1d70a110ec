//! `umbel backup`: downloads a backup, and verifies it on the way. A file gets its final name only
//! when it is complete.

use std::{
    fs::{self, File, TryLockError},
    io::{self, BufWriter, Cursor, IsTerminal as _, Read, Write as _},
    os::{fd::AsFd as _, unix::fs::OpenOptionsExt as _},
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use serde_json::json;
use tokio::{runtime::Handle, task::spawn_blocking};
use umbel_ctl::{commands::client::Client, progress::Progress};
use umbel_services::backup::{encryption::Encryptor, format::Extras, read_passphrase};

use super::archive::Archive;
use crate::cli::BackupArgs;

/// Returns a summary for the user.
pub(super) async fn to_file(args: &BackupArgs, out: &Path) -> Result<String> {
    ensure!(!out.exists(), "{} exists already", out.display());
    let temp_path = out.with_added_extension("draft");
    let temp_name = || temp_path.display().to_string();
    // The file holds all device data, so only its owner may read it.
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&temp_path)
        .with_context(temp_name)?;

    // Other errors are ignored, because some network shares have no locks.
    let is_in_use = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    ensure!(
        !is_in_use && !out.exists(),
        "another backup is writing {}: wait for it, or choose another name",
        out.display()
    );
    file.set_len(0).with_context(temp_name)?;

    let result = download(args, file.try_clone()?, temp_name())
        .await
        .and_then(|summary| {
            file.sync_all().with_context(temp_name)?;
            fs::rename(&temp_path, out).with_context(|| out.display().to_string())?;
            Ok(format!("{}: {summary}", out.display()))
        });
    if result.is_err() {
        drop(fs::remove_file(&temp_path));
    }
    result
}

/// Returns a summary for the user.
pub(super) async fn to_stdout(args: &BackupArgs) -> Result<String> {
    ensure!(
        !io::stdout().is_terminal(),
        "standard output is a terminal, which would damage the backup: redirect it, and run `kubectl exec` without -t"
    );
    let output = io::stdout().as_fd().try_clone_to_owned()?;
    download(args, output.into(), "standard output".to_owned()).await
}

async fn download(args: &BackupArgs, output: File, output_name: String) -> Result<String> {
    let client = Client::from_args(&args.connection)?;
    let passphrase = args
        .passphrase_file
        .as_deref()
        .map(read_passphrase)
        .transpose()?;
    let encryptor = passphrase
        .as_deref()
        .filter(|_| args.encrypt)
        .map(Encryptor::new)
        .transpose()?;

    let request = passphrase.map(|passphrase| json!({ "passphrase": passphrase }).to_string());
    let path = ["api", "v1", "cluster", "backup"];
    let flags = [
        ("history", args.history),
        ("media", args.media),
        ("firmware", args.firmware),
        ("partial", args.partial),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
    let query: Vec<_> = flags.map(|(name, _)| (name, "true".to_owned())).collect();
    let download = Download {
        body: client.stream(&path, &query, request).await?,
        unread: Cursor::default(),
        encryptor,
        output: BufWriter::new(output),
        output_name,
        written_bytes: 0,
        progress: Progress::start(),
    };

    let extras = Extras {
        history: args.history,
        media: args.media,
        firmware: args.firmware,
    };
    spawn_blocking(move || download.run(extras)).await?
}

/// A response that is copied to the output while it is read. Blocks.
struct Download {
    body: Incoming,
    unread: Cursor<Bytes>,
    encryptor: Option<Encryptor>,
    output: BufWriter<File>,
    output_name: String,
    written_bytes: u64,
    progress: Progress,
}

impl Download {
    fn run(mut self, extras: Extras) -> Result<String> {
        let mut archive = Archive::new(&mut self, None)?;
        ensure!(
            archive.manifest.extras == extras,
            "the node runs release {}, which cannot back up the requested files: upgrade it",
            archive.manifest.release
        );
        while archive.next_shard(|_, _| Ok(()))?.is_some() {}
        archive.check_files()?;
        let shards = archive.describe_shards();
        let contents = archive.describe_contents();

        if let Some(encryptor) = self.encryptor.take() {
            self.write(&encryptor.finish())?;
        }
        self.output.flush().context(self.output_name)?;
        Ok(format!("{shards}, {} bytes{contents}", self.written_bytes))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written_bytes += bytes.len() as u64;
        self.progress
            .update(format_args!("downloaded {} KiB", self.written_bytes / 1024));
        let write_result = self.output.write_all(bytes);
        write_result.map_err(|error| io::Error::other(format!("{}: {error}", self.output_name)))
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.unread.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let Some(frame) = Handle::current().block_on(self.body.frame()) else {
                return Ok(0);
            };
            let frame = frame.map_err(|error| {
                io::Error::other(format!(
                    "the connection was lost: start the backup again: {error}"
                ))
            })?;

            let data = frame.into_data().unwrap_or_default();
            let encrypted = self
                .encryptor
                .as_mut()
                .map(|encryptor| encryptor.update(&data));
            self.write(encrypted.as_deref().unwrap_or(&data))?;
            self.unread = Cursor::new(data);
        }
    }
}
