//! Events of devices together with their media: the file first, then the row that names it; and reading through any node.

mod ingest;
mod media;
pub(crate) mod peers;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _, future::join_all, stream};
use umbel_actors::{EventStore, Refused};
use umbel_core::{
    events::{Attachment, MediaFile, Outcome, Part},
    ids::{DeviceId, NodeId},
};
use umbel_media::{CHUNK_BYTES_MAX, Media, MediaError, Stored};

pub use self::{
    ingest::{Incoming, Inline, is_new},
    media::{LocalMedia, MediaSettings},
};
use crate::{
    Services,
    cluster::ClusterService,
    error::{Kind, ServiceError},
};

/// Events with their media. Cheap to clone.
#[derive(Clone)]
pub struct EventService {
    /// The rows.
    pub store: EventStore,
    nodes: ClusterService,
}

impl EventService {
    /// Those of a node; there are none before every node of the cluster knows them.
    pub fn of(services: &Services) -> Result<Self, Refused> {
        Ok(Self {
            store: services.fleet.event_store()?,
            nodes: services.cluster.clone(),
        })
    }

    /// Where uploads go.
    pub fn media(&self) -> &Media {
        self.nodes.media()
    }

    /// Merges parts, each with the attachments of its file, into the events of a device; `None` if there is no such device. A file
    /// of which an event takes nothing is deleted.
    pub async fn write(
        &self,
        device: &DeviceId,
        parts: Vec<(Part, Option<Stored>)>,
    ) -> Result<Option<Vec<Outcome>>, Refused> {
        let (mut whole, mut files) = (Vec::with_capacity(parts.len()), Vec::new());
        for (mut part, stored) in parts {
            if let Some(mut stored) = stored {
                part.attachments.append(&mut stored.attachments);
                files.push(stored);
            }
            whole.push(part);
        }
        let written = self.store.write(device, whole).await?;
        if let Some(written) = &written {
            let settle = |stored: Stored| {
                let is_held = written.held.contains(&stored.id());
                stored.settle(is_held)
            };
            join_all(files.into_iter().map(settle).collect::<Vec<_>>()).await;
        }
        Ok(written.map(|written| written.outcomes))
    }

    /// Deletes now, on every node, the files of events that were deleted; which nodes will do it later.
    pub async fn collect(&self) -> Vec<NodeId> {
        self.nodes.collect_media().await
    }

    /// A whole attachment, in memory.
    pub async fn read(&self, attachment: &Attachment) -> Result<Bytes, MediaError> {
        let chunks = self.chunks(attachment.file, attachment.offset, attachment.size);
        Ok(chunks.try_collect::<Vec<_>>().await?.concat().into())
    }

    /// Some bytes of a file, each chunk read when it is wanted.
    pub fn chunks(
        &self,
        file: MediaFile,
        offset: u64,
        bytes: u64,
    ) -> impl Stream<Item = Result<Bytes, MediaError>> + Send + use<> {
        let (nodes, end) = (self.nodes.clone(), offset.saturating_add(bytes));
        stream::try_unfold(offset, move |offset| {
            let nodes = nodes.clone();
            async move {
                let left = usize::try_from(end - offset).unwrap_or(usize::MAX);
                let bytes = left.min(CHUNK_BYTES_MAX);
                if bytes == 0 {
                    return Ok(None);
                }
                let chunk = nodes.read_media(file, offset, bytes).await?;
                Ok(Some((chunk, offset + bytes as u64)))
            }
        })
    }
}

impl From<MediaError> for ServiceError {
    fn from(error: MediaError) -> Self {
        let kind = match &error {
            MediaError::TooLarge(_) => Kind::TooLarge,
            MediaError::Full(_) => Kind::StorageFull,
            // Not 400, which senders take for a refusal for good.
            MediaError::Incomplete => Kind::RequestTimeout,
            MediaError::Away(_) => Kind::NoQuorum,
            MediaError::Gone => Kind::NotFound,
            MediaError::Store(_) => Kind::Overloaded,
            MediaError::Io(_) => {
                tracing::error!(%error, "cannot read or write a media file");
                return Self::new(Kind::Internal);
            },
        };
        Self::new(kind).with_detail(error.to_string())
    }
}
