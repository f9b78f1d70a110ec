//! Limits of the HTTP layer.

use std::{sync::Arc, time::Duration};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use umbel_actors::LoadShedder;
use umbel_core::{overload::Load, quota::TrustedNames};

/// Maximum page size of the API.
pub const PAGE_MAX: usize = 1000;
/// Default page size.
pub const PAGE_DEFAULT: usize = 100;
/// Maximum size of an MQTT message published over HTTP.
pub const PUBLISH_BYTES_MAX: usize = 128 * 1024;
/// Maximum bytes drained from an oversized body, so that the client receives the error.
pub const DISCARDED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum length of an echoed request ID. A longer one is replaced, because it is logged.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Maximum number of `tag` filters per query. Each is compared with every device of a page.
pub const TAG_FILTERS_MAX: usize = 16;
/// Maximum characters of a type, site or region filter. No such value is longer.
pub const ATTRIBUTE_FILTER_MAX: usize = 128;
/// Maximum characters of a tag filter: name, `=` and value.
pub const TAG_FILTER_MAX: usize = 385;

/// Maximum number of values per heartbeat. The shard owner keeps them in memory.
pub const HEARTBEAT_VALUES_MAX: usize = 64;
/// Maximum size of a heartbeat's values as compact JSON.
pub const HEARTBEAT_BYTES_MAX: usize = 2 * 1024;

/// Maximum characters of a user agent in the session list.
pub const AGENT_CHARS_MAX: usize = 200;

/// Limits of one HTTP listener.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Accept only an IP address or `localhost` as the host, except for health and metrics. This
    /// protects an unauthenticated API from DNS rebinding.
    pub local_names_only: bool,
    /// Additional path prefix for the routes of face-recognition boxes, without a trailing slash.
    pub faces_prefix: String,
    /// A larger body is rejected with 413 before it is fully read.
    pub body_bytes_max: usize,
    /// A larger header section is rejected with 431.
    pub header_bytes_max: usize,
    /// Excess connections are closed without a response, which would consume the resources that
    /// this limit protects.
    pub connections_max: usize,
    /// File descriptors that TLS clients borrow until they send a request, so that slow handshakes
    /// do not fill [`Self::connections_max`].
    pub spare_descriptors: Arc<Semaphore>,
    /// The most that one listener borrows. All listeners together leave at least as many free.
    pub borrowed_descriptors_max: usize,
    /// Concurrent requests. Excess requests get 503 with `Retry-After`. Requests with a large or
    /// streamed body have as many slots again.
    pub requests_max: usize,
    /// Concurrent exports, and event streams that cannot borrow a descriptor. Excess ones get 503.
    pub streams_max: usize,
    /// The share of one caller, and the reserves.
    pub quotas: Quotas,
    /// Callers that have the raised quotas of administrators.
    pub trusted_callers: TrustedNames,
    /// Rejects requests near the node's memory limit.
    pub shedder: LoadShedder,
    /// Timeout for the TLS handshake, and then for each request's headers.
    pub header_timeout: Duration,
    /// Timeout for reading a request body.
    pub body_timeout: Duration,
    /// Timeout for the handler.
    pub handler_timeout: Duration,
    /// Time for which a client may leave a response unread before its connection is closed.
    pub write_timeout: Duration,
    /// Maximum TLS record payload. A client can request less.
    pub tls_record_max: Option<usize>,
    /// Idle time after which an event stream sends a keep-alive comment.
    pub keep_alive_interval: Duration,
}

impl Limits {
    /// Takes one of the descriptors of MQTT connections, unless the rest is needed for devices.
    pub(crate) fn borrow_descriptor(&self) -> Option<OwnedSemaphorePermit> {
        if self.spare_descriptors.available_permits() <= self.borrowed_descriptors_max
            || self.shedder.is_shedding(Load::Connections)
        {
            return None;
        }
        Arc::clone(&self.spare_descriptors).try_acquire_owned().ok()
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            local_names_only: false,
            faces_prefix: String::new(),
            body_bytes_max: 256 * 1024,
            header_bytes_max: 16 * 1024,
            connections_max: 1024,
            spare_descriptors: Arc::new(Semaphore::new(0)),
            borrowed_descriptors_max: 0,
            requests_max: 256,
            streams_max: 128,
            quotas: Quotas::default(),
            trusted_callers: TrustedNames::default(),
            shedder: LoadShedder::default(),
            header_timeout: Duration::from_secs(20),
            body_timeout: Duration::from_secs(10),
            handler_timeout: Duration::from_secs(30),
            write_timeout: Duration::from_secs(30),
            tls_record_max: None,
            keep_alive_interval: Duration::from_secs(15),
        }
    }
}

/// The part of the `[quotas]` section that each HTTP listener enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quotas {
    /// Concurrent requests of one caller.
    pub requests: usize,
    /// Event streams and exports of one caller.
    pub streams: usize,
    /// Concurrent firmware downloads of one device.
    pub downloads: usize,
    /// Connections that one caller keeps while the listener is full.
    pub connections: usize,
    /// Bytes of event batches that one caller has in memory.
    pub upload_buffer: usize,
    /// Bytes that one caller adds to the audit log in an hour.
    pub audit_bytes_per_hour: u32,
    /// Bytes of event data of one device in a minute.
    pub event_bytes_per_minute: u32,
    /// Request slots beyond [`Limits::requests_max`] for administrators. Logins have as many again.
    pub reserved_requests: usize,
    /// Streams beyond [`Limits::streams_max`] for administrators.
    pub reserved_streams: usize,
}

impl Default for Quotas {
    fn default() -> Self {
        Self {
            requests: 64,
            streams: 32,
            downloads: 8,
            connections: 256,
            upload_buffer: 48 << 20,
            audit_bytes_per_hour: 128 << 20,
            event_bytes_per_minute: 32 << 20,
            reserved_requests: 32,
            reserved_streams: 16,
        }
    }
}
