//! Adds history, media and firmware files to a backup. They follow the shards, so every
//! file that a backed-up event refers to already exists.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;
use umbel_core::{
    artifacts::Artifact,
    cluster::{ClusterMap, NodeState},
    events::{FileId, MediaFile, MediaLocation},
    ids::NodeId,
};
use umbel_history::{Snapshot, Stage};
use umbel_media::{CHUNK_BYTES_MAX, MediaError};

use super::{
    format::{Checksum, Extras, FileHeader, Frame, HistoryOrigin, Omission},
    rpc::{ListHistory, ListMedia, OpenHistory},
    write::{
        BackupWriteError::{self, Failed},
        Tolerance, Writer,
    },
};
use crate::artifacts::replication::FetchArtifact;

/// Allows for the local copy of a history file of many gigabytes. Calls to a node that is down fail
/// immediately.
const RPC_TIMEOUT: Duration = Duration::from_mins(10);
/// Files per request.
const PAGE_SIZE: u32 = 10_000;

impl Writer {
    pub(super) async fn history_origins(
        &self,
        map: &ClusterMap,
    ) -> Result<Vec<HistoryOrigin>, BackupWriteError> {
        let mut origins = Vec::new();
        for (&id, node) in &map.nodes {
            if node.profile.roles.shards {
                origins.push(HistoryOrigin {
                    node: id.0,
                    removed_at: map
                        .departures
                        .get(&id)
                        .map(|departure| departure.removed_at.millis()),
                    is_lost: map.history_holder(id).is_none(),
                    archive: self.cluster.archive_name(id).await.map_err(Failed)?,
                });
            }
        }
        Ok(origins)
    }

