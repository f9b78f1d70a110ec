//! Backup and restore of a whole cluster.
//!
//! A backup is one file: a manifest, a snapshot of each shard at one log index, optionally history
//! and media files, and an end marker. It is taken while the cluster is running and is *consistent per shard*: two shards may be
//! captured at different times.
//!
//! A restore creates a *new* single-node cluster with its own ID, CA and node IDs, so returning
//! nodes of the old cluster cannot be mistaken for members with newer data. Other nodes then join
//! it. A backup holds devices, shadows, sessions with their subscriptions and queued messages, and
//! retained messages, but not the membership. A session that was connected during the backup is
//! treated as if its gateway had failed: its will is published unless the client reconnects within
//! the grace period. Shadow versions and catalog revisions resume above any value that a client can
//! have seen (`versions.rs`).

mod archive;
mod command;
mod files;
mod history_gaps;
mod invitations;
mod restore;
mod save;
mod unfinished;
mod verify;
pub(crate) mod versions;

use anyhow::{Context as _, Result};
use umbel_ctl::output::{print_error, print_line};

pub(crate) use self::restore::restore;
use crate::cli::BackupArgs;

/// Runs `umbel backup` and prints its summary.
pub(crate) async fn run(args: &BackupArgs) -> Result<()> {
    if let Some(file) = &args.verify {
        return print_line(verify::verify(file, args.passphrase_file.as_deref())?);
    }
    let out = args.out.as_deref().context("--out is required")?;
    if matches!(out.to_str(), Some("-" | "/dev/stdout")) {
        save::to_stdout(args).await.map(print_error)
    } else {
        print_line(save::to_file(args, out).await?)
    }
}
