//! Copies the histories of a leaving node to its heir: its own, and those that it inherited.

use std::{collections::BTreeMap, time::Duration};

use umbel_core::ids::NodeId;
use umbel_history::Manifest;

use super::inherited::{SealCopy, WriteCopy};
use crate::cluster::ClusterService;

/// Bytes per request. Raft messages share the link, and must not wait long.
const CHUNK_BYTES: u64 = 1 << 20;
/// Allows for a sync on a busy disk.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);

/// The files that were sent completely, by heir and origin. A retry sends only the others.
#[derive(Default)]
pub(crate) struct HistoryHandover(BTreeMap<(NodeId, NodeId), Manifest>);

impl HistoryHandover {
    /// Returns whether the heir has a durable copy of every file. The history must be paused.
    pub(crate) async fn run(
        &mut self,
        cluster: &ClusterService,
        successor: NodeId,
    ) -> Result<bool, String> {
        let manifests = read_manifests(cluster).await?;
        let mut unsent = Vec::new();
        for (origin, manifest) in &manifests {
            let sent = self.0.entry((successor, *origin)).or_default();
            sent.retain(|path, version| manifest.get(path) == Some(version));
            let files = manifest
                .iter()
                .filter(|(path, _)| !sent.contains_key(*path));
            unsent.extend(files.map(|(path, version)| (*origin, path.clone(), *version)));
        }

        let mut bytes_left = unsent.iter().map(|(.., (bytes, _))| bytes).sum();
        for (origin, path, version) in unsent {
            send_file(
                cluster,
                successor,
                origin,
                &path,
                version.0,
                &mut bytes_left,
            )
            .await?;
            self.0
                .entry((successor, origin))
                .or_default()
                .insert(path, version);
        }

        if read_manifests(cluster).await? != manifests {
            return Ok(false);
        }

        for (origin, manifest) in manifests {
            let files = manifest.into_iter().map(|(path, (bytes, _))| (path, bytes));
            let request = SealCopy {
                origin,
                files: files.collect(),
            };
            if let Err(error) = cluster.call(successor, request, RPC_TIMEOUT).await {
                self.0.remove(&(successor, origin));
                return Err(error);
            }
        }
        Ok(true)
    }
}

/// Lists the files of each history, after its queued records and its due maintenance are written.
async fn read_manifests(cluster: &ClusterService) -> Result<BTreeMap<NodeId, Manifest>, String> {
    let history = &cluster.0.history;
    let node_id = cluster.0.nodes.me();
    let map = cluster.0.control_plane.map();
    let Some(local_store) = history.store.clone() else {
        return Ok(BTreeMap::new());
    };

    let read = history.with_inherited(move |inherited| {
        local_store.settle();
        let mut manifests = BTreeMap::from([(node_id, inherited.manifest(None)?)]);
        for origin in map.departures.keys() {
            if map.history_holder(*origin) == Some(node_id) {
                if let Some(store) = inherited.open(origin.0)? {
                    store.settle();
                }
                manifests.insert(*origin, inherited.manifest(Some(origin.0))?);
            }
        }
        Ok(manifests)
    });
    read.await
}

async fn send_file(
    cluster: &ClusterService,
    successor: NodeId,
    origin: NodeId,
    path: &str,
    file_size: u64,
    bytes_left: &mut u64,
) -> Result<(), String> {
    let store_id = cluster.store_of(origin);
    let mut offset = 0;
    while offset < file_size {
        let file_path = path.to_owned();
        let length = CHUNK_BYTES.min(file_size - offset);
        let chunk = cluster
            .0
            .history
            .with_inherited(move |stores| stores.read(store_id, &file_path, offset, length));
        let request = WriteCopy {
            origin,
            path: path.to_owned(),
            offset,
            chunk: chunk.await?.into(),
            bytes_left: *bytes_left,
        };
        cluster.call(successor, request, RPC_TIMEOUT).await?;

        offset += length;
        *bytes_left -= length;
        let mib_left = bytes_left.div_ceil(1 << 20);
        cluster.0.handover.report(format!(
            "history moves to node {successor}: {mib_left} MiB left"
        ));
    }
    Ok(())
}
