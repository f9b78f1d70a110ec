//! The background task that uploads closed files and deletes expired ones.
//!
//! An archive has one writer: the node that holds its history. The first active node with the
//! `shards` role applies retention to the archives of lost histories.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Error, Result, ensure};
use tokio::time::Instant;
use umbel_actors::tasks::{Next, Task, TaskError, TaskHandle, TaskResult};
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::NodeId,
};
use umbel_history::{FilePath, Snapshot, archive::ClosedFile};

use super::{Archive, bucket::Index};
use crate::{cluster::ClusterService, history::erasure::PURGE_INTERVAL};

/// A run without changes sends no request.
const INTERVAL: Duration = Duration::from_secs(10);
/// A retry copies a whole file again.
const BACKOFF: Backoff = Backoff {
    first: INTERVAL,
    max: Duration::from_mins(10),
    jitter: Jitter::None,
};
/// A healthy store purges within this time: the rest of the day, and one interval.
const STORE_PURGE_TIMEOUT: Duration = Duration::from_hours(31);

/// The last purge that downloaded a whole archive.
struct FullPurge {
    position: u64,
    ended_at: Instant,
}

struct Uploader {
    cluster: ClusterService,
    archive: Arc<Archive>,
    /// The stored index of each archive that this node writes. A failure discards the entry.
    indexes: BTreeMap<NodeId, Index>,
    full_purges: BTreeMap<NodeId, FullPurge>,
}

impl ClusterService {
    /// Returns `None` if this node does not archive its history.
    pub fn start_history_archive(&self) -> Option<TaskHandle> {
        let uploader = Uploader {
            cluster: self.clone(),
            archive: self.0.history.archive.clone()?,
            indexes: BTreeMap::new(),
            full_purges: BTreeMap::new(),
        };
        let task = Task::new("history_archive")
            .every(INTERVAL)
            .backoff(BACKOFF);
        Some(task.spawn(uploader, |uploader| Box::pin(uploader.run())))
    }
}

impl Uploader {
    async fn run(&mut self) -> TaskResult {
        let map = self.cluster.0.control_plane.map();
        let node_id = self.cluster.0.nodes.me();
        let mut indexes = std::mem::take(&mut self.indexes);
        let mut outcome = self.archive.expire_cache().await;

        for origin in map.nodes.keys().copied() {
            let holder = map.history_holder(origin);
            if self.cluster.history_maintainer(origin) == Some(node_id)
                && !self.cluster.is_leaving()
            {
                let sync_result = self
                    .sync(origin, holder.is_some(), indexes.remove(&origin))
                    .await;
                let purge_result =
                    Box::pin(self.purge_without_store(origin, holder.is_some())).await;
                outcome = outcome.and(sync_result).and(purge_result);
            }
        }

        outcome
            .map_err(|error| TaskError::Failed(format!("cannot archive the history: {error:#}")))?;
        Ok(Next::Scheduled)
    }

    async fn sync(
        &mut self,
        origin: NodeId,
        has_files: bool,
        cached_index: Option<Index>,
    ) -> Result<()> {
        let Some(archive_name) = self
            .cluster
            .archive_name(origin)
            .await
            .map_err(Error::msg)?
        else {
            return Ok(());
        };
        let Archive { bucket, stores, .. } = self.archive.as_ref();
        let mut index = match cached_index {
            Some(index) => index,
            None => bucket.index(&archive_name).await?,
        };

        index.files.retain(|path, file| {
            let is_expired = FilePath::parse(path).is_ok_and(|path| stores.is_expired(&path));
            if is_expired {
                index.garbage.extend(file.segment_keys(path));
            }
            !is_expired
        });
        if !index.garbage.is_empty() {
            bucket.commit(&archive_name, &mut index).await?;
        }

        if has_files {
            // Read the position before the files.
            let store = self
                .cluster
                .local_store_of(origin)
                .await
                .map_err(Error::msg)?;
            let store = store.or_else(|| self.cluster.0.history.store.clone());
            let purged_position = store.map_or(0, |store| store.purged());
            let local_files = self
                .upload_changes(origin, &archive_name, &mut index)
                .await?;
            if index.purged_position.unwrap_or(0) < purged_position {
                Box::pin(self.archive.purge(
                    &archive_name,
                    &mut index,
                    &local_files,
                    purged_position,
                ))
                .await?;
            }
        }

        self.archive
            .purge_positions
            .lock()
            .insert(origin, index.purged_position.unwrap_or(0));
        self.indexes.insert(origin, index);
        Ok(())
    }

