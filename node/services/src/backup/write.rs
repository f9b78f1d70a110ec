//! Reads every shard from its owner, one after the other, and writes them into one stream.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use umbel_core::{
    ids::{NodeId, ShardId},
    time::Timestamp,
};

use super::{
    format::{
        Checksum, End, Extras, Frame, Manifest, ShardEnd, ShardHeader, encode_abort_frame,
        encode_file_header,
    },
    passphrase::WrappedKey,
};
use crate::cluster::{
    BackupStream, ClusterService, OperatorError,
    snapshot_readers::{ReadSnapshot, SnapshotCatalog, SnapshotShard},
};

/// Frames buffered for the client. A slow client slows the backup, not the cluster.
const FRAME_QUEUE_CAPACITY: usize = 4;
/// Allows for the snapshot of a large shard.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(1);
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts per shard, and the delay between them. An owner change takes seconds.
const ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for the abort frame to be sent before the connection is aborted.
const ABORT_FLUSH_DELAY: Duration = Duration::from_millis(200);

/// Streams a backup. An error ends the stream without the end frame.
pub fn stream(
    cluster: ClusterService,
    key: Option<WrappedKey>,
    extras: Extras,
    now: Timestamp,
) -> BackupStream {
    let (sender, receiver) = mpsc::channel(FRAME_QUEUE_CAPACITY);
    // Detached: the task stops when the receiver is dropped.
    drop(tokio::spawn(async move {
        let writer = Writer { cluster, sender };
        match writer.run(key, extras, now).await {
            Ok(()) => tracing::info!("backup complete"),
            Err(BackupWriteError::ClientDisconnected) => {
                tracing::warn!("backup aborted: the client disconnected");
            },
            Err(BackupWriteError::Failed(why)) => {
                tracing::warn!(%why, "backup failed");
                let told = format!(
                    "{why}. See `umbel ctl shards --trouble` and `umbel ctl nodes`, and retry when they show no problems"
                );
                drop(writer.write_bytes(encode_abort_frame(&told)).await);
                // End the stream with an error, so that no client mistakes it for complete.
                tokio::time::sleep(ABORT_FLUSH_DELAY).await;
                drop(writer.sender.send(Err(OperatorError::NoQuorum(why))).await);
            },
        }
    }));
    Box::pin(futures_util::stream::unfold(
        receiver,
        async |mut receiver| receiver.recv().await.map(|part| (part, receiver)),
    ))
}

pub(super) enum BackupWriteError {
    ClientDisconnected,
    Failed(String),
}

pub(super) struct Writer {
    pub(super) cluster: ClusterService,
    sender: mpsc::Sender<Result<Bytes, OperatorError>>,
}

impl Writer {
    async fn run(
        &self,
        key: Option<WrappedKey>,
        extras: Extras,
        now: Timestamp,
    ) -> Result<(), BackupWriteError> {
        let shards = self.cluster.shard_count();
        self.write_bytes(encode_file_header(key.is_some(), !extras.is_empty()))
            .await?;
        let map = self.cluster.0.control_plane.map();
        let manifest = Manifest {
            cluster: self.cluster.cluster_id(),
            shards,
            created_at: now.millis(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            extras,
            history_archives: self.history_archives(&map, extras).await?,
        };
        self.write_frame(Frame::Manifest(manifest)).await?;
        if let Some(key) = key {
            self.write_frame(Frame::Key(key)).await?;
        }
        for shard in (0..shards).map(ShardId) {
            self.write_shard(shard).await?;
        }
        if self.cluster.has_catalog() {
            self.write_shard(ShardId::META).await?;
        }
        if !extras.is_empty() {
            Box::pin(self.write_files(&map, extras)).await?;
        }
        self.write_frame(Frame::End(End { shards })).await
    }

    async fn write_shard(&self, shard: ShardId) -> Result<(), BackupWriteError> {
        let mut last = String::new();
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            match self.attempt(shard).await {
                Ok(()) => return Ok(()),
                Err(BackupWriteError::ClientDisconnected) => {
                    return Err(BackupWriteError::ClientDisconnected);
                },
                Err(BackupWriteError::Failed(why)) => last = why,
            }
        }
        Err(BackupWriteError::Failed(format!("shard {shard}: {last}")))
    }

    /// Makes one attempt to write a shard, from its header to its end frame or abandonment.
    async fn attempt(&self, shard: ShardId) -> Result<(), BackupWriteError> {
        let failed = |why: &str| BackupWriteError::Failed(why.to_owned());
        let owner = self.cluster.owner(shard);
        let node = owner.ok_or_else(|| failed("it has no owner"))?;
        // From the meta group, a new cluster needs only the catalog and the revocations.
        let cut = if shard == ShardId::META {
            self.cluster
                .call(node, SnapshotCatalog, SNAPSHOT_TIMEOUT)
                .await
        } else {
            self.cluster
                .call(node, SnapshotShard(shard), SNAPSHOT_TIMEOUT)
                .await
        };
        let cut = cut.map_err(BackupWriteError::Failed)?;
        self.write_frame(Frame::Shard(ShardHeader {
            shard: shard.0,
            index: cut.index,
            node: node.0,
        }))
        .await?;
        let Checksum { bytes, crc32 } = self.write_parts(node, cut.ticket).await?;
        let end = ShardEnd {
            shard: shard.0,
            bytes,
            crc32,
        };
        self.write_frame(Frame::ShardEnd(end)).await
    }

    /// Writes a snapshot that `node` has opened. Marks it as abandoned if a read fails.
    pub(super) async fn write_parts(
        &self,
        node: NodeId,
        ticket: u64,
    ) -> Result<Checksum, BackupWriteError> {
        let mut checksum = Checksum::default();
        loop {
            let request = ReadSnapshot {
                ticket,
                offset: checksum.bytes,
            };
            let part = match self.cluster.call(node, request, PART_TIMEOUT).await {
                Ok(part) => part,
                Err(why) => {
                    self.write_frame(Frame::Abandoned).await?;
                    return Err(BackupWriteError::Failed(why));
                },
            };
            checksum.update(&part.bytes);
            if !part.bytes.is_empty() {
                self.write_frame(Frame::Part(part.bytes.to_vec())).await?;
            }
            if part.is_last {
                return Ok(checksum);
            }
        }
    }

    pub(super) async fn write_frame(&self, frame: Frame) -> Result<(), BackupWriteError> {
        self.write_bytes(frame.encode()).await
    }

    async fn write_bytes(&self, bytes: Vec<u8>) -> Result<(), BackupWriteError> {
        let sent = self.sender.send(Ok(bytes.into())).await;
        sent.map_err(|_closed| BackupWriteError::ClientDisconnected)
    }
}
