//! Open files: the process takes as many as it may have, and keeps some from those who connect.
//!
//! Whoever runs out of files cannot open the next file of the log, and a node that cannot write its log has to end. So
//! connections are bounded by what the system gives, whatever the configuration hopes for.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Kept for log, state, snapshots, the link to each other node and what the libraries hold: a node of a cluster of ten
/// uses about a hundred.
const OWN_FILES: u64 = 256;
/// Of what is left, the part of each HTTP server, at most.
const HTTP_SHARE: u64 = 8;

/// How many connections there may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionLimits {
    /// All MQTT listeners together.
    pub(super) mqtt: usize,
    /// Each HTTP server.
    pub(super) http: usize,
}

/// Raises the process's limit of open files (`RLIMIT_NOFILE`) as far as it may, and returns how many of the connections
/// wanted that allows, if there are so many HTTP servers.
pub(super) fn raise_limit(wanted: ConnectionLimits, servers: u64) -> ConnectionLimits {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    let files = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::debug!(%error, "cannot raise the open file limit");
            limit.current
        },
    };
    let allowed = divide(files.unwrap_or(u64::MAX), wanted, servers);
    if allowed.mqtt < wanted.mqtt {
        tracing::warn!(
            files,
            connections = allowed.mqtt,
            wanted = wanted.mqtt,
            "the open file limit allows fewer connections than mqtt.max_connections: raise the limit"
        );
    }
    allowed
}

fn divide(files: u64, wanted: ConnectionLimits, servers: u64) -> ConnectionLimits {
    let within = |most: u64, wanted: usize| usize::try_from(most).unwrap_or(usize::MAX).min(wanted);
    // Of very few, half.
    let others = files.saturating_sub(OWN_FILES.min(files / 2));
    let http = within((others / HTTP_SHARE).max(1), wanted.http);
    let left = others.saturating_sub(servers * http as u64);
    ConnectionLimits {
        mqtt: within(left.max(1), wanted.mqtt),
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
    fn f18_whatever_the_limit_some_files_are_kept() {
        for files in [20_000, 1 << 20, u64::MAX] {
            assert_eq!(divide(files, WANTED, 2), WANTED);
        }
        for files in [16, 64, 400, 1024, 4096, 16_384] {
            let allowed = divide(files, WANTED, 2);
            let used = (allowed.mqtt + 2 * allowed.http) as u64;
            assert!(
                used + OWN_FILES.min(files / 2) <= files,
                "{files}: {allowed:?}"
            );
            assert!(allowed.mqtt > 0 && allowed.http > 0);
        }
        assert_eq!(
            divide(1024, WANTED, 2),
            ConnectionLimits {
                mqtt: 576,
                http: 96
            }
        );
    }
}
