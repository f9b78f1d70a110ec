//! Metrics of the connection layer. Handles are resolved once, so counting a packet is one
//! addition.

use std::fmt;

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

use crate::{
    close::CloseCause, codec::MalformedCause, packet::PacketKind, peer::Transport, refusal::Refusal,
};

/// Open connections, by `transport` and `state` (`opening`, `open`).
pub const CONNECTIONS: &str = "umbel_mqtt_connections";
/// Connections opened, by `transport`.
pub const OPENED: &str = "umbel_mqtt_opened_total";
/// Connections closed after they were open, by `cause`.
pub const CLOSED: &str = "umbel_mqtt_closed_total";
/// Connections refused before they were open, by `cause`.
pub const REFUSED: &str = "umbel_mqtt_refused_total";
/// Malformed packets, by `cause`.
pub const MALFORMED: &str = "umbel_mqtt_malformed_total";
/// Packets received, by `type`.
pub const PACKETS_IN: &str = "umbel_mqtt_packets_in_total";
/// Packets sent, by `type`.
pub const PACKETS_OUT: &str = "umbel_mqtt_packets_out_total";
/// Bytes received after CONNECT.
pub const BYTES_IN: &str = "umbel_mqtt_in_bytes_total";
/// Bytes sent after CONNACK.
pub const BYTES_OUT: &str = "umbel_mqtt_out_bytes_total";
/// Times the accept loop ran out of file descriptors.
pub const ACCEPT_EXHAUSTED: &str = "umbel_mqtt_accept_exhausted_total";

/// Describes all connection and broker metrics.
pub fn describe() {
    crate::broker::metrics::describe();
    describe_gauge!(
        CONNECTIONS,
        Unit::Count,
        "Connections by transport and state"
    );
    describe_counter!(OPENED, Unit::Count, "Connections opened by transport");
    describe_counter!(
        CLOSED,
        Unit::Count,
        "Established connections that were closed, by cause"
    );
    describe_counter!(
        REFUSED,
        Unit::Count,
        "Connections rejected before they were established, by cause"
    );
    describe_counter!(MALFORMED, Unit::Count, "Malformed packets by cause");
    describe_counter!(PACKETS_IN, Unit::Count, "Packets received by type");
    describe_counter!(PACKETS_OUT, Unit::Count, "Packets sent by type");
    describe_counter!(
        BYTES_IN,
        Unit::Bytes,
        "Bytes received on established connections"
    );
    describe_counter!(
        BYTES_OUT,
        Unit::Bytes,
        "Bytes sent on established connections"
    );
    describe_counter!(
        ACCEPT_EXHAUSTED,
        Unit::Count,
        "Times a connection could not be accepted because no file descriptor was available"
    );
}

/// Handles of all connection metrics.
pub struct Counters {
    opening_connections: [Gauge; 4],
    open_connections: [Gauge; 4],
    opened_total: [Counter; 4],
    closed: Vec<Counter>,
    refused: Vec<Counter>,
    malformed: Vec<Counter>,
    packets_in: [Counter; 15],
    packets_out: [Counter; 15],
    pub(crate) bytes_in: Counter,
    pub(crate) bytes_out: Counter,
    /// Accepts that failed for lack of a file descriptor.
    pub(crate) accept_exhausted: Counter,
}

impl Counters {
    /// Resolves all handles in the currently installed recorder.
    pub fn new() -> Self {
        let state = |state: &'static str| {
            Transport::ALL.map(
                |transport| gauge!(CONNECTIONS, "transport" => transport.label(), "state" => state),
            )
        };
        let packet_counters =
            |name: &'static str| PacketKind::ALL.map(|kind| counter!(name, "type" => kind.label()));

        Self {
            opening_connections: state("opening"),
            open_connections: state("open"),
            opened_total: Transport::ALL
                .map(|transport| counter!(OPENED, "transport" => transport.label())),
            closed: counters_by_cause(CLOSED, CloseCause::ALL.iter().map(|cause| cause.label())),
            refused: counters_by_cause(REFUSED, Refusal::ALL.iter().map(|cause| cause.label())),
            malformed: counters_by_cause(
                MALFORMED,
                MalformedCause::ALL.iter().map(|cause| cause.label()),
            ),
            packets_in: packet_counters(PACKETS_IN),
            packets_out: packet_counters(PACKETS_OUT),
            bytes_in: counter!(BYTES_IN),
            bytes_out: counter!(BYTES_OUT),
            accept_exhausted: counter!(ACCEPT_EXHAUSTED),
        }
    }

    pub(crate) fn packet_in(&self, kind: PacketKind) {
        increment_at(&self.packets_in, kind as usize - 1);
    }

    pub(crate) fn packet_out(&self, kind: PacketKind) {
        increment_at(&self.packets_out, kind as usize - 1);
    }

    pub(crate) fn closed(&self, cause: CloseCause) {
        increment_at(&self.closed, cause as usize);
    }

    pub(crate) fn refused(&self, reason: Refusal) {
        increment_at(&self.refused, reason as usize);
    }

    pub(crate) fn malformed(&self, cause: MalformedCause) {
        increment_at(&self.malformed, cause as usize);
    }

    pub(crate) fn count_opened(&self, transport: Transport) {
        increment_at(&self.opened_total, transport as usize);
    }

    /// The gauge of connections of this transport that are opening, or open.
    pub(crate) fn connections(&self, transport: Transport, is_open: bool) -> Option<&Gauge> {
        let gauges = if is_open {
            &self.open_connections
        } else {
            &self.opening_connections
        };
        gauges.get(transport as usize)
    }
}

impl Default for Counters {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counters").finish_non_exhaustive()
    }
}

fn counters_by_cause(
    name: &'static str,
    labels: impl Iterator<Item = &'static str>,
) -> Vec<Counter> {
    labels
        .map(|cause| counter!(name, "cause" => cause))
        .collect()
}

fn increment_at(counters: &[Counter], index: usize) {
    if let Some(counter) = counters.get(index) {
        counter.increment(1);
    }
}
