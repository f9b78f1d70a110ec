//! Raises the open file limit and reserves some file descriptors for the node itself.
//!
//! A node that runs out of descriptors cannot open the next log segment and has to exit.
//! Connections are therefore capped by the system limit, regardless of the configuration.

use std::io;

use rustix::{
    io::fcntl_dupfd_cloexec,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

/// Reserved for the log, state, snapshots, peer links and libraries. A node in a ten-node cluster
/// uses about 100.
const RESERVED_FILES: u64 = 256;
/// Each HTTP server gets at most the remaining descriptors divided by this.
const HTTP_SHARE: u64 = 8;
/// The plain API, the HTTPS API, the AWS API, the camera port and the shared port.
const HTTP_SERVERS_MAX: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionLimits {
    /// All MQTT listeners together.
    pub(super) mqtt: usize,
    /// Each HTTP server.
    pub(super) http: usize,
}

/// Raises `RLIMIT_NOFILE` to the hard limit. Returns `configured`, reduced to fit that limit with
/// `server_count` HTTP servers.
pub(super) fn raise_limit(configured: ConnectionLimits, server_count: u64) -> ConnectionLimits {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    let file_limit = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::debug!(%error, "cannot raise the open file limit");
            limit.current
        },
    };

    let allowed = allocate_descriptors(file_limit.unwrap_or(u64::MAX), configured, server_count);
    if allowed.mqtt < configured.mqtt {
        tracing::warn!(
            files = file_limit,
            connections = allowed.mqtt,
            wanted = configured.mqtt,
            "the open file limit allows fewer connections than mqtt.max_connections: raise the limit"
        );
    }
    grow_descriptor_table(allowed.mqtt);
    allowed
}

/// Linux doubles the descriptor table on demand, and each time blocks `accept` for an RCU grace
/// period. This allocates it once, for up to 65,536 descriptors of eight bytes each.
fn grow_descriptor_table(descriptors: usize) {
    let highest = u16::try_from(descriptors).unwrap_or(u16::MAX);
    if let Err(error) = fcntl_dupfd_cloexec(io::stderr(), highest.into()) {
        tracing::debug!(%error, "cannot grow the file descriptor table");
    }
}

/// Returns the descriptors that the hard limit leaves for MQTT, if every HTTP server runs.
pub(crate) fn mqtt_descriptors() -> usize {
    let file_limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let requested = ConnectionLimits {
        mqtt: usize::MAX,
        http: umbel_http::Limits::default().connections_max,
    };
    allocate_descriptors(file_limit, requested, HTTP_SERVERS_MAX).mqtt
}

fn allocate_descriptors(
    file_limit: u64,
    requested: ConnectionLimits,
    server_count: u64,
) -> ConnectionLimits {
    let capped =
        |limit: u64, requested: usize| usize::try_from(limit).unwrap_or(usize::MAX).min(requested);
    // Reserve at most half of a very low limit.
    let available = file_limit.saturating_sub(RESERVED_FILES.min(file_limit / 2));
    let http = capped((available / HTTP_SHARE).max(1), requested.http);
    let remaining = available.saturating_sub(server_count * http as u64);
    ConnectionLimits {
        mqtt: capped(remaining.max(1), requested.mqtt),
        http,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: ConnectionLimits = ConnectionLimits {
        mqtt: 16_384,
        http: 1024,
    };

    #[test]
    #[cfg(target_os = "linux")]
    fn the_descriptor_table_is_allocated_before_clients_connect() {
        let allowed = raise_limit(WANTED, 2);

        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:"));
        assert!(size.unwrap().trim().parse::<usize>().unwrap() > allowed.mqtt);
    }

    #[test]
    fn f18_descriptors_are_reserved_under_any_limit() {
        for files in [20_000, 1 << 20, u64::MAX] {
            assert_eq!(allocate_descriptors(files, WANTED, 2), WANTED);
        }
        for files in [16, 64, 400, 1024, 4096, 16_384] {
            let allowed = allocate_descriptors(files, WANTED, 2);
            let used = (allowed.mqtt + 2 * allowed.http) as u64;
            assert!(
                used + RESERVED_FILES.min(files / 2) <= files,
                "{files}: {allowed:?}"
            );
            assert!(allowed.mqtt > 0 && allowed.http > 0);
        }
        assert_eq!(
            allocate_descriptors(1024, WANTED, 2),
            ConnectionLimits {
                mqtt: 576,
                http: 96
            }
        );
    }
}
