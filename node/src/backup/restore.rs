//! `umbel restore`: creates a single-node cluster from a backup. Rows go through the log like any
//! other write.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufReader, Read, Seek, SeekFrom},
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, Result, ensure};
use tokio::sync::mpsc;
use umbel_actors::{ports::Clock as _, relocate_media};
use umbel_cluster::meta::restore_encryption_key;
use umbel_core::{
    catalog::Kind,
    cluster::Release,
    events::FileId,
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_services::backup::read_passphrase;
use umbel_storage::{Ledger, Write, snapshot};

use super::{
    archive::Archive,
    command::{RowBatch, commit},
    files, unfinished, versions,
};
use crate::{cli::RestoreArgs, clock::SystemClock, compose::OfflineStore, config::Config, datadir};

/// Maximum number of batches queued between the reader and the writer.
const BATCH_QUEUE_CAPACITY: usize = 8;

#[derive(Debug, Default)]
struct RestoreSummary {
    rows: u64,
    /// The amount by which versions were raised, if they were.
    skipped: Option<u64>,
    /// Whether the CA keys are usable.
    has_keys: bool,
    /// The actions that can repeat.
    unfinished: Vec<String>,
    /// Lines about history, media and firmware files.
    files: String,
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
    let mut archive = Archive::open(&args.input).with_context(shown)?;
    let shards = archive.manifest.shards;
    ensure!(
        shards == config.cluster.shards,
        "the backup has {shards} shards and the configuration says {}: set `cluster.shards = {shards}`",
        config.cluster.shards,
    );
    let passphrase = args.passphrase_file.as_deref().map(read_passphrase);
    let passphrase = passphrase.transpose()?;
    // A partial restore must never be started, even if this process crashes.
    datadir::begin_restore(folder).with_context(|| folder.display().to_string())?;
    let restored = async {
        let store = OfflineStore::bootstrap(config).await?;
        let restored = fill(&store, &mut archive, config, args, passphrase.as_deref()).await;
        store.close().await;
        restored
    };
    let restored = match restored.await {
        Ok(restored) => restored,
        Err(error) => {
            // The directory was empty before the restore.
            datadir::discard_restore(folder)
                .context("what was restored so far could not be removed")?;
            return Err(error.context(shown()));
        },
    };
    datadir::end_restore(folder).with_context(|| folder.display().to_string())?;
    let versions = match restored.skipped {
        Some(skipped) => format!(
            "Shadow versions and catalog revisions are raised by {skipped}, so that devices accept new deltas"
        ),
        None => format!(
            "Shadow versions continue where this backup of release {} ends: if the cluster served \
             devices after the backup, they may ignore new deltas, so empty the folder and restore again \
             with --raise-versions",
            archive.manifest.release
        ),
    };
    let keys = if restored.has_keys {
        ""
    } else {
        " CA keys, if the catalog has any, have to be imported again (`umbel ca import`): the \
         backup has none, or --passphrase-file is missing. For the same reason, apply the secrets of \
         sinks, channels and authorizers again, and replace the tokens that sign AWS calls."
    };
    let created_at = Timestamp::from_millis(archive.manifest.created_at);
    Ok(format!(
        "{} rows of {shards} shards are in {}. {versions}.{keys}{}\n\n{}\n\n\
         Start the node, then add other nodes with `umbel ctl token create`",
        restored.rows,
        folder.display(),
        restored.files,
        warnings(created_at, &restored.unfinished, args.hold),
    ))
}

/// Describes what the restore undoes and what it can repeat.
fn warnings(created_at: Timestamp, unfinished: &[String], is_held: bool) -> String {
    let revocations = format!(
        "The backup knows no change from {} until now. Certificates that were revoked, tokens that were \
         deleted and users that were disabled in that time work again: withdraw them again.",
        created_at.rfc3339()
    );
    let actions = if unfinished.is_empty() {
        "The backup has no unfinished rollout, job or command.".to_owned()
    } else {
        format!(
            "These rollouts, jobs and commands were unfinished. Devices that completed them after the \
             backup can get them again:\n  {}",
            unfinished.join("\n  ")
        )
    };
    let advice = if is_held {
        "\nActions from the backup are on hold. Abort or cancel those that must not repeat, then run \
         `umbel ctl resource delete setting hold`."
    } else if unfinished.is_empty() {
        ""
    } else {
        "\nThey continue when the node starts. To review them first, empty the folder and restore again with --hold."
    };
    format!("{revocations}\n\n{actions}{advice}")
}

async fn fill(
    store: &OfflineStore,
    archive: &mut Archive,
    config: &Config,
    args: &RestoreArgs,
    passphrase: Option<&str>,
) -> Result<RestoreSummary> {
    let ledger = store.ledger();
    let mut restored = RestoreSummary::default();
    let spool = |shard, snapshot: &mut dyn Read| {
        let mut file = tempfile_in(&config.node.data_dir)?;
        io::copy(snapshot, &mut file)?;
        file.rewind()?;
        Ok((shard, file))
    };
    let media_node = archive.manifest.extras.media.then(|| store.node());
    let mut referenced = BTreeSet::new();
    while let Some((shard, file)) = archive.next_shard(spool)? {
        let (rows, media) = load(file, shard, &ledger, args.hold, media_node).await?;
        restored.rows += rows;
        referenced.extend(media);
    }
    if let (Some(wrapped), Some(passphrase)) = (&archive.key, passphrase) {
        restore_encryption_key(ledger.as_ref(), &wrapped.decrypt(passphrase)?).await?;
        restored.has_keys = true;
    }
    restored.files = files::restore(archive, config, &referenced).await?;
    let created_at = Timestamp::from_millis(archive.manifest.created_at);
    let now = SystemClock::start().wall();
    // Release 0.1 reused versions after a restore. Its backups keep that behavior unless
    // `--raise-versions` is given.
    let release = Release::parse(&archive.manifest.release);
    if args.raise_versions || release.is_some_and(|release| release >= Release::V0_2) {
        restored.skipped = Some(versions::raise_versions(&ledger, created_at, now).await?);
    }
    // The hold must be newer than the backup's commands, even if this machine's clock is behind.
    let catalog = store.catalog(now.max(created_at))?;
    let artifacts = catalog.read(|catalog| catalog.snapshot(Kind::Artifact));
    if !artifacts.is_empty() {
        let names: Vec<_> = artifacts.iter().map(|(name, _)| name.as_str()).collect();
        restored.files += "\nA backup has no firmware files. Devices cannot download these artifacts until you \
                           run `umbel ctl artifact upload` again: ";
        restored.files += &names.join(", ");
    }
    restored.unfinished = unfinished::list(&ledger, &catalog)?;
    if args.hold {
        unfinished::hold(&catalog).await?;
    }
    Ok(restored)
}

/// Creates an unlinked file, which does not outlive the process.
fn tempfile_in(folder: &Path) -> io::Result<File> {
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

/// Checks a whole snapshot, then proposes its rows. Returns their number, and the media files that
/// its events now expect on `media_node`.
async fn load(
    mut spool: File,
    shard: ShardId,
    ledger: &Arc<dyn Ledger>,
    is_held: bool,
    media_node: Option<NodeId>,
) -> Result<(u64, BTreeSet<FileId>)> {
    let (sender, receiver) = mpsc::channel(BATCH_QUEUE_CAPACITY);
    let reading = tokio::task::spawn_blocking(move || {
        let mut media = BTreeSet::new();
        let mut read = |each: &mut dyn FnMut(Write)| {
            let mut input: BufReader<&mut File> = BufReader::new(&mut spool);
            let input: &mut dyn Read = &mut input;
            let read = snapshot::read_rows(input, shard, |table, key, value| {
                if !(is_held && unfinished::is_queued_action(table, key, value)) {
                    each(match media_node {
                        Some(node) => relocate_media((table, key, value), node, &mut media),
                        None => Write::put(table, key, value.to_vec()),
                    });
                }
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
        anyhow::Ok((rows, media))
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
