//! The background task that uploads closed files and deletes expired ones.
//!
//! An archive has one writer: the node that holds its history. The first active node with the
//! `shards` role applies retention to the archives of lost histories.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Error, Result, ensure};
use umbel_actors::tasks::{Next, Task, TaskError, TaskHandle, TaskResult};
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::NodeId,
};
use umbel_history::{FilePath, Snapshot, archive::ClosedFile};

use super::{Archive, bucket::Index};
use crate::cluster::ClusterService;

/// A run without changes sends no request.
const INTERVAL: Duration = Duration::from_secs(10);
/// A retry copies a whole file again.
const BACKOFF: Backoff = Backoff {
    first: INTERVAL,
    max: Duration::from_mins(10),
    jitter: Jitter::None,
};

struct Uploader {
    cluster: ClusterService,
    archive: Arc<Archive>,
    /// The stored index of each archive that this node writes. A failure discards the entry.
    indexes: BTreeMap<NodeId, Index>,
}

impl ClusterService {
    /// Returns `None` if this node does not archive its history.
    pub fn start_history_archive(&self) -> Option<TaskHandle> {
        let uploader = Uploader {
            cluster: self.clone(),
            archive: self.0.history.archive.clone()?,
            indexes: BTreeMap::new(),
        };
        let task = Task::new("history_archive")
            .every(INTERVAL)
            .backoff(BACKOFF);
        Some(task.spawn(uploader, |uploader| Box::pin(uploader.run())))
    }
}

impl Uploader {
    async fn run(&mut self) -> TaskResult {
        let (map, me) = (
            self.cluster.0.control_plane.map(),
            self.cluster.0.nodes.me(),
        );
        let mut members = map.members();
        let first = members.find(|(_, node)| node.is_active() && node.profile.roles.shards);
        let (first, mut known) = (first.map(|(id, _)| id), std::mem::take(&mut self.indexes));
        let mut outcome = self.archive.expire_cache().await;
        for origin in map.nodes.keys().copied() {
            let holder = map.history_holder(origin);
            if holder.or(first) == Some(me) && !self.cluster.is_leaving() {
                let synced = self
                    .sync(origin, holder.is_some(), known.remove(&origin))
                    .await;
                outcome = outcome.and(synced);
            }
        }
        outcome
            .map_err(|error| TaskError::Failed(format!("cannot archive the history: {error:#}")))?;
        Ok(Next::Scheduled)
    }

    async fn sync(&mut self, origin: NodeId, has_files: bool, known: Option<Index>) -> Result<()> {
        let Some(name) = self
            .cluster
            .archive_name(origin)
            .await
            .map_err(Error::msg)?
        else {
            return Ok(());
        };
        let Archive { bucket, stores, .. } = self.archive.as_ref();
        let mut index = match known {
            Some(index) => index,
            None => bucket.index(&name).await?,
        };
        index.files.retain(|path, file| {
            let is_expired = FilePath::parse(path).is_ok_and(|path| stores.is_expired(&path));
            if is_expired {
                index.garbage.extend(file.segment_keys(path));
            }
            !is_expired
        });
        if !index.garbage.is_empty() {
            bucket.commit(&name, &mut index).await?;
        }
        if has_files {
            self.upload_changes(origin, &name, &mut index).await?;
        }
        self.indexes.insert(origin, index);
        Ok(())
    }

    async fn upload_changes(&self, origin: NodeId, name: &str, index: &mut Index) -> Result<()> {
        let history = &self.cluster.0.history;
        let store = self.cluster.store_of(origin);
        let closed = history
            .with_inherited(move |stores| stores.closed_files(store))
            .await;
        let mut changed: BTreeMap<String, ClosedFile> = closed.map_err(Error::msg)?;
        changed.retain(|path, file| index.files.get(path).is_none_or(|old| old.source != *file));
        let mut damaged = Vec::new();
        // In the order of paths, hourly rows are archived before their samples.
        for (path, source) in changed {
            match history
                .snapshot(store, path.clone())
                .await
                .map_err(Error::msg)?
            {
                Snapshot::Open(file) => {
                    self.archive
                        .bucket
                        .upload((name, index), (&path, source), file)
                        .await?;
                },
                Snapshot::Deleted => {},
                Snapshot::Damaged => damaged.push(path),
            }
        }
        ensure!(
            damaged.is_empty(),
            "these files of node {origin} are damaged: {}",
            damaged.join(", ")
        );
        Ok(())
    }
}
