//! Reads every shard from its owner, one after the other, and writes them into one stream.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use umbel_core::{ids::ShardId, time::Timestamp};

use super::{
    format::{End, Frame, Manifest, ShardEnd, ShardHead, given_up, opening},
    passphrase::Wrapped,
};
use crate::cluster::{
    BackupStream, ClusterService, Denied,
    snapshot_readers::{ReadSnapshot, SnapshotCatalog, SnapshotShard},
};

/// Frames between the reading and the client: a slow client slows the reading, not the cluster.
const FRAMES_WAITING: usize = 4;
/// A snapshot of a large shard takes its time.
const CUT_WITHIN: Duration = Duration::from_mins(1);
const PART_WITHIN: Duration = Duration::from_secs(10);
/// How often a shard is begun anew, and the wait between. Owners change in seconds.
const ATTEMPTS: u32 = 10;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// Before the connection is broken off: what was said last is on its way by then.
const LAST_WORD_WITHIN: Duration = Duration::from_millis(200);

/// The backup as a stream. An error ends it, and the file is then without its closing frame.
pub fn stream(cluster: ClusterService, key: Option<Wrapped>, now: Timestamp) -> BackupStream {
    let (sender, receiver) = mpsc::channel(FRAMES_WAITING);
    // Detached: it ends with the receiver.
    drop(tokio::spawn(async move {
        let writer = Writer { cluster, sender };
        match writer.run(key, now).await {
            Ok(()) => tracing::info!("backup complete"),
            Err(Stop::Gone) => tracing::warn!("backup aborted: the client disconnected"),
            Err(Stop::Failed(why)) => {
                tracing::warn!(%why, "backup failed");
                let told = format!(
                    "{why}. See `umbel ctl shards --trouble` and `umbel ctl nodes`, and retry when they show no problems"
                );
                drop(writer.put(given_up(&told)).await);
                // Nobody is to take for whole what ends without an error.
                tokio::time::sleep(LAST_WORD_WITHIN).await;
                drop(writer.sender.send(Err(Denied::NoQuorum(why))).await);
            },
        }
    }));
    Box::pin(futures_util::stream::unfold(
        receiver,
        async |mut receiver| receiver.recv().await.map(|part| (part, receiver)),
    ))
}

enum Stop {
    /// Nobody reads any more.
    Gone,
    /// It cannot be completed.
    Failed(String),
}

struct Writer {
    cluster: ClusterService,
    sender: mpsc::Sender<Result<Bytes, Denied>>,
}

impl Writer {
    async fn run(&self, key: Option<Wrapped>, now: Timestamp) -> Result<(), Stop> {
        let shards = self.cluster.shard_count();
        let manifest = Manifest {
            cluster: self.cluster.cluster_id(),
            shards,
            created_at: now.millis(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
        };
        self.put(opening(key.is_some())).await?;
        self.frame(Frame::Manifest(manifest)).await?;
        if let Some(key) = key {
            self.frame(Frame::Key(key)).await?;
        }
        for shard in (0..shards).map(ShardId) {
            self.shard(shard).await?;
        }
        if self.cluster.has_catalog() {
            self.shard(ShardId::META).await?;
        }
        self.frame(Frame::End(End { shards })).await
    }

    async fn shard(&self, shard: ShardId) -> Result<(), Stop> {
        let mut last = String::new();
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(ATTEMPT_PAUSE).await;
            }
            match self.attempt(shard).await {
                Ok(()) => return Ok(()),
                Err(Stop::Gone) => return Err(Stop::Gone),
                Err(Stop::Failed(why)) => last = why,
            }
        }
        Err(Stop::Failed(format!("shard {shard}: {last}")))
    }

    /// One try, from a head to an end or an abandonment.
    async fn attempt(&self, shard: ShardId) -> Result<(), Stop> {
        let failed = |why: &str| Stop::Failed(why.to_owned());
        let owner = self.cluster.owner(shard);
        let node = owner.ok_or_else(|| failed("it has no owner"))?;
        // Of the meta group a new cluster needs only what people defined, and whom they refuse.
        let cut = if shard == ShardId::META {
            self.cluster.call(node, SnapshotCatalog, CUT_WITHIN).await
        } else {
            self.cluster
                .call(node, SnapshotShard(shard), CUT_WITHIN)
                .await
        };
        let cut = cut.map_err(Stop::Failed)?;
        self.frame(Frame::Shard(ShardHead {
            shard: shard.0,
            index: cut.index,
            node: node.0,
        }))
        .await?;
        let (mut bytes, mut crc) = (0, crc32fast::Hasher::new());
        loop {
            let request = ReadSnapshot {
                ticket: cut.ticket,
                offset: bytes,
            };
            let part = match self.cluster.call(node, request, PART_WITHIN).await {
                Ok(part) => part,
                Err(why) => return self.abandon(&why).await,
            };
            bytes += part.bytes.len() as u64;
            crc.update(&part.bytes);
            if !part.bytes.is_empty() {
                self.frame(Frame::Part(part.bytes.to_vec())).await?;
            }
            if part.is_last {
                break;
            }
        }
        let end = ShardEnd {
            shard: shard.0,
            bytes,
            crc32: crc.finalize(),
        };
        self.frame(Frame::ShardEnd(end)).await
    }

    async fn abandon(&self, why: &str) -> Result<(), Stop> {
        self.frame(Frame::Abandoned).await?;
        Err(Stop::Failed(why.to_owned()))
    }

    async fn frame(&self, frame: Frame) -> Result<(), Stop> {
        self.put(frame.encode()).await
    }

    async fn put(&self, bytes: Vec<u8>) -> Result<(), Stop> {
        let sent = self.sender.send(Ok(bytes.into())).await;
        sent.map_err(|_closed| Stop::Gone)
    }
}