    pub(super) async fn write_firmware(&self) -> Result<(), BackupWriteError> {
        let mut written_digests = BTreeSet::new();
        for (name, artifact) in self.cluster.0.artifacts.artifacts_by_name() {
            if written_digests.contains(&artifact.sha256) {
                continue;
            }
            match self.write_artifact(&artifact).await {
                Ok(()) => written_digests.extend([artifact.sha256]),
                Err(Failed(reason)) => {
                    let reason = format!("cannot read the file of the artifact {name}: {reason}");
                    self.omit(Omission::Firmware(name.to_string()), reason)
                        .await?;
                },
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn write_artifact(&self, artifact: &Artifact) -> Result<(), BackupWriteError> {
        FetchArtifact::from(artifact)
            .fetch(&self.cluster)
            .await
            .map_err(Failed)?;
        let files = &self.cluster.0.artifacts.files;

        let mut checksum = Checksum::default();
        self.write_frame(Frame::File(FileHeader::Firmware(artifact.sha256)))
            .await?;
        while checksum.bytes < artifact.size {
            let range = checksum.bytes..artifact.size.min(checksum.bytes + CHUNK_BYTES_MAX as u64);
            let part = match files.read(&artifact.sha256, vec![range]).await {
                Ok(parts) => parts.concat(),
                Err(error) => return self.abandon(error.to_string()).await,
            };
            checksum.update(&part);
            self.write_frame(Frame::Part(part)).await?;
        }
        self.write_frame(Frame::FileEnd(checksum)).await
    }

    /// Ends the open file and fails. A partial backup can then continue.
    async fn abandon(&self, reason: String) -> Result<(), BackupWriteError> {
        self.write_frame(Frame::Abandoned).await?;
        Err(Failed(reason))
    }

    /// Fails unless the backup is partial.
    async fn omit(&self, omission: Omission, reason: String) -> Result<(), BackupWriteError> {
        if !self.is_partial() {
            return Err(Failed(reason));
        }
        tracing::warn!(why = reason, "a partial backup leaves out files");
        self.write_frame(Frame::Omitted(omission)).await
    }

    /// Fails before any data is read, so that retries do not load a degraded cluster.
    pub(super) fn check_file_holders(&self, map: &ClusterMap) -> Result<(), BackupWriteError> {
        for (id, node) in map.members() {
            if node.state != NodeState::Joining && !self.is_reachable(id) {
                return Err(Failed(format!(
                    "cannot read the files of node {id}: it is unreachable"
                )));
            }
        }
        check_no_removal(map, map)
    }

    /// `initial_map` is the cluster map at the start of the backup.
    pub(super) async fn write_files(
        &self,
        initial_map: &ClusterMap,
        extras: Extras,
    ) -> Result<(), BackupWriteError> {
        let map = self.cluster.0.control_plane.map();
        for (&node, entry) in &map.nodes {
            let Some(storing_node) = map
                .history_holder(node)
                .filter(|_| entry.state != NodeState::Joining)
            else {
                continue;
            };

            let copy_files = async {
                check_no_removal(initial_map, &map)?;
                if extras.history {
                    self.write_history(storing_node, node).await?;
                }
                if extras.media && storing_node == node {
                    self.write_media(node).await?;
                }
                check_no_removal(initial_map, &self.cluster.0.control_plane.map())
            };

            match copy_files.await {
                Err(Failed(reason)) => {
                    let reason = format!("cannot read the files of node {storing_node}: {reason}");
                    self.omit(Omission::Files(node.0), reason).await?;
                },
                result => result?,
            }
        }
        Ok(())
    }

    async fn write_history(
        &self,
        storing_node: NodeId,
        origin_node: NodeId,
    ) -> Result<(), BackupWriteError> {
        for stage in Stage::ALL {
            let paths = self.cluster.call(
                storing_node,
                ListHistory {
                    origin: origin_node,
                    stage,
                },
                RPC_TIMEOUT,
            );
            for path in paths.await.map_err(Failed)? {
                let started_at = Instant::now();
                let result = self
                    .write_history_file(storing_node, origin_node, path)
                    .await;

                // A node that is down or hangs would fail for each further file too.
                let is_responsive =
                    self.is_reachable(storing_node) && started_at.elapsed() < RPC_TIMEOUT;
                match result {
                    Err(Failed(reason)) if is_responsive => {
                        self.omit(Omission::Files(origin_node.0), reason).await?;
                    },
                    result => result?,
                }
            }
        }
        Ok(())
    }

    async fn write_history_file(
        &self,
        storing_node: NodeId,
        origin: NodeId,
        path: String,
    ) -> Result<(), BackupWriteError> {
        let request = OpenHistory {
            origin,
            path: path.clone(),
        };
        let snapshot = self.cluster.call(storing_node, request, RPC_TIMEOUT).await;

        let origin = origin.0;
        let checksum = match snapshot.map_err(Failed)? {
            Snapshot::Open(snapshot_id) => {
                self.write_frame(Frame::File(FileHeader::History { origin, path }))
                    .await?;
                self.write_parts(storing_node, snapshot_id).await?
            },
            Snapshot::Damaged if self.tolerance == Tolerance::Nothing => {
                return Err(Failed(format!(
                    "the history file {path} is damaged: move it away"
                )));
            },
            Snapshot::Damaged => {
                self.write_frame(Frame::File(FileHeader::Damaged { origin, path }))
                    .await?;
                Checksum::default()
            },
            Snapshot::Deleted => return Ok(()),
        };
        self.write_frame(Frame::FileEnd(checksum)).await
    }

    async fn write_media(&self, node: NodeId) -> Result<(), BackupWriteError> {
        let started_at = self.cluster.0.clock.shared();
        let mut after = None;
        loop {
            let page = self.cluster.call(
                node,
                ListMedia {
                    after,
                    limit: PAGE_SIZE,
                },
                RPC_TIMEOUT,
            );
            let page = page.await.map_err(Failed)?;

            for (id, size) in &page {
                self.write_media_file(node, *id, *size).await?;
            }
            // Uploads continue, so the list may never end.
            after = page
                .last()
                .map(|(id, _)| *id)
                .filter(|id| id.at <= started_at);
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn write_media_file(
        &self,
        node: NodeId,
        id: FileId,
        size: u64,
    ) -> Result<(), BackupWriteError> {
        let file = MediaFile {
            id,
            location: MediaLocation::Node(node),
        };
        let mut checksum = Checksum::default();
        self.write_frame(Frame::File(FileHeader::Media(id))).await?;

        while checksum.bytes < size {
            let remaining_bytes = usize::try_from(size - checksum.bytes).unwrap_or(usize::MAX);
            let part = match self
                .cluster
                .read_media(file, checksum.bytes, remaining_bytes.min(CHUNK_BYTES_MAX))
                .await
            {
                Ok(part) => part,
                Err(MediaError::Gone) => return self.write_frame(Frame::Abandoned).await,
                Err(error) => return self.abandon(error.to_string()).await,
            };
            checksum.update(&part);
            self.write_frame(Frame::Part(part.into())).await?;
        }

        self.write_frame(Frame::FileEnd(checksum)).await
    }
}

/// A removal moves files, and gives media files IDs that the backed-up events do not know.
fn check_no_removal(
    initial_map: &ClusterMap,
    current_map: &ClusterMap,
) -> Result<(), BackupWriteError> {
    let mut members = initial_map.members().chain(current_map.members());
    match members.find(|(id, node)| node.state == NodeState::Leaving || current_map.is_removed(*id))
    {
        Some((id, _)) => Err(Failed(format!(
            "the removal of node {id} moves files during the backup"
        ))),
        None => Ok(()),
    }
}
