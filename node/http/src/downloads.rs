//! Firmware downloads by signed URL, on the listeners of both APIs.
//!
//! A valid URL identifies its caller before the common middleware runs. A download therefore uses neither the request
//! slots of the API nor the limits of its address. A request with an invalid URL uses both.

use std::{ops::Range, sync::Arc};

use axum::{
    Extension, Router,
    extract::{FromRequestParts as _, MatchedPath, Path, Request, State},
    http::{HeaderMap, request::Parts},
    middleware,
    response::Response,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use umbel_core::{
    artifacts::{Artifact, urls::SignedPath},
    ids::Name,
};
use umbel_services::artifacts::ArtifactStore;

use crate::{
    api::respond_with,
    download_slots::{Holder, Slot, Slots},
    limits::Limits,
    problem::{Kind, Problem},
    server::ConnectionHandle,
};

pub(crate) const PATH: &str = "/api/v1/artifacts/{name}/download";

const CHUNK_BYTES: u64 = 64 << 10;

struct Listener {
    store: Arc<ArtifactStore>,
    slots: Slots,
}

/// In the extensions of each request with a valid download URL.
#[derive(Clone)]
pub(crate) struct Download {
    listener: Arc<Listener>,
    artifact: Artifact,
    holder: Holder,
    connection: Option<ConnectionHandle>,
}

/// Verifies download URLs before the other layers of `router` run.
pub(crate) fn with_verification(
    router: Router,
    store: Arc<ArtifactStore>,
    limits: &Limits,
) -> Router {
    let slots = Slots::new(limits);
    router.layer(middleware::map_request_with_state(
        Arc::new(Listener { store, slots }),
        verify,
    ))
}

async fn verify(State(listener): State<Arc<Listener>>, request: Request) -> Request {
    let (mut parts, body) = request.into_parts();
    if let Some(path) = signed_path(&mut parts).await
        && let Some(url) = listener.store.verify(&path)
    {
        let holder = Holder::new(&path, url.device, parts.extensions.get());
        let connection = parts.extensions.get::<ConnectionHandle>().cloned();
        parts.extensions.insert(holder.requester.clone());
        parts.extensions.insert(Download {
            listener,
            artifact: url.artifact,
            holder,
            connection,
        });
    }
    Request::from_parts(parts, body)
}

/// Ignores other query parameters, because update clients and proxies add their own.
async fn signed_path(request: &mut Parts) -> Option<SignedPath> {
    if request.extensions.get::<MatchedPath>()?.as_str() != PATH {
        return None;
    }
    let Path(name) = Path::<String>::from_request_parts(request, &())
        .await
        .ok()?;
    let query = request.uri.query()?.as_bytes();
    let parameter = |parameter_name: &str| {
        form_urlencoded::parse(query)
            .find_map(|(key, value)| (key == parameter_name).then_some(value))
    };

    Some(SignedPath {
        artifact: Name::parse(&name).ok()?,
        expires: parameter("expires")?.parse().ok()?,
        signature: parameter("signature")?.into_owned(),
    })
}

pub(crate) async fn serve(
    download: Option<Extension<Download>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Extension(download) = download.ok_or_else(|| {
        Problem::new(Kind::Forbidden)
            .with_detail("the URL is invalid or has expired: request the job again for a new one")
    })?;
    let slot = download
        .listener
        .slots
        .acquire(&download.holder, download.connection.clone())
        .await?;
    if !download
        .listener
        .store
        .has_intact_file(&download.artifact)
        .await
    {
        return Err(Problem::new(Kind::Overloaded)
            .with_detail("this node does not have the file yet: retry"));
    }

    let size = download.artifact.size;
    let read_range = move |remaining| {
        let transfer = Transfer {
            download,
            remaining,
            slot,
        };
        stream::try_unfold(transfer, Transfer::next_chunk).boxed()
    };
    respond_with(size, "application/octet-stream", &headers, read_range).await
}

/// The body of one response.
struct Transfer {
    download: Download,
    remaining: Range<u64>,
    slot: Arc<Slot>,
}

impl Transfer {
    async fn next_chunk(mut self) -> Result<Option<(Bytes, Self)>, Problem> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        let range =
            self.remaining.start..self.remaining.end.min(self.remaining.start + CHUNK_BYTES);
        self.remaining.start = range.end;
        self.slot.record_progress();
        if let Some(connection) = &self.download.connection {
            connection.read_allowance().add(range.end - range.start);
        }

        let files = &self.download.listener.store.files;
        let mut chunks = files
            .read(&self.download.artifact.sha256, vec![range])
            .await
            .map_err(|error| {
                Problem::new(Kind::Overloaded)
                    .with_detail(format!("this node cannot read the file ({error}): retry"))
            })?;
        Ok(chunks.pop().map(|chunk| (chunk, self)))
    }
}

impl Drop for Transfer {
    /// The connection can stay open for minutes now, so a full listener must be able to close it.
    fn drop(&mut self) {
        if let Some(connection) = &self.download.connection {
            connection.set_idle(true);
        }
    }
}
