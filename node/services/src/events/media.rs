//! The media of this node, and what is done for events unasked: they expire, and files that none holds are deleted.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Mutex;
use umbel_actors::{
    EventStore, FleetRouter, Refused,
    ports::Clock,
    tasks::{Next, Task, TaskError, TaskHandle, TaskResult},
};
use umbel_core::{
    events::{MediaFile, Place},
    time::Timestamp,
};
use umbel_media::{Environment, Media, MediaError};
use umbel_storage::{
    nodes::Nodes,
    space::{Probe, probe_of},
};

/// Between two rounds, unless there is more to do.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// Between two rounds while there is: devices and the log get their turn.
const ROUND_AGAIN: Duration = Duration::from_millis(50);
/// Files that are deleted at once.
const AT_ONCE: usize = 16;

pub struct MediaSettings {
    pub files: umbel_media::Config,
    pub event_retention: Duration,
    pub data_dir: PathBuf,
}

/// The media of this node. Cheap to clone.
#[derive(Clone)]
pub struct LocalMedia {
    pub files: Media,
    router: FleetRouter,
    nodes: Arc<dyn Nodes>,
    collecting: Arc<Mutex<()>>,
}

/// Why garbage stays for now.
#[derive(Debug, thiserror::Error)]
pub enum Uncollected {
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(transparent)]
    Media(#[from] MediaError),
}

impl LocalMedia {
    /// Its rounds go on as long as the second is kept.
    pub fn start(
        settings: MediaSettings,
        (router, shards): (&FleetRouter, u16),
        nodes: &Arc<dyn Nodes>,
        clock: &Arc<dyn Clock>,
    ) -> io::Result<(Self, [TaskHandle; 2])> {
        let keep = (settings.event_retention, settings.files.keep);
        let machine = Machine {
            clock: Arc::clone(clock),
            // The folder may be a link to a disk of its own, or not be there yet.
            probes: [
                probe_of(&settings.files.folder),
                probe_of(&settings.data_dir),
            ],
        };
        let media = Self {
            files: Media::open(settings.files, (nodes.me(), shards), Arc::new(machine))?,
            router: router.clone(),
            nodes: Arc::clone(nodes),
            collecting: Arc::default(),
        };
        let expiry = Task::new("event_expiry")
            .every(ROUND_EVERY)
            .spawn((media.clone(), keep), |(media, keep)| {
                Box::pin(media.expire(*keep))
            });
        let cleanup = Task::new("media_cleanup")
            .every(ROUND_EVERY)
            .spawn((media.clone(), true), |(media, is_first)| {
                Box::pin(media.clean(std::mem::take(is_first)))
            });
        Ok((media, [expiry, cleanup]))
    }

    async fn expire(&self, (events, files): (Duration, Duration)) -> TaskResult {
        let has_more = self.router.local().expire_events(events, files).await?;
        Ok(if has_more {
            Next::After(ROUND_AGAIN)
        } else {
            Next::Scheduled
        })
    }

    async fn clean(&self, is_first: bool) -> TaskResult {
        if is_first && let Err(error) = self.files.measure().await {
            tracing::warn!(%error, "cannot measure the disk usage of media files: their quota may be exceeded");
        }

        let expired = self.files.delete_expired().await.map_err(Uncollected::from);
        // A node that has no files asks nobody.
        let is_used = self.files.used_bytes() > 0 || self.files.place() == Place::Bucket;
        let collected = if is_used {
            self.collect().await
        } else {
            Ok(())
        };
        match expired.and(collected).and(self.settle().await) {
            Ok(()) => Ok(Next::Scheduled),
            Err(Uncollected::Refused(why)) => Err(why.into()),
            Err(Uncollected::Media(error)) => Err(TaskError::Failed(format!(
                "cannot delete media files: {error}"
            ))),
        }
    }

    /// Deletes the files that events let go: those on this disk, and those in the bucket if their shard is this node's.
    pub async fn collect(&self) -> Result<(), Uncollected> {
        let _turn = self.collecting.lock().await;
        let store = self.router.event_store()?;
        while self
            .collect_some(&store, Place::Node(self.nodes.me()))
            .await?
        {}
        if self.files.place() == Place::Bucket {
            while self.collect_some(&store, Place::Bucket).await? {}
        }
        Ok(())
    }

    /// Whether there was any.
    async fn collect_some(&self, store: &EventStore, place: Place) -> Result<bool, Uncollected> {
        let mut garbage = store.garbage(place).await?;
        garbage.retain(|shard, _| {
            let owner = self.nodes.owner(*shard);
            place != Place::Bucket || owner.is_some_and(|owner| owner.node == self.nodes.me())
        });
        let has_any = !garbage.is_empty();
        let of_shard = |(shard, ids): (_, Vec<_>)| async move {
            let files: Vec<_> = ids.into_iter().map(|id| MediaFile { id, place }).collect();
            for file in &files {
                self.files.delete(*file).await?;
            }
            Ok::<_, Uncollected>(store.collected(shard, files).await?)
        };
        let all: Vec<_> = garbage.into_iter().map(of_shard).collect();
        let () = stream::iter(all)
            .buffer_unordered(AT_ONCE)
            .try_collect()
            .await?;
        Ok(has_any)
    }

    /// Asks about the files whose writers were killed, or got no answer.
    async fn settle(&self) -> Result<(), Uncollected> {
        for pending in self.files.abandoned() {
            let store = self.router.event_store()?;
            let held = store.held(pending.shard, vec![pending.file.id]).await?;
            self.files.settle(pending, !held.is_empty()).await?;
        }
        Ok(())
    }
}

struct Machine {
    clock: Arc<dyn Clock>,
    probes: [Probe; 2],
}

impl Environment for Machine {
    fn now(&self) -> Timestamp {
        self.clock.shared()
    }

    fn free_bytes(&self) -> u64 {
        // What cannot be measured is no reason to refuse: a write will tell.
        let free = self.probes.iter().find_map(|probe| probe().ok());
        free.unwrap_or(u64::MAX)
    }
}
