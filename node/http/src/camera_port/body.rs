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

use super::CameraListener;
use crate::problem::{Kind, Problem};

/// Maximum pause in a request body.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum form data outside the file that the parser buffers or skips.
const FORM_OVERHEAD_BYTES_MAX: usize = 1 << 20;

/// Wraps a body error so that it passes through the multipart parser.
#[derive(Debug)]
pub(super) struct BodyError(pub(super) Problem);

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.kind.title())
    }
}

impl Error for BodyError {}

/// Streams a body with an idle timeout.
pub(super) fn chunks(body: &mut Body) -> impl Stream<Item = Result<Bytes, Problem>> + Send {
    stream::try_unfold(BodyDataStream::new(body), async |mut chunks| {
        let chunk = timeout(IDLE_TIMEOUT, chunks.next()).await;
        let chunk = chunk.map_err(|_elapsed| Problem::new(Kind::RequestTimeout))?;
        let chunk = chunk.transpose().map_err(|_error| MediaError::Incomplete)?;
        Ok(chunk.map(|chunk| (chunk, chunks)))
    })
}

/// Counts the form bytes outside the file. The multipart parser would buffer a preamble or headers
/// of any length.
#[derive(Default)]
pub(super) struct FormOverhead(AtomicUsize);

impl FormOverhead {
    pub(super) fn limit_stream(
        &self,
        chunks: impl Stream<Item = Result<Bytes, Problem>> + Send,
    ) -> impl Stream<Item = Result<Bytes, BodyError>> + Send {
        chunks.map(move |chunk| {
            let chunk = chunk.map_err(BodyError)?;
            if self.0.fetch_add(chunk.len(), Relaxed) > FORM_OVERHEAD_BYTES_MAX {
                let detail = "the form has more than 1 MiB of data beside its file";
                return Err(BodyError(Problem::new(Kind::TooLarge).with_detail(detail)));
            }
            Ok(chunk)
        })
    }

    /// Subtracts bytes that turned out to belong to the file.
    pub(super) fn credit(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Relaxed);
    }
}

impl CameraListener {
    /// Checks `Content-Length` and acquires an upload slot.
    pub(super) fn acquire_slot(&self, headers: &HeaderMap) -> Result<SemaphorePermit<'_>, Problem> {
        let length = headers.get(header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let bytes_max = self.cameras.settings.upload_bytes_max;
        if length.is_some_and(|length| length > bytes_max) {
            return Err(MediaError::TooLarge(bytes_max).into());
        }
        self.upload_slots.try_acquire().map_err(|_full| {
            Problem::new(Kind::Overloaded)
                .with_detail("this node has reached its upload limit, `cameras.uploads_max`")
        })
    }

    /// Streams the upload into a temporary file that belongs to no device.
    pub(super) async fn receive(
        &self,
        bytes: impl Stream<Item = Result<Bytes, Problem>>,
    ) -> Result<Upload, Problem> {
        let file = self.cameras.begin_upload().await?;
        let mut stream_error = None;
        let result = file
            .receive(bytes.map_err(|problem| stream_error = Some(problem)))
            .await;
        let file = result.map_err(|error| stream_error.unwrap_or_else(|| error.into()))?;

        if file.bytes() == 0 {
            return Err(Problem::new(Kind::InvalidRequest).with_detail("the file is empty"));
        }
        Ok(file)
    }
}
