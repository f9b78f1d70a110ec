//! The media of all nodes, through any of them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, future::join_all};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    event::{MediaFile, Place},
    ids::NodeId,
};
use umbel_media::{Media, MediaError};

use crate::cluster::{Answer, Ask, ClusterService};

/// A disk is read, or files are deleted. A node that is down is not waited for.
const WITHIN: Duration = Duration::from_secs(10);

/// A question about the media of a node. New ones go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MediaAsk {
    Read {
        file: MediaFile,
        offset: u64,
        bytes: u32,
    },
    /// Delete now what no event holds any more.
    Collect,
}

/// Its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MediaAnswer {
    Chunk(Bytes),
    Gone,
    Collected,
}

impl ClusterService {
    pub(crate) async fn answer_for_media(&self, ask: MediaAsk) -> Result<MediaAnswer, String> {
        let MediaAsk::Read {
            file,
            offset,
            bytes,
        } = ask
        else {
            let collected = timeout(WITHIN, self.0.media.collect()).await;
            let collected = collected.map_err(|late| late.to_string())?;
            return collected
                .map(|()| MediaAnswer::Collected)
                .map_err(|why| why.to_string());
        };
        match self.media().read(file, offset, bytes as usize).await {
            Ok(chunk) => Ok(MediaAnswer::Chunk(chunk)),
            Err(MediaError::Gone) => Ok(MediaAnswer::Gone),
            Err(error) => {
                tracing::error!(%error, "cannot read a media file for another node");
                Err(error.to_string())
            },
        }
    }

    /// Those of this one.
    pub fn media(&self) -> &Media {
        &self.0.media.files
    }

    /// At most [`CHUNK_BYTES_MAX`] of a file, wherever it lies.
    pub(crate) fn read_media(
        &self,
        file: MediaFile,
        offset: u64,
        bytes: usize,
    ) -> BoxFuture<'_, Result<Bytes, MediaError>> {
        Box::pin(async move {
            let node = match file.place {
                Place::Node(node) if node != self.0.nodes.me() => node,
                Place::Node(_) | Place::Bucket => {
                    return self.media().read(file, offset, bytes).await;
                },
            };
            // Removed, or of the cluster whose backup this one was made from.
            if !self.0.control_plane.map().nodes.contains_key(&node) {
                return Err(MediaError::Gone);
            }
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            let ask = Ask::Media(MediaAsk::Read {
                file,
                offset,
                bytes,
            });
            match self.ask_one(node, ask, WITHIN).await {
                Ok(Answer::Media(MediaAnswer::Chunk(chunk))) => Ok(chunk),
                Ok(Answer::Media(MediaAnswer::Gone)) => Err(MediaError::Gone),
                Ok(_) | Err(_) => Err(MediaError::Away(node)),
            }
        })
    }

    /// Has every node delete now the files that no event holds any more. Those that could not do it later by themselves.
    pub(crate) fn collect_media(&self) -> BoxFuture<'_, Vec<NodeId>> {
        Box::pin(async move {
            let peers = self.0.nodes.peers().into_iter().map(|peer| peer.node);
            let asked = peers.chain([self.0.nodes.me()]).map(|node| async move {
                let answer = self.ask_one(node, Ask::Media(MediaAsk::Collect), WITHIN);
                answer.await.is_err().then_some(node)
            });
            let pending = join_all(asked.collect::<Vec<_>>()).await;
            pending.into_iter().flatten().collect()
        })
    }
}
