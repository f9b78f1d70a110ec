//! Link metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};

use super::{Service, limits::service_index};

/// Connected peers.
pub const CONNECTED: &str = "umbel_link_connected_peers";
/// Bytes between nodes, by `direction`: in, out; before encryption.
pub const BYTES: &str = "umbel_link_bytes_total";
/// Frames between nodes, by `direction`.
pub const FRAMES: &str = "umbel_link_frames_total";
/// Writes to sockets: frames over writes is how well they are coalesced.
pub const WRITES: &str = "umbel_link_writes_total";
/// Messages that wait to be sent.
pub const QUEUED: &str = "umbel_link_queued_messages";
/// Messages rejected because of queue or concurrency limits, by `service`.
pub const BUSY: &str = "umbel_link_busy_total";
/// Links that came up.
pub const UPS: &str = "umbel_link_ups_total";
/// Links that broke, by `reason`: closed, reset, silent, protocol, cut.
pub const DOWNS: &str = "umbel_link_downs_total";
/// Connections refused or not made, by `reason`: limit, tls, rubbish, timeout, identity, cluster, version, removed,
/// `turned_away` (by the other side), regressed.
pub const REFUSED: &str = "umbel_link_refused_total";

/// Registers the metric descriptions.
pub fn describe() {
    describe_gauge!(CONNECTED, "Peer nodes connected to this node");
    describe_counter!(
        BYTES,
        "Bytes exchanged with other nodes before encryption, by direction"
    );
    describe_counter!(FRAMES, "Frames exchanged with other nodes, by direction");
    describe_counter!(WRITES, "Writes to connections between nodes");
    describe_gauge!(QUEUED, "Messages waiting to be sent to other nodes");
    describe_counter!(
        BUSY,
        "Messages to other nodes rejected because of overload, by service"
    );

    describe_counter!(UPS, "Links to other nodes that were established");
    describe_counter!(DOWNS, "Links to other nodes that were lost, by reason");
    // Export the series at 0, so that rate queries see the first failure.
    for reason in ["closed", "reset", "silent", "protocol", "cut"] {
        counter!(DOWNS, "reason" => reason).increment(0);
    }
    describe_counter!(
        REFUSED,
        "Connections between nodes that were rejected, by reason"
    );
}

/// The reason why a connection was not established.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum RejectReason {
    /// Too many handshakes are pending.
    Limit,
    /// TLS failed: wrong CA, no certificate, or not TLS.
    Tls,
    /// TLS succeeded, but the peer does not speak the link protocol.
    Rubbish,
    /// The handshake timed out.
    Timeout,
    /// The peer is not the expected node.
    Identity,
    /// The peer belongs to another cluster.
    Cluster,
    /// No common version.
    Version,
    /// The peer was removed from the cluster.
    Removed,
    /// The peer rejected this node.
    #[strum(serialize = "turned_away")]
    Turned,
    /// A disk rollback. No longer a reason to reject, but the series remains for existing queries.
    Regressed,
}

impl RejectReason {
    const ALL: [Self; 10] = [
        Self::Limit,
        Self::Tls,
        Self::Rubbish,
        Self::Timeout,
        Self::Identity,
        Self::Cluster,
        Self::Version,
        Self::Removed,
        Self::Turned,
        Self::Regressed,
    ];

    fn name(self) -> &'static str {
        self.into()
    }
}

/// Metric handles, registered once per transport to avoid a lookup per frame.
pub(super) struct Meters {
    pub(super) bytes_in: Counter,
    pub(super) bytes_out: Counter,
    pub(super) frames_in: Counter,
    pub(super) frames_out: Counter,
    writes: (Counter, AtomicU64),
    pub(super) queued: Gauge,
    pub(super) connected: Gauge,
    pub(super) links_established: Counter,
    busy: [Counter; Service::ALL.len()],
    refused: [(Counter, AtomicU64); RejectReason::ALL.len()],
}

impl Meters {
    /// Registers every handle.
    pub(super) fn new() -> Self {
        Self {
            bytes_in: counter!(BYTES, "direction" => "in"),
            bytes_out: counter!(BYTES, "direction" => "out"),
            frames_in: counter!(FRAMES, "direction" => "in"),
            frames_out: counter!(FRAMES, "direction" => "out"),
            writes: (counter!(WRITES), AtomicU64::new(0)),
            queued: gauge!(QUEUED),
            connected: gauge!(CONNECTED),
            links_established: counter!(UPS),
            busy: Service::ALL.map(|service| counter!(BUSY, "service" => service.to_string())),
            refused: RejectReason::ALL.map(|reason| {
                let counter = counter!(REFUSED, "reason" => reason.name());
                (counter, AtomicU64::new(0))
            }),
        }
    }

    /// Counts writes to sockets.
    pub(super) fn count_writes(&self, writes: u64) {
        self.writes.0.increment(writes);
        self.writes.1.fetch_add(writes, Ordering::Relaxed);
    }

    /// Number of socket writes.
    #[cfg(test)]
    pub(super) fn written(&self) -> u64 {
        self.writes.1.load(Ordering::Relaxed)
    }

    /// Counts a message refused for load.
    pub(super) fn busy(&self, service: Service) {
        if let Some(counter) = self.busy.get(service_index(service)) {
            counter.increment(1);
        }
    }

    /// Counts a failed connection.
    pub(super) fn refused(&self, reason: RejectReason) {
        if let Some((counter, count)) = self.refused.get(reason as usize) {
            counter.increment(1);
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Number of connections that failed for `reason`.
    pub(super) fn rejection_count(&self, reason: RejectReason) -> u64 {
        let count = self.refused.get(reason as usize);
        count.map_or(0, |(_, count)| count.load(Ordering::Relaxed))
    }
}

/// Counts a link that broke.
pub(super) fn count_link_down(reason: &'static str) {
    counter!(DOWNS, "reason" => reason).increment(1);
}
