//! Adds the history and the media files of all nodes to a backup. They follow the shards, so every
//! file that a backed-up event refers to already exists.

use std::time::Duration;

use umbel_core::{
    cluster::{ClusterMap, NodeState},
    events::{FileId, MediaFile, MediaLocation},
    ids::NodeId,
};
use umbel_history::{Snapshot, Stage};
use umbel_media::{CHUNK_BYTES_MAX, MediaError};

use super::{
    format::{Checksum, Extras, FileHeader, Frame},
    rpc::{ListHistory, ListMedia, OpenHistory},
    write::{
        BackupWriteError::{self, Failed},
        Writer,
    },
};

/// Allows for the local copy of a history file of many gigabytes. Calls to a node that is down fail
/// immediately.
const RPC_TIMEOUT: Duration = Duration::from_mins(10);
/// Files per request.
const PAGE_SIZE: u32 = 10_000;

impl Writer {
    pub(super) async fn history_archives(
        &self,
        map: &ClusterMap,
        extras: Extras,
    ) -> Result<Vec<String>, BackupWriteError> {
        let mut names = Vec::new();
        for (origin, node) in &map.nodes {
            let is_included = extras.history && map.history_holder(*origin).is_some();
            if node.profile.roles.shards && !is_included {
                names.extend(self.cluster.archive_name(*origin).await.map_err(Failed)?);
            }
        }
        Ok(names)
    }

    /// `before` is the cluster map at the start of the backup.
    pub(super) async fn write_files(
        &self,
        before: &ClusterMap,
        extras: Extras,
    ) -> Result<(), BackupWriteError> {
        let map = self.cluster.0.control_plane.map();
        check_no_removal(before, &map)?;
        for (&node, entry) in &map.nodes {
            let Some(holder) = map
                .history_holder(node)
                .filter(|_| entry.state != NodeState::Joining)
            else {
                continue;
            };
            let name_holder = |error| match error {
                Failed(why) => Failed(format!("cannot read the files of node {holder}: {why}")),
                BackupWriteError::ClientDisconnected => error,
            };
            if extras.history {
                self.write_history(holder, node)
                    .await
                    .map_err(name_holder)?;
            }
            if extras.media && holder == node {
                self.write_media(node).await.map_err(name_holder)?;
            }
        }
        check_no_removal(before, &self.cluster.0.control_plane.map())
    }

    async fn write_history(&self, holder: NodeId, origin: NodeId) -> Result<(), BackupWriteError> {
        for stage in Stage::ALL {
            let paths = self
                .cluster
                .call(holder, ListHistory { origin, stage }, RPC_TIMEOUT);
            for path in paths.await.map_err(Failed)? {
                let request = OpenHistory {
                    origin,
                    path: path.clone(),
                };
                let origin = origin.0;
                let checksum = match self
                    .cluster
                    .call(holder, request, RPC_TIMEOUT)
                    .await
                    .map_err(Failed)?
                {
                    Snapshot::Open(ticket) => {
                        self.write_frame(Frame::File(FileHeader::History { origin, path }))
                            .await?;
                        self.write_parts(holder, ticket).await?
                    },
                    Snapshot::Damaged => {
                        self.write_frame(Frame::File(FileHeader::Damaged { origin, path }))
                            .await?;
                        Checksum::default()
                    },
                    Snapshot::Deleted => continue,
                };
                self.write_frame(Frame::FileEnd(checksum)).await?;
            }
        }
        Ok(())
    }

    async fn write_media(&self, node: NodeId) -> Result<(), BackupWriteError> {
        let (began, mut after) = (self.cluster.0.clock.shared(), None);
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
            for (id, bytes) in &page {
                self.write_media_file(node, *id, *bytes).await?;
            }
            // Uploads continue, so the list may never end.
            after = page.last().map(|(id, _)| *id).filter(|id| id.at <= began);
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn write_media_file(
        &self,
        node: NodeId,
        id: FileId,
        bytes: u64,
    ) -> Result<(), BackupWriteError> {
        let file = MediaFile {
            id,
            place: MediaLocation::Node(node),
        };
        let mut checksum = Checksum::default();
        self.write_frame(Frame::File(FileHeader::Media(id))).await?;
        while checksum.bytes < bytes {
            let left = usize::try_from(bytes - checksum.bytes).unwrap_or(usize::MAX);
            let part = match self
                .cluster
                .read_media(file, checksum.bytes, left.min(CHUNK_BYTES_MAX))
                .await
            {
                Ok(part) => part,
                Err(MediaError::Gone) => return self.write_frame(Frame::Abandoned).await,
                Err(error) => return Err(Failed(error.to_string())),
            };
            checksum.update(&part);
            self.write_frame(Frame::Part(part.into())).await?;
        }
        self.write_frame(Frame::FileEnd(checksum)).await
    }
}

/// A removal moves files, and gives media files IDs that the backed-up events do not know.
fn check_no_removal(before: &ClusterMap, now: &ClusterMap) -> Result<(), BackupWriteError> {
    let mut members = before.members().chain(now.members());
    match members.find(|(id, node)| node.state == NodeState::Leaving || now.is_removed(*id)) {
        Some((id, _)) => Err(Failed(format!(
            "the removal of node {id} moves files during the backup"
        ))),
        None => Ok(()),
    }
}
