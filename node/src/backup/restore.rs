//! `umbel restore`: a backup becomes a new cluster of one node, through the log like everything else.

use std::{
    fs::{self, File},
    io::{BufReader, Read, Seek, SeekFrom, Write as _},
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::sync::mpsc;
use umbel_actors::ports::Clock as _;
use umbel_cluster::meta::restore_sealing_key;
use umbel_core::{cluster::Release, ids::ShardId, time::Timestamp};
use umbel_services::backup::{
    Wrapped,
    format::{Frame, Manifest, Reader, ShardEnd},
    passphrase_in,
};
use umbel_storage::{Ledger, Write, snapshot};

use super::{
    command::{Command, commit},
    versions,
};
use crate::{cli::RestoreArgs, clock::SystemClock, compose, config::Config, datadir};

/// Commands on their way at the same time.
const COMMANDS_WAITING: usize = 8;

/// What came back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Restored {
    shards: u16,
    rows: u64,
    /// By how many versions everything goes on later.
    skipped: u64,
    /// Whether the keys of authorities can be used.
    has_keys: bool,
}

/// Makes the cluster and returns what to tell the user.
pub(crate) async fn restore(args: &RestoreArgs, config: &Config) -> Result<String> {
    let folder = &config.node.data_dir;
    datadir::check_whole(folder)?;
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
    // Release 0.1 gave versions again, and what it left behind comes back as it did there, unless somebody asks for more.
    let is_old = Release::parse(&manifest.release).is_none_or(|release| release < Release::V0_2);
    let skips = !is_old || args.raise_versions;
    let passphrase = args.passphrase_file.as_deref().map(passphrase_in);
    let passphrase = passphrase.transpose()?;
    // Half a cluster must not be started, whatever happens to this process.
    datadir::begin_restore(folder).with_context(|| folder.display().to_string())?;
    let restored = fill(reader, &manifest, config, skips, passphrase.as_deref()).await;
    let restored = match restored {
        Ok(restored) => restored,
        Err(error) => {
            // It was empty before.
            datadir::empty(folder).context("what was restored so far could not be removed")?;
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

async fn fill(
    mut reader: Reader<BufReader<File>>,
    manifest: &Manifest,
    config: &Config,
    skips: bool,
    passphrase: Option<&str>,
) -> Result<Restored> {
    let store = compose::Store::found(config).await?;
    let ledger = store.ledger();
    let outcome = async {
        let mut restored = Restored::default();
        let mut next = 0;
        let mut wrapped: Option<Wrapped> = None;
        loop {
            // Between two shards: only a head or the end may come.
            match reader.next()? {
                Frame::Shard(head) => {
                    let shard = ShardId(head.shard);
                    // The catalog comes behind all shards, if there is one.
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
                        let key = wrapped.open(passphrase)?;
                        restore_sealing_key(ledger.as_ref(), &key).await?;
                        restored.has_keys = true;
                    }
                    if skips {
                        let known = Timestamp::from_millis(manifest.created_at);
                        let now = SystemClock::start().wall();
                        restored.skipped = versions::skip(&ledger, known, now).await?;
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

/// Collects the parts of one shard in a file without a name; `None` if they were abandoned.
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

/// A file that goes with the process.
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
    let (sender, receiver) = mpsc::channel(COMMANDS_WAITING);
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
        let mut command = Command::default();
        let mut rows = 0;
        read(&mut |write| {
            rows += 1;
            if let Some(full) = command.push(write) {
                // A writer that gave up says why itself.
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
