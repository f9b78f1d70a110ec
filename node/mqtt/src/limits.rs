//! Limits of the connection layer. The node's configuration sets them.

use std::time::Duration;

/// Limits on the number of connections, their memory and their timeouts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Connections over all listeners. Stays below the process's file descriptor limit, to leave
    /// descriptors for logs, Raft and the API.
    pub connections_max: usize,
    /// Connections that have not sent CONNECT yet. Bounds a slowloris attack.
    pub half_open_max: usize,
    /// Half-open connections per source address.
    pub half_open_per_address_max: usize,
    /// Idle time after which a half-open connection may be evicted for a new one.
    pub half_open_idle_timeout: Duration,
    /// Time from accept to a complete CONNECT, PROXY header, TLS and WebSocket handshake not counted.
    pub connect_timeout: Duration,
    /// Bytes a client may send before its CONNECT is complete.
    pub connect_bytes_max: u32,
    /// Time for each of PROXY header, TLS handshake and WebSocket handshake.
    pub handshake_timeout: Duration,
    /// TLS handshakes that compute at once. A reconnect storm must not starve connected clients.
    pub handshakes_max: usize,
    /// Maximum packet size. Checked on the fixed header, before any allocation.
    pub packet_bytes_max: u32,
    /// Timeout for a client that reads none of its pending output.
    pub write_stall_timeout: Duration,
    /// Timeout for flushing the last packets after the session closes.
    pub linger_timeout: Duration,
    /// Packets handled before the connection's task yields.
    pub packets_per_turn: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 16_384,
            half_open_max: 4_096,
            half_open_per_address_max: 1_024,
            half_open_idle_timeout: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(30),
            connect_bytes_max: 64 * 1024,
            handshake_timeout: Duration::from_mins(1),
            handshakes_max: 32,
            packet_bytes_max: 256 * 1024,
            write_stall_timeout: Duration::from_secs(20),
            linger_timeout: Duration::from_secs(2),
            packets_per_turn: 128,
        }
    }
}
