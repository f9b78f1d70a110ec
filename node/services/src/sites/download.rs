//! At a site: downloads files from the cloud, one at a time and beside the exchanges.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio_util::task::AbortOnDropHandle;
use umbel_core::{
    artifacts::Artifact,
    backoff::{Backoff, Jitter},
    ids::Name,
};

use super::{
    dialer::Dialer,
    job_mirrors::Obstacle,
    wire::{BATCH_BYTES, CloudResponse, SiteRequest, unexpected_response},
};
use crate::{
    artifacts::replication::{FetchArtifact, ReadArtifact},
    cluster::ClusterService,
};

/// Fits the timeout of a call at 1 kB/s.
const CHUNK_BYTES_MIN: u64 = 8 << 10;
const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(1),
    jitter: Jitter::None,
};

#[derive(Default)]
pub(super) struct Downloader(Option<Download>);

struct Download {
    digest: [u8; 32],
    task: AbortOnDropHandle<Result<(), String>>,
    /// A job of the current exchange needs the file.
    is_required: bool,
    /// A job of the current exchange waits for another file.
    is_contended: bool,
}

impl Downloader {
    /// Succeeds if the site has the file. Otherwise starts its download, unless one is running.
    pub(super) async fn ensure_downloaded(
        &mut self,
        cluster: &ClusterService,
        dialer: &Arc<Dialer>,
        name: &Name,
        artifact: &Artifact,
    ) -> Result<(), Obstacle> {
        let digest = artifact.sha256;
        if let Some(download) = self
            .0
            .take_if(|download| download.digest == digest && download.task.is_finished())
        {
            let result = download
                .task
                .await
                .unwrap_or_else(|panic| Err(panic.to_string()));
            return result.map_err(|cause| {
                Obstacle::Permanent(format!(
                    "the site cannot store the artifact `{name}`: {cause}"
                ))
            });
        }

        let is_running = self
            .0
            .as_ref()
            .is_some_and(|download| download.digest == digest);
        if !is_running && cluster.0.artifacts.has_intact_file(artifact).await {
            return Ok(());
        }

        let download = self.0.get_or_insert_with(|| {
            let task = tokio::spawn(fetch(cluster.clone(), Arc::clone(dialer), artifact.into()));
            Download {
                digest,
                task: AbortOnDropHandle::new(task),
                is_required: true,
                is_contended: false,
            }
        });
        download.is_required |= is_running;
        download.is_contended |= download.digest != digest;
        Err(Obstacle::Temporary(format!(
            "waiting for the site `{}` to download the artifact `{name}`",
            dialer.site()
        )))
    }

    /// Cancels a download that no job needs. A blocked job does not name its file, so it may need this one.
    pub(super) fn end_exchange(&mut self, has_blocked_jobs: bool) {
        self.0.take_if(|download| {
            let is_required = std::mem::take(&mut download.is_required);
            let is_contended = std::mem::take(&mut download.is_contended);
            !is_required && (!has_blocked_jobs || is_contended || download.task.is_finished())
        });
    }

    pub(super) fn has_result(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|download| download.task.is_finished())
    }
}

async fn fetch(
    cluster: ClusterService,
    dialer: Arc<Dialer>,
    file: FetchArtifact,
) -> Result<(), String> {
    // Another node of the site may have downloaded it already.
    if file.fetch(&cluster).await.is_err() {
        let reader = Reader {
            dialer,
            file,
            offset: 0,
            chunk_bytes: BATCH_BYTES.into(),
        };
        let chunks = stream::unfold(reader, |mut reader| async move {
            let chunk = reader.next_chunk().await?;
            Some((io::Result::Ok(chunk), reader))
        });
        let file_write = cluster
            .0
            .artifacts
            .files
            .write(&file.digest, chunks.boxed());
        file_write.await.map_err(|error| error.to_string())?;
    }

    if let Err(error) = file.copy_to_quorum(&cluster).await {
        tracing::warn!(%error, "cannot replicate the downloaded firmware yet: the other nodes fetch it later");
    }
    Ok(())
}

struct Reader {
    dialer: Arc<Dialer>,
    file: FetchArtifact,
    offset: u64,
    /// Halves with each failure, in case the link is slow.
    chunk_bytes: u64,
}

impl Reader {
    /// Retries until the download is canceled, so that an outage repeats no bytes.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        let mut failures = 0_u32;
        while self.offset < self.file.size {
            let length = self.chunk_bytes.min(self.file.size - self.offset);
            let request = ReadArtifact {
                digest: self.file.digest,
                offset: self.offset,
                length,
            };
            let error = match self.dialer.call(&SiteRequest::File(request)).await {
                Ok(CloudResponse::File(chunk)) if !chunk.is_empty() => {
                    self.offset += chunk.len() as u64;
                    self.chunk_bytes =
                        (self.chunk_bytes + self.chunk_bytes / 32).min(BATCH_BYTES.into());
                    return Some(chunk);
                },
                Ok(_) => unexpected_response(),
                Err(error) => error,
            };

            tracing::warn!(%error, offset = self.offset, "cannot download firmware from the cloud: retrying");
            self.chunk_bytes = CHUNK_BYTES_MIN.max(self.chunk_bytes / 2);
            tokio::time::sleep(BACKOFF.delay(failures, 0)).await;
            failures = failures.saturating_add(1);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blocked_job_keeps_its_download_unless_another_file_waits() {
        for (has_blocked_jobs, is_contended, is_kept) in [
            (true, false, true),
            (true, true, false),
            (false, false, false),
        ] {
            let mut downloader = Downloader(Some(Download {
                digest: [0; 32],
                task: AbortOnDropHandle::new(tokio::spawn(std::future::pending())),
                is_required: false,
                is_contended,
            }));
            downloader.end_exchange(has_blocked_jobs);
            assert_eq!(downloader.0.is_some(), is_kept);
        }
    }
}