    /// Purges all objects of an archive whose store is lost, or cannot purge or upload its files.
    async fn purge_without_store(&mut self, origin: NodeId, has_files: bool) -> Result<()> {
        let last_purge = self.full_purges.get(&origin);
        if last_purge.is_some_and(|last_purge| last_purge.ended_at.elapsed() < PURGE_INTERVAL) {
            return Ok(());
        }

        let purged_position = last_purge
            .filter(|_| has_files)
            .map_or(0, |last_purge| last_purge.position)
            .max(self.archive.purged_position(origin));
        let now = self.cluster.0.clock.shared();
        let recorded_position = {
            let log = self.cluster.0.fleet.erasures().read();
            let oldest = log.after(purged_position.max(log.progress().purged)).next();
            let is_late =
                oldest.is_some_and(|oldest| now.since(oldest.recorded_at()) > STORE_PURGE_TIMEOUT);
            if log.progress().recorded <= purged_position || (has_files && !is_late) {
                return Ok(());
            }
            log.progress().recorded
        };

        let Some(archive_name) = self
            .cluster
            .archive_name(origin)
            .await
            .map_err(Error::msg)?
        else {
            return Ok(());
        };

        self.indexes.remove(&origin);
        let mut index = self.archive.bucket.index(&archive_name).await?;
        self.archive
            .bucket
            .commit(&archive_name, &mut index)
            .await?;
        // A store can still upload files with erased records, so its archive keeps its position.
        let new_position = if has_files {
            index.purged_position.unwrap_or(0)
        } else {
            recorded_position
        };
        Box::pin(
            self.archive
                .purge(&archive_name, &mut index, &BTreeMap::new(), new_position),
        )
        .await?;

        let ended_at = Instant::now();
        self.full_purges.insert(
            origin,
            FullPurge {
                position: recorded_position,
                ended_at,
            },
        );
        self.archive
            .purge_positions
            .lock()
            .insert(origin, new_position);
        self.indexes.insert(origin, index);
        Ok(())
    }

    /// Returns all closed files of the store.
    async fn upload_changes(
        &self,
        origin: NodeId,
        archive_name: &str,
        index: &mut Index,
    ) -> Result<BTreeMap<String, ClosedFile>> {
        let history = &self.cluster.0.history;
        let store = self.cluster.store_of(origin);
        let closed_files = history
            .with_inherited(move |stores| stores.closed_files(store))
            .await;
        let closed_files = closed_files.map_err(Error::msg)?;
        let mut changed_files = closed_files.clone();
        changed_files
            .retain(|path, file| index.files.get(path).is_none_or(|old| old.source != *file));

        let mut damaged_paths = Vec::new();
        // In the order of paths, hourly rows are archived before their samples.
        for (path, source) in changed_files {
            match history
                .snapshot(store, path.clone())
                .await
                .map_err(Error::msg)?
            {
                Snapshot::Open(file) => {
                    self.archive
                        .bucket
                        .upload(archive_name, index, &path, source, file)
                        .await?;
                },
                Snapshot::Deleted => {},
                Snapshot::Damaged => damaged_paths.push(path),
            }
        }

        ensure!(
            damaged_paths.is_empty(),
            "these files of node {origin} are damaged: {}",
            damaged_paths.join(", ")
        );
        Ok(closed_files)
    }
}
