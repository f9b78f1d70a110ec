//! HTTP metric names. Labels have fixed value sets: `listener` (`api`, `api_https`, `aws`),
//! `method` (seven and `other`), `status`, `reason` and `result`. Never use a path, an ID or an
//! address as a label.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};
use umbel_services::audit::AUDIT_ENTRIES;

/// Requests answered, by `listener`, `method` and `status`.
pub const REQUESTS: &str = "umbel_http_requests_total";
/// Seconds from the end of the request headers to the response headers, by `listener`.
pub const REQUEST_SECONDS: &str = "umbel_http_request_seconds";
/// Connections open, by `listener`.
pub const CONNECTIONS: &str = "umbel_http_connections";
/// Connections rejected or closed early, by `listener` and `reason`.
pub const CONNECTIONS_REFUSED: &str = "umbel_http_connections_refused_total";
/// Event streams open.
pub const STREAMS: &str = "umbel_http_event_streams";
/// Times an event stream lost events because its reader was too slow.
pub const STREAM_LAGS: &str = "umbel_http_event_stream_lags_total";
/// Handlers that panicked. Each panic is a bug.
pub const PANICS: &str = "umbel_http_panics_total";

/// Reason: more connections than allowed.
pub const REASON_FULL: &str = "full";
/// Reason: TLS failed or took too long.
pub const REASON_TLS: &str = "tls";
/// Reason: invalid HTTP, a slow client, or a disconnect during a request.
pub const REASON_PROTOCOL: &str = "protocol";

/// Registers the metric descriptions. Call once.
pub fn describe() {
    describe_counter!(REQUESTS, "HTTP requests answered");
    describe_histogram!(
        REQUEST_SECONDS,
        Unit::Seconds,
        "Time until the response headers are ready"
    );
    describe_gauge!(CONNECTIONS, "Open HTTP connections");
    describe_counter!(
        CONNECTIONS_REFUSED,
        "HTTP connections rejected or closed early by the node, by reason"
    );
    describe_gauge!(STREAMS, "Open event streams");
    describe_counter!(
        STREAM_LAGS,
        "Times an event stream dropped events because its client read too slowly"
    );
    describe_counter!(AUDIT_ENTRIES, "Audit log entries, by result");
    describe_counter!(PANICS, "HTTP handlers that panicked");
    // An alert adds this series to others, and the sum is empty if one is missing.
    metrics::counter!(PANICS).increment(0);
}

/// Increments a gauge, and decrements it on drop.
#[derive(Debug)]
pub(crate) struct GaugeGuard {
    name: &'static str,
    listener: &'static str,
}

impl GaugeGuard {
    pub(crate) fn new(name: &'static str, listener: &'static str) -> Self {
        metrics::gauge!(name, "listener" => listener).increment(1.0);
        Self { name, listener }
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        metrics::gauge!(self.name, "listener" => self.listener).decrement(1.0);
    }
}
