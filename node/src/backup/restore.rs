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
use umbel_cluster::meta::{CatalogStore, restore_encryption_key};
use umbel_core::{
    catalog::{Catalog, Kind},
    cluster::Release,
    events::FileId,
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_services::{
    artifacts::Files,
    backup::{PassphraseFile, format::Manifest},
};
use umbel_storage::{Ledger, Table, Write, snapshot, versions::VersionFloor};

use super::{
    archive::Archive,
    command::{RowBatch, commit},
    files, history_gaps, invitations, unfinished, versions,
};
use crate::{cli::RestoreArgs, clock::SystemClock, compose::OfflineStore, config::Config, datadir};

/// Maximum number of batches queued between the reader and the writer.
const BATCH_QUEUE_CAPACITY: usize = 8;

/// The state of the CA keys and secrets.
#[derive(Clone, Copy, Debug, Default)]
enum Keys {
    Restored,
    /// The backup has them, but the passphrase is missing.
    Locked,
    #[default]
    Absent,
}

#[derive(Debug, Default)]
struct RestoreSummary {
    rows: u64,
    /// `None` if the versions were not raised.
    floor: Option<VersionFloor>,
    keys: Keys,
    /// The actions that can repeat.
    unfinished_actions: Vec<String>,
    /// Lines about history, media and firmware files.
    file_report: String,
}

/// Restores the cluster and returns a summary for the user.
pub(crate) async fn restore(args: &RestoreArgs, config: &Config) -> Result<String> {
    let mut config = Box::new(config.clone());
    if args.drill {
        config.isolate_for_drill();
    }
    let config = config.as_ref();
    let folder = &config.node.data_dir;
    check_folder(folder)?;

    let passphrase = args.passphrase_file.as_deref().map(PassphraseFile::read);
    let passphrase = passphrase.transpose()?;
    let input_name = || args.input.display().to_string();
    let mut archive = Archive::open(
        &args.input,
        passphrase.as_ref().map(PassphraseFile::passphrase),
    )
    .with_context(input_name)?;
    check_manifest(&archive.manifest, config)?;

    // A partial restore must never be started, even if this process crashes.
    datadir::begin_restore(folder).with_context(|| folder.display().to_string())?;
    let summary = async {
        if args.drill {
            datadir::mark_drill(folder)?;
        }
        let store = OfflineStore::bootstrap(config).await?;
        let summary = restore_into(&store, &mut archive, config, args, passphrase.as_ref()).await;
        store.close().await;
        summary
    };
    let summary = match Box::pin(summary).await {
        Ok(summary) => summary,
        Err(error) => {
            // The directory was empty before the restore.
            datadir::discard_restore(folder)
                .context("what was restored so far could not be removed")?;
            return Err(error.context(input_name()));
        },
    };

    datadir::end_restore(folder).with_context(|| folder.display().to_string())?;
    Ok(summarize(
        &summary,
        &archive.manifest,
        &archive.describe_shards(),
        args,
        folder,
    ))
}

fn check_folder(folder: &Path) -> Result<()> {
    let folder_name = folder.display();
    datadir::check_complete(folder)?;
    ensure!(
        datadir::is_empty(folder).with_context(|| folder_name.to_string())?,
        "{folder_name} is not empty; a backup is restored into an empty folder"
    );
    ensure!(
        !datadir::is_in_use(folder),
        "{folder_name} is in use: stop the node, or restart it in maintenance mode"
    );
    Ok(())
}

fn check_manifest(manifest: &Manifest, config: &Config) -> Result<()> {
    let shards = manifest.shards;
    ensure!(
        shards == config.cluster.shards,
        "the backup has {shards} shards, but the configuration has {}: set `cluster.shards = {shards}`",
        config.cluster.shards,
    );

    let row_release = manifest.row_release.as_ref().unwrap_or(&manifest.release);
    ensure!(
        config.cluster.hold_release.is_none() || Release::parse(row_release) < Some(Release::THIS),
        "the backup has the formats of release {row_release}, so no rollback is possible: remove `cluster.hold_release`"
    );
    Ok(())
}

fn summarize(
    summary: &RestoreSummary,
    manifest: &Manifest,
    shard_description: &str,
    args: &RestoreArgs,
    folder: &Path,
) -> String {
    let version_note = match summary.floor {
        Some(floor) => format!(
            "Shadow versions and catalog revisions continue above {}, so that devices accept new deltas",
            floor.value()
        ),
        None => format!(
            "Shadow versions continue where this backup of release {} ends: if the cluster served \
             devices after the backup, they may ignore new deltas, so empty the folder and restore again \
             with --raise-versions",
            manifest.release
        ),
    };

    let key_note = match summary.keys {
        Keys::Restored => "",
        Keys::Locked => {
            " The CA keys and secrets of this backup are not restored: empty the folder and restore \
             again with --passphrase-file."
        },
        Keys::Absent => {
            " The backup has no CA keys or secrets. Import each CA whose key you have again with \
             `umbel ca import`. A CA from `umbel ca create` has lost its only key: its certificates stay \
             valid, but it can no longer sign, so create a new CA. Apply the secrets of sinks, channels \
             and authorizers again, and replace the tokens that sign AWS calls."
        },
    };

    let next_steps = if args.drill {
        "This is a drill: the node runs alone and contacts no outside system, so it has no data from S3. \
         Start it, check its data, then delete the folder"
    } else {
        "The node will use the sinks, channels and site links of the backup. If the original cluster still runs, \
         empty the folder and restore again with --drill.\n\n\
         Start the node, then add other nodes with `umbel ctl cluster join-token`"
    };

    let created_at = Timestamp::from_millis(manifest.created_at);
    format!(
        "{} rows of {shard_description} are in {}. {version_note}.{key_note}{}\n\n{}\n\n{next_steps}",
        summary.rows,
        folder.display(),
        summary.file_report,
        warnings(created_at, &summary.unfinished_actions, args.hold),
    )
}

/// Describes what the restore undoes and what it can repeat.
fn warnings(created_at: Timestamp, unfinished_actions: &[String], is_held: bool) -> String {
    let revocation_warning = format!(
        "The backup knows no change from {} until now. Certificates that were revoked, tokens that were \
         deleted and users that were disabled in that time work again: withdraw them again. Repeat the \
         moves of devices between sites, and the changes of their owners and guests.",
        created_at.rfc3339()
    );

    let action_warning = if unfinished_actions.is_empty() {
        "The backup has no unfinished rollout, job or command.".to_owned()
    } else {
        format!(
            "These rollouts, jobs and commands were unfinished. Devices that completed them after the \
             backup can get them again:\n  {}",
            unfinished_actions.join("\n  ")
        )
    };

    let hint = if is_held {
        "\nActions from the backup are on hold. Abort or cancel those that must not repeat, then run \
         `umbel ctl resource delete setting hold`."
    } else if unfinished_actions.is_empty() {
        ""
    } else {
        "\nThey continue when the node starts. To review them first, empty the folder and restore again with --hold."
    };
    format!("{revocation_warning}\n\n{action_warning}{hint}")
}

async fn restore_into(
    store: &OfflineStore,
    archive: &mut Archive,
    config: &Config,
    args: &RestoreArgs,
    passphrase: Option<&PassphraseFile>,
) -> Result<RestoreSummary> {
    let ledger = store.ledger();
    let mut summary = RestoreSummary::default();
    let copy_to_temp_file = |shard, snapshot: &mut dyn Read| {
        let mut file = tempfile_in(&config.node.data_dir)?;
        io::copy(snapshot, &mut file)?;
        file.rewind()?;
        Ok((shard, file))
    };
    let media_node = archive.manifest.extras.media.then(|| store.node());
    let mut referenced_media = BTreeSet::new();
    while let Some((shard, file)) = archive.next_shard(copy_to_temp_file)? {
        let (row_count, media) = load_shard(file, shard, &ledger, args.hold, media_node).await?;
        summary.rows += row_count;
        referenced_media.extend(media);
    }

    ensure!(
        args.partial || archive.omitted_shards.is_empty(),
        "the backup lacks the shards {:?}: restore a complete backup, or add --partial to start them empty",
        archive.omitted_shards
    );

    summary.keys = match (&archive.key, passphrase) {
        (Some(wrapped_key), Some(passphrase)) => {
            restore_encryption_key(ledger.as_ref(), &passphrase.unlock(wrapped_key)?).await?;
            Keys::Restored
        },
        (Some(_), None) => Keys::Locked,
        // An encrypted backup lacks the key only if the cluster had none.
        (None, _) if archive.is_encrypted => Keys::Restored,
        (None, _) => Keys::Absent,
    };
    summary.file_report = files::restore(archive, config, &referenced_media).await?;

    let created_at = Timestamp::from_millis(archive.manifest.created_at);
    // The floor and the hold must be newer than the backup, even if this machine's clock is behind.
    let now = SystemClock::start().wall().max(created_at);
    summary.floor = version_floor(&archive.manifest, args, now);
    if let Some(floor) = summary.floor {
        versions::raise_versions(&ledger, floor).await?;
    }
    invitations::withdraw(&ledger).await?;

    let catalog = store.catalog(now)?;
    if let Some(history) = &config.history {
        let has_clickhouse = config.clickhouse.is_some();
        summary.file_report +=
            &history_gaps::record(&ledger, archive, &history.store, has_clickhouse, now).await?;
    }

    summary.file_report += &check_firmware(&catalog, &config.node.data_dir).await?;
    summary.unfinished_actions = unfinished::list(&ledger, &catalog)?;
    if args.hold {
        unfinished::hold(&catalog).await?;
    }
    Ok(summary)
}

/// A backup restores to the versions that its own release promised: 0.1 reused them, and 0.2 to 0.4
/// raised all of them by the same amount.
fn version_floor(manifest: &Manifest, args: &RestoreArgs, now: Timestamp) -> Option<VersionFloor> {
    let floor = VersionFloor::at(now);
    match Release::parse(&manifest.release) {
        Some(Release(0, 0..=1, _)) | None if !args.raise_versions => None,
        Some(Release(0, 0..=4, _)) | None => Some(floor.preserving_differences()),
        Some(_) => Some(floor),
    }
}

/// Returns a line that names the artifacts without a file, if there are any.
async fn check_firmware(store: &CatalogStore, folder: &Path) -> Result<String> {
    let catalog = store.read(Catalog::clone);
    let files = Files::new(folder);
    let mut missing = Vec::new();
    for (name, _) in catalog.list(Kind::Artifact, None) {
        if catalog
            .artifact(name)
            .is_some_and(|artifact| files.path(&artifact.sha256).exists())
        {
            // Creates the key that signs download URLs, unless the passphrase has restored it.
            store.encryption_key().await?;
        } else {
            missing.push(name.as_str());
        }
    }

    if missing.is_empty() {
        return Ok(String::new());
    }
    Ok(format!(
        "\nThe backup lacks firmware files. Devices cannot download these artifacts until you \
         run `umbel ctl artifact upload` again: {}",
        missing.join(", ")
    ))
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
async fn load_shard(
    mut snapshot_file: File,
    shard: ShardId,
    ledger: &Arc<dyn Ledger>,
    is_held: bool,
    media_node: Option<NodeId>,
) -> Result<(u64, BTreeSet<FileId>)> {
    let (sender, receiver) = mpsc::channel(BATCH_QUEUE_CAPACITY);
    let reader_task = tokio::task::spawn_blocking(move || {
        let mut referenced_media = BTreeSet::new();
        let mut read = |on_write: &mut dyn FnMut(Write)| {
            let mut input: BufReader<&mut File> = BufReader::new(&mut snapshot_file);
            let input: &mut dyn Read = &mut input;
            let read = snapshot::read_rows(input, shard, |table, key, value| {
                // A new change log invalidates all cursors, and repeats no message to sinks and rules.
                if table != Table::Change
                    && !(is_held && unfinished::is_queued_action(table, key, value))
                {
                    on_write(match media_node {
                        Some(node) => {
                            relocate_media(table, key, value, node, &mut referenced_media)
                        },
                        None => Write::put(table, key, value.to_vec()),
                    });
                }
                Ok(())
            });
            snapshot_file.seek(SeekFrom::Start(0)).map(|_| read)
        };

        read(&mut |_| ())??;
        let mut batch = RowBatch::default();
        let mut row_count = 0;
        read(&mut |write| {
            row_count += 1;
            if let Some(full_batch) = batch.push(write) {
                // If the writer has failed, it reports its own error.
                drop(sender.blocking_send(full_batch));
            }
        })??;
        drop(sender.blocking_send(batch.writes));
        anyhow::Ok((row_count, referenced_media))
    });

    propose(receiver, shard, ledger).await?;
    reader_task.await.context("reading a snapshot")?
}

async fn propose(
    mut batches: mpsc::Receiver<Vec<Write>>,
    shard: ShardId,
    ledger: &Arc<dyn Ledger>,
) -> Result<()> {
    while let Some(writes) = batches.recv().await {
        commit(ledger, shard, writes).await?;
    }
    Ok(())
}
