//! `umbel restore`: creates a single-node cluster from a backup. Rows go through the log like any
//! other write.

use std::{
    fs::{self, File},
    io::{BufReader, Read, Seek, SeekFrom, Write as _},
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::sync::mpsc;
use umbel_actors::ports::Clock as _;
use umbel_cluster::meta::restore_encryption_key;
use umbel_core::{cluster::Release, ids::ShardId, time::Timestamp};
use umbel_services::backup::{
    WrappedKey,
    format::{Frame, Manifest, Reader, ShardEnd},
    read_passphrase,
};
use umbel_storage::{Ledger, Write, snapshot};

use super::{
    command::{RowBatch, commit},
    versions,
};
use crate::{cli::RestoreArgs, clock::SystemClock, compose, config::Config, datadir};

/// Maximum number of batches queued between the reader and the writer.
const BATCH_QUEUE_CAPACITY: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RestoreSummary {
    shards: u16,
    rows: u64,
    /// The amount by which versions were raised.
    skipped: u64,
    /// Whether the CA keys are usable.
    has_keys: bool,
}

/// Restores the cluster and returns a summary for the user.
pub(crate) async fn restore(args: &RestoreArgs, config: &Config) -> Result<String> {
    let folder = &config.node.data_dir;
    datadir::check_complete(folder)?;
    ensure!(
        datadir::is_empty(folder).with_context(|| folder.display().to_string())?,
        "{} is not empty; a backup is restored into an empty folder",
        folder.display()
    );
    let shown = || args.input.display().to_string();
    let file = File::open(&args.input).with_context(shown)?;
    let mut reader = Reader::open(BufReader::new(file)).with_context(shown)?;
    let Frame::Manifest(manifest) = reader.next().with_context(shown)? else {
        bail!("{}: there is no manifest", shown());
    };
    ensure!(
        manifest.shards == config.cluster.shards,
        "the backup has {} shards and the configuration says {}: set `cluster.shards = {}`",
        manifest.shards,
        config.cluster.shards,
        manifest.shards
    );
    // Release 0.1 reused versions after a restore. Its backups keep that behavior unless
    // `--raise-versions` is given.
    let is_old = Release::parse(&manifest.release).is_none_or(|release| release < Release::V0_2);
    let skips = !is_old || args.raise_versions;
    let passphrase = args.passphrase_file.as_deref().map(read_passphrase);
    let passphrase = passphrase.transpose()?;
    // A partial restore must never be started, even if this process crashes.
    datadir::begin_restore(folder).with_context(|| folder.display().to_string())?;
    let restored = restore_shards(reader, &manifest, config, skips, passphrase.as_deref()).await;
    let restored = match restored {
        Ok(restored) => restored,
        Err(error) => {
            // The directory was empty before the restore.
            datadir::discard_restore(folder)
                .context("what was restored so far could not be removed")?;
            return Err(error.context(shown()));
        },
    };
    datadir::end_restore(folder).with_context(|| folder.display().to_string())?;
    let (rows, shards) = (restored.rows, restored.shards);
    let versions = if skips {
        format!(
            "Shadow versions and catalog revisions are raised by {}, so that devices accept new deltas",
            restored.skipped
        )
    } else {
        format!(
            "Shadow versions continue where this backup of release {} ends: if the cluster served \
             devices after the backup, they may ignore new deltas, so empty the folder and restore again \
             with --raise-versions",
            manifest.release
        )
    };
    let keys = if restored.has_keys {
        ""
    } else {
        " CA keys, if the catalog has any, have to be imported again (`umbel ca import`): the \
         backup has none, or --passphrase-file is missing."
    };
    Ok(format!(
        "{rows} rows of {shards} shards are in {}. {versions}.{keys} Start the node, then add other nodes with `umbel ctl token create`",
        folder.display()
    ))
}

async fn restore_shards(
    mut reader: Reader<BufReader<File>>,
    manifest: &Manifest,
    config: &Config,
    skips: bool,
    passphrase: Option<&str>,
) -> Result<RestoreSummary> {
    let store = compose::OfflineStore::bootstrap(config).await?;
    let ledger = store.ledger();
    let outcome = async {
        let mut restored = RestoreSummary::default();
        let mut next = 0;
        let mut wrapped: Option<WrappedKey> = None;
        loop {
            // Between shards, only a shard header or the end frame is valid.
            match reader.next()? {
                Frame::Shard(head) => {
                    let shard = ShardId(head.shard);
                    // The catalog, if present, follows all shards.
                    let is_catalog = shard == ShardId::META && next == manifest.shards;
                    ensure!(
                        is_catalog || head.shard == next,
                        "shard {shard} is out of order"
                    );
                    if let Some(spool) = spool(&mut reader, &config.node.data_dir)? {
                        restored.rows += load(spool, shard, &ledger).await?;
                        if !is_catalog {
                            restored.shards += 1;
                            next += 1;
                        }
                    }
                },
                Frame::Key(key) if next == 0 => wrapped = Some(key),
                Frame::End(end) => {
                    ensure!(
                        end.shards == restored.shards && restored.shards == manifest.shards,
                        "it has {} of {} shards",
                        restored.shards,
                        manifest.shards
                    );
                    ensure!(reader.is_at_end()?, "bytes follow the end");
                    if let (Some(wrapped), Some(passphrase)) = (&wrapped, passphrase) {
                        let key = wrapped.decrypt(passphrase)?;
                        restore_encryption_key(ledger.as_ref(), &key).await?;
                        restored.has_keys = true;
                    }
                    if skips {
                        let known = Timestamp::from_millis(manifest.created_at);
                        let now = SystemClock::start().wall();
                        restored.skipped = versions::raise_versions(&ledger, known, now).await?;
                    }
                    return Ok(restored);
                },
                Frame::Manifest(_)
                | Frame::Key(_)
                | Frame::Part(_)
                | Frame::ShardEnd(_)
                | Frame::Abandoned => {
                    bail!("a frame is out of place")
                },
            }
        }
    }
    .await;
    store.close().await;
    outcome
}

/// Collects one shard's parts in an anonymous file. Returns `None` if they were abandoned.
fn spool(reader: &mut Reader<BufReader<File>>, folder: &Path) -> Result<Option<File>> {
    let mut spool = tempfile_in(folder)?;
    let (mut bytes, mut crc) = (0, crc32fast::Hasher::new());
    loop {
        match reader.next()? {
            Frame::Part(part) => {
                spool.write_all(&part)?;
                crc.update(&part);
                bytes += part.len() as u64;
            },
            Frame::Abandoned => return Ok(None),
            Frame::ShardEnd(ShardEnd {
                bytes: wanted,
                crc32,
                ..
            }) => {
                ensure!(
                    bytes == wanted && crc.finalize() == crc32,
                    "the checksum of a shard does not match"
                );
                spool.seek(SeekFrom::Start(0))?;
                return Ok(Some(spool));
            },
            Frame::Manifest(_) | Frame::Key(_) | Frame::Shard(_) | Frame::End(_) => {
                bail!("a shard is truncated")
            },
        }
    }
}

/// Creates an unlinked file, which does not outlive the process.
fn tempfile_in(folder: &Path) -> std::io::Result<File> {
    let path = folder.join("restore.part");
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Checks a whole snapshot, then proposes its rows.
async fn load(mut spool: File, shard: ShardId, ledger: &Arc<dyn Ledger>) -> Result<u64> {
    let (sender, receiver) = mpsc::channel(BATCH_QUEUE_CAPACITY);
    let reading = tokio::task::spawn_blocking(move || {
        let mut read = |each: &mut dyn FnMut(Write)| {
            let mut input: BufReader<&mut File> = BufReader::new(&mut spool);
            let input: &mut dyn Read = &mut input;
            let read = snapshot::read_rows(input, shard, |table, key, value| {
                each(Write::put(table, key, value.to_vec()));
                Ok(())
            });
            spool.seek(SeekFrom::Start(0)).map(|_| read)
        };
        read(&mut |_| ())??;
        let mut command = RowBatch::default();
        let mut rows = 0;
        read(&mut |write| {
            rows += 1;
            if let Some(full) = command.push(write) {
                // If the writer has failed, it reports its own error.
                drop(sender.blocking_send(full));
            }
        })??;
        drop(sender.blocking_send(command.writes));
        Ok::<u64, anyhow::Error>(rows)
    });
    propose(receiver, shard, ledger).await?;
    reading.await.context("reading a snapshot")?
}

async fn propose(
    mut commands: mpsc::Receiver<Vec<Write>>,
    shard: ShardId,
    ledger: &Arc<dyn Ledger>,
) -> Result<()> {
    while let Some(writes) = commands.recv().await {
        commit(ledger, shard, writes).await?;
    }
    Ok(())
}
