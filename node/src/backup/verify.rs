//! `umbel backup --verify`: reads every row of a backup, and writes nothing.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use umbel_core::time::Timestamp;
use umbel_services::backup::PassphraseFile;
use umbel_storage::snapshot;

use super::archive::Archive;

/// Verifies a backup and returns a summary for the user.
pub(super) fn verify(file: &Path, passphrase_file: Option<&Path>) -> Result<String> {
    let passphrase = passphrase_file.map(PassphraseFile::read).transpose()?;
    let summary = summarize(file, passphrase.as_ref());
    let summary = summary.with_context(|| file.display().to_string())?;
    Ok(format!("{}: {summary}", file.display()))
}

fn summarize(file: &Path, passphrase: Option<&PassphraseFile>) -> Result<String> {
    let mut archive = Archive::open(file, passphrase.map(PassphraseFile::passphrase))?;
    let mut total_rows = 0_u64;
    while let Some(rows) = archive.next_shard(|shard, input| {
        let mut rows = 0;
        snapshot::read_rows(input, shard, |_, _, _| {
            rows += 1;
            Ok(())
        })?;
        Ok(rows)
    })? {
        total_rows += rows;
    }
    archive.check_files()?;

    let key_status = match (&archive.key, passphrase) {
        (Some(key_status), Some(passphrase)) => {
            passphrase.unlock(key_status)?;
            "The passphrase unlocks its CA keys and secrets"
        },
        (Some(_), None) => {
            "Its CA keys and secrets need a passphrase: check it with --passphrase-file"
        },
        (None, Some(_)) if archive.is_encrypted => "The cluster had no CA keys or secrets",
        (None, Some(_)) => bail!(
            "it has no encryption key to unlock: it was made without --passphrase-file, or the cluster had no CA keys or secrets"
        ),
        (None, None) => "It has no encryption key, so it cannot restore CA keys or secrets",
    };

    let manifest = &archive.manifest;
    let encryption_label = if archive.is_encrypted {
        "encrypted, "
    } else {
        ""
    };
    Ok(format!(
        "valid, {encryption_label}{total_rows} rows in {}, made by release {} at {}. {key_status}.{}",
        archive.describe_shards(),
        manifest.release,
        Timestamp::from_millis(manifest.created_at).rfc3339(),
        archive.describe_contents()
    ))
}
