//! Metric names of the HTTP edge. Labels are closed sets: `listener` (`api`, `api_https`, `aws`), `method` (seven and
//! `other`), `status` (a code we can answer), `reason` and `result` (the words here). Never a path, an id or an address.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};
use umbel_services::audit::AUDIT_ENTRIES;

/// Requests answered, by `listener`, `method` and `status`.
pub const REQUESTS: &str = "umbel_http_requests_total";
/// Seconds from the whole header section to the head of the answer, by `listener`.
pub const REQUEST_SECONDS: &str = "umbel_http_request_seconds";
/// Connections open, by `listener`.
pub const CONNECTIONS: &str = "umbel_http_connections";
/// Connections closed before their time, by `listener` and `reason`.
pub const CONNECTIONS_REFUSED: &str = "umbel_http_connections_refused_total";
/// Event streams open.
pub const STREAMS: &str = "umbel_http_event_streams";
/// Times an event stream lost events because its reader was too slow.
pub const STREAM_LAGS: &str = "umbel_http_event_stream_lags_total";
/// Handlers that panicked. Each is a bug of ours.
pub const PANICS: &str = "umbel_http_panics_total";

/// Reason: more connections than allowed.
pub const REASON_FULL: &str = "full";
/// Reason: TLS failed or took too long.
pub const REASON_TLS: &str = "tls";
/// Reason: not HTTP, too slow, or gone in the middle.
pub const REASON_PROTOCOL: &str = "protocol";

/// Tells the recorder what the names mean. Call once.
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
    // An alert adds it to others, and a sum with something that is not there is nothing.
    metrics::counter!(PANICS).increment(0);
}

/// Counts something that is open for as long as the value lives.
#[derive(Debug)]
pub(crate) struct Open {
    name: &'static str,
    listener: &'static str,
}

impl Open {
    pub(crate) fn new(name: &'static str, listener: &'static str) -> Self {
        metrics::gauge!(name, "listener" => listener).increment(1.0);
        Self { name, listener }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        metrics::gauge!(self.name, "listener" => self.listener).decrement(1.0);
    }
}
