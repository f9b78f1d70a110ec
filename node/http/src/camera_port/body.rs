//! Receives the body of an upload, with limits on its size and idle time.

use std::{
    error::Error,
    fmt,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderMap, header},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyDataStream;
use tokio::{sync::SemaphorePermit, time::timeout};
use umbel_media::{MediaError, Upload};

use super::Port;
use crate::problem::{Kind, Problem};

/// How long a sender may pause.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);

/// What the reader of a form may hold, or pass over.
const BESIDE_FILE_BYTES_MAX: usize = 1 << 20;

/// Why a body did not come whole, as an error that the reader of forms can pass on.
#[derive(Debug)]
pub(super) struct Failure(pub(super) Problem);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.kind.title())
    }
}

impl Error for Failure {}

/// The bytes of a body, until its sender falls silent.
pub(super) fn chunks(body: &mut Body) -> impl Stream<Item = Result<Bytes, Problem>> + Send {
    stream::try_unfold(BodyDataStream::new(body), async |mut chunks| {
        let chunk = timeout(SILENCE_MAX, chunks.next()).await;
        let chunk = chunk.map_err(|_elapsed| Problem::new(Kind::RequestTimeout))?;
        let chunk = chunk
            .transpose()
            .map_err(|_broken| MediaError::Incomplete)?;
        Ok(chunk.map(|chunk| (chunk, chunks)))
    })
}

/// Bytes of a form that were read and are not its file's. Its reader keeps a preamble or a head of any length in memory.
#[derive(Default)]
pub(super) struct BesideFile(AtomicUsize);

impl BesideFile {
    pub(super) fn bound(
        &self,
        chunks: impl Stream<Item = Result<Bytes, Problem>> + Send,
    ) -> impl Stream<Item = Result<Bytes, Failure>> + Send {
        chunks.map(move |chunk| {
            let chunk = chunk.map_err(Failure)?;
            if self.0.fetch_add(chunk.len(), Relaxed) > BESIDE_FILE_BYTES_MAX {
                let detail = "the form has more than 1 MiB of data beside its file";
                return Err(Failure(Problem::new(Kind::TooLarge).with_detail(detail)));
            }
            Ok(chunk)
        })
    }

    /// So many were the file's after all.
    pub(super) fn credit(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Relaxed);
    }
}

impl Port {
    /// A place among the uploads, for one that does not say itself that it is too large.
    pub(super) fn slot(&self, headers: &HeaderMap) -> Result<SemaphorePermit<'_>, Problem> {
        let length = headers.get(header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let max = self.cameras.settings.upload_bytes_max;
        if length.is_some_and(|length| length > max) {
            return Err(MediaError::TooLarge(max).into());
        }
        self.uploads.try_acquire().map_err(|_full| {
            Problem::new(Kind::Overloaded)
                .with_detail("this node has reached its upload limit, `cameras.uploads_max`")
        })
    }

    /// Writes a file to the disk as it comes. It is nobody's, and never stays.
    pub(super) async fn receive(
        &self,
        bytes: impl Stream<Item = Result<Bytes, Problem>>,
    ) -> Result<Upload, Problem> {
        let file = self.cameras.begin_upload().await?;
        let mut cause = None;
        let received = file
            .receive(bytes.map_err(|problem| cause = Some(problem)))
            .await;
        let file = received.map_err(|error| cause.unwrap_or_else(|| error.into()))?;
        if file.bytes() == 0 {
            return Err(Problem::new(Kind::InvalidRequest).with_detail("the file is empty"));
        }
        Ok(file)
    }
}
