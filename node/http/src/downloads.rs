//! Firmware downloads by signed URL, on the listeners of both APIs.
//!
//! A valid URL identifies its caller before the common middleware runs. A download therefore uses neither the request
//! slots of the API nor the limits of its address. A request with an invalid URL uses both.

use std::{ops::Range, sync::Arc, time::Duration};

use axum::{
    Extension, Router,
    extract::{FromRequestParts as _, MatchedPath, Path, Request, State},
    http::{HeaderMap, request::Parts},
    middleware,
    response::Response,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use umbel_actors::LoadShedder;
use umbel_core::{
    artifacts::{Artifact, urls::SignedPath},
    ids::{DeviceId, Name},
    overload::Cause,
    quota::Quota,
};
use umbel_services::{
    access::{Requester, Reserve, Share, Shares, address_key},
    artifacts::ArtifactStore,
};

use crate::{
    api::respond_with,
    limits::Limits,
    problem::{Kind, Problem},
    server::{ClientAddress, ConnectionHandle},
};

pub(crate) const PATH: &str = "/api/v1/artifacts/{name}/download";

const CHUNK_BYTES: u64 = 64 << 10;
/// Concurrent downloads of one listener. They leave most of its connections to the API.
const DOWNLOADS_MAX: usize = 256;
/// Multiplies the quota for a URL without a device, which many devices at one address may share.
const SHARED_URL_FACTOR: usize = 8;
/// Small ranges free their slots quickly, so a short wait avoids most rejections.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);

/// The download slots of one listener.
struct Slots {
    all: Arc<Semaphore>,
    devices: Shares,
    shared_urls: Shares,
    shedder: LoadShedder,
}

struct Slot {
    _share: Share,
    _permit: OwnedSemaphorePermit,
}

/// The owner of a download quota.
#[derive(Clone)]
struct Holder {
    requester: Requester,
    is_device: bool,
}

impl Holder {
    fn new(path: &SignedPath, address: Option<&ClientAddress>) -> Self {
        let name = if let Some(device) = &path.device {
            format!("the download URL of {device}")
        } else {
            let address = address.map(|ClientAddress(ip)| address_key(*ip));
            format!(
                "the download URL {}/{} at {}",
                path.artifact,
                path.expires,
                address.unwrap_or_default()
            )
        };
        Self {
            requester: Requester {
                name: Some(name.into()),
                reserve: Reserve::None,
            },
            is_device: path.device.is_some(),
        }
    }
}

impl Slots {
    fn new(limits: &Limits) -> Self {
        let total = DOWNLOADS_MAX.min(limits.connections_max.div_ceil(2));
        let shares = |quota: usize| Shares::new(Quota::Downloads, quota.min(total.div_ceil(2)));
        Self {
            all: Arc::new(Semaphore::new(total)),
            devices: shares(limits.quotas.downloads),
            shared_urls: shares(limits.quotas.downloads.saturating_mul(SHARED_URL_FACTOR)),
            shedder: limits.shedder.clone(),
        }
    }

    async fn acquire(&self, holder: &Holder) -> Result<Slot, Problem> {
        let shares = if holder.is_device {
            &self.devices
        } else {
            &self.shared_urls
        };
        let share = shares.wait(&holder.requester).await?;
        let Ok(Ok(permit)) = timeout(SLOT_TIMEOUT, Arc::clone(&self.all).acquire_owned()).await
        else {
            self.shedder.record(Cause::HttpLimit, 1);
            return Err(Problem::new(Kind::Overloaded)
                .with_detail("this node serves too many downloads: retry"));
        };
        Ok(Slot {
            _share: share,
            _permit: permit,
        })
    }
}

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
        && let Some(artifact) = listener.store.verify(&path)
    {
        let holder = Holder::new(&path, parts.extensions.get());
        let connection = parts.extensions.get::<ConnectionHandle>().cloned();
        parts.extensions.insert(holder.requester.clone());
        parts.extensions.insert(Download {
            listener,
            artifact,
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
    let parameter = |wanted: &str| {
        form_urlencoded::parse(query).find_map(|(key, value)| (key == wanted).then_some(value))
    };
    Some(SignedPath {
        artifact: Name::parse(&name).ok()?,
        expires: parameter("expires")?.parse().ok()?,
        device: parameter("for_device").and_then(|id| DeviceId::parse(&id).ok()),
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
    let slot = download.listener.slots.acquire(&download.holder).await?;
    if !download.listener.store.has(&download.artifact).await {
        return Err(Problem::new(Kind::Overloaded)
            .with_detail("this node does not have the file yet: retry"));
    }

    let size = download.artifact.size;
    let read = move |remaining| {
        let transfer = Transfer {
            download,
            remaining,
            _slot: slot,
        };
        stream::try_unfold(transfer, Transfer::next_chunk).boxed()
    };
    respond_with((size, "application/octet-stream"), &headers, read).await
}

/// The body of one response.
struct Transfer {
    download: Download,
    remaining: Range<u64>,
    _slot: Slot,
}

impl Transfer {
    async fn next_chunk(mut self) -> Result<Option<(Bytes, Self)>, Problem> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        let part = self.remaining.start..self.remaining.end.min(self.remaining.start + CHUNK_BYTES);
        self.remaining.start = part.end;
        if let Some(connection) = &self.download.connection {
            connection.read_allowance().add(part.end - part.start);
        }

        let files = &self.download.listener.store.files;
        let mut chunks = files
            .read(&self.download.artifact.sha256, vec![part])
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

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(device: Option<&str>, expires: u64) -> Holder {
        let path = SignedPath {
            artifact: Name::parse("v2").unwrap(),
            expires,
            device: device.map(|id| DeviceId::parse(id).unwrap()),
            signature: String::new(),
        };
        Holder::new(&path, Some(&ClientAddress([192, 0, 2, 1].into())))
    }

    #[tokio::test(start_paused = true)]
    async fn one_device_or_url_leaves_slots_for_others_at_its_address() {
        let slots = Slots::new(&Limits::default());
        let mut taken = Vec::new();
        for (device, expected) in [(Some("a"), 8), (None, 72), (Some("b"), 80)] {
            while let Ok(slot) = slots.acquire(&holder(device, 1)).await {
                taken.push(slot);
            }
            assert_eq!(taken.len(), expected);
        }

        let renewed = holder(Some("a"), 2);
        assert!(slots.acquire(&renewed).await.is_err());
        drop(taken);
        assert!(slots.acquire(&renewed).await.is_ok());
    }
}
