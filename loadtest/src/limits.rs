//! Preflight checks that this machine has enough open files, ports and memory for the fleet.

mod listener;

use std::fs;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{
    assignment::Server,
    shape::{RetryPolicy, Shape},
    worker::CLIENTS_PER_ADDRESS,
};

/// Devices of one worker process, if the limit on open files allows as many.
const PER_WORKER: u64 = 20_000;
/// Files that a worker opens besides connections.
const OTHER_FILES: u64 = 50;
/// One byte of the source address identifies the worker.
const WORKERS_MAX: u64 = 250;
/// Kernel memory for one end of a plain connection.
const KERNEL_BYTES: u64 = 4900;
/// Kernel memory if both ends are on this machine.
pub(crate) const KERNEL_BOTH_ENDS: u64 = 2 * KERNEL_BYTES;
const OWN_BYTES: u64 = 512;
/// Memory of a TLS session.
const TLS_BYTES: u64 = 12_000;
/// Minimum memory per connection of a server on this machine.
const SERVER_BYTES: u64 = 700;
/// Memory of a plain connection with both ends on this machine.
const LOCAL_BYTES: u64 = KERNEL_BOTH_ENDS + OWN_BYTES + SERVER_BYTES;
/// Memory of an in-memory device with its subscriptions and session, in a node and in this program.
const IN_MEMORY_BYTES: u64 = 8000;
/// Percentage of the available memory that a fleet may use, to avoid the OOM killer.
pub(crate) const MEMORY_PERCENT: u64 = 90;

/// Resource limits of this machine.
#[derive(Clone, Copy, Debug)]
struct MachineLimits {
    /// Files that a process may open.
    process_files: u64,
    /// Additional files that the system may open.
    system_files: u64,
    /// Additional files that the server may open, if it is local and its limits are readable.
    server_files: Option<u64>,
    /// Ephemeral ports per source address.
    ports: u64,
    /// Available memory in bytes.
    memory_bytes: u64,
}

/// Division of the fleet among worker processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WorkerPlan {
    pub(crate) workers: u32,
    /// Human-readable summary of the checked limits.
    pub(crate) summary: String,
}

/// Divides the fleet among workers. The error names the exceeded limit.
pub(crate) fn plan_workers(shape: &Shape, server: &Server) -> Result<WorkerPlan> {
    if !server.in_memory.is_empty() {
        let bytes_per_device = IN_MEMORY_BYTES + server.tls.as_ref().map_or(0, |_| 2 * TLS_BYTES);
        let summary = check_memory(shape.devices.into(), bytes_per_device, available_memory()?)?;
        return Ok(WorkerPlan {
            workers: 1,
            summary,
        });
    }

    // Devices that never retry model arrivals, of which the server may reject most.
    let must_all_connect = shape.connection.retry != RetryPolicy::Never;
    let file_nr_path = "/proc/sys/fs/file-nr";
    let port_range_path = "/proc/sys/net/ipv4/ip_local_port_range";
    let machine = MachineLimits {
        process_files: raise_file_limit()?,
        system_files: read_number(file_nr_path, 2)?.saturating_sub(read_number(file_nr_path, 0)?),
        server_files: (must_all_connect && is_local(server))
            .then(|| listener::files_left(&server.addresses))
            .flatten(),
        ports: read_number(port_range_path, 1)?.saturating_sub(read_number(port_range_path, 0)?)
            + 1,
        memory_bytes: available_memory()?,
    };
    machine.plan_workers(shape.devices.into(), server)
}

/// Checks the limits for nodes that will be started locally. `connections` is the total number of
/// connections, and `per_process` is the maximum in one process, whether client or node.
pub(crate) fn check(connections: usize, per_process: usize) -> Result<()> {
    let file_limit = raise_file_limit()?;
    ensure!(
        per_process as u64 + OTHER_FILES <= file_limit,
        "open files: a process may open {file_limit}, {per_process} connections need one each; raise `ulimit -Hn`"
    );
    check_memory(connections as u64, LOCAL_BYTES, available_memory()?).map(drop)
}

/// Checks that TLS connections with both ends on this machine fit in memory.
pub(crate) fn check_local_tls(connections: u64) -> Result<()> {
    let bytes_per_connection = LOCAL_BYTES + 2 * TLS_BYTES;
    check_memory(connections, bytes_per_connection, available_memory()?).map(drop)
}

/// Raises the open-file limit of this process and its children, and returns it.
pub(crate) fn raise_file_limit() -> Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    setrlimit(Resource::Nofile, raised).context("limit on open files")?;
    Ok(limit.maximum.unwrap_or(u64::MAX))
}

/// Checks that the connections fit in memory, and describes their usage.
fn check_memory(
    connections: u64,
    bytes_per_connection: u64,
    available_bytes: u64,
) -> Result<String> {
    let required_bytes = connections * bytes_per_connection;
    let usable_bytes = available_bytes / 100 * MEMORY_PERCENT;
    ensure!(
        required_bytes <= usable_bytes,
        "memory: {connections} connections take {} MiB, {} MiB are available: at most {}",
        required_bytes >> 20,
        usable_bytes >> 20,
        usable_bytes / bytes_per_connection
    );
    Ok(format!(
        "{} of {} MiB of memory",
        required_bytes >> 20,
        usable_bytes >> 20
    ))
}

impl MachineLimits {
    fn plan_workers(self, devices: u64, server: &Server) -> Result<WorkerPlan> {
        let is_local_server = is_local(server);
        let sockets_per_device = if is_local_server { 2 } else { 1 };

        let devices_per_worker = self
            .process_files
            .min(PER_WORKER)
            .saturating_sub(OTHER_FILES);
        ensure!(
            devices_per_worker > 0,
            "open files: a process may open only {}",
            self.process_files
        );
        let workers = devices.div_ceil(devices_per_worker);
        ensure!(
            workers <= WORKERS_MAX,
            "open files: with {} a process, {WORKERS_MAX} workers play at most {} devices; raise `ulimit -Hn`",
            self.process_files,
            WORKERS_MAX * devices_per_worker
        );

        ensure!(
            devices * sockets_per_device <= self.system_files,
            "open files: the system has {} left, {devices} devices need {}; raise fs.file-max",
            self.system_files,
            devices * sockets_per_device
        );
        if let Some(files) = self.server_files {
            ensure!(
                devices <= files,
                "open files: the server can open {files} more, {devices} devices need one each; \
                 start it with a higher limit (`ulimit -n`, LimitNOFILE of systemd)"
            );
        }

        let ports_summary = if is_local_server {
            ensure!(
                self.ports >= 2 * u64::from(CLIENTS_PER_ADDRESS),
                "ports: {} for each address are too few; widen net.ipv4.ip_local_port_range",
                self.ports
            );
            "from many addresses of 127.0.0.0/8".to_owned()
        } else {
            let total_ports = self.ports * server.addresses.len() as u64;
            ensure!(
                devices <= total_ports,
                "ports: this machine has {total_ports} towards the server, {devices} devices need one each; \
                 widen net.ipv4.ip_local_port_range or name more addresses of the server"
            );
            format!("{total_ports} ports")
        };

        let tls_bytes = if server.tls.is_some() { TLS_BYTES } else { 0 };
        let client_bytes = KERNEL_BYTES + OWN_BYTES + tls_bytes;
        let server_bytes = KERNEL_BYTES + SERVER_BYTES + tls_bytes;
        let bytes_per_device = if is_local_server {
            client_bytes + server_bytes
        } else {
            client_bytes
        };
        let memory_summary = check_memory(devices, bytes_per_device, self.memory_bytes)?;

        Ok(WorkerPlan {
            workers: u32::try_from(workers)?,
            summary: format!(
                "{workers} worker(s), {} open files each, {ports_summary}, {memory_summary}",
                self.process_files
            ),
        })
    }
}

fn is_local(server: &Server) -> bool {
    server
        .addresses
        .iter()
        .all(|address| address.ip().is_loopback())
}

pub(crate) fn available_memory() -> Result<u64> {
    let path = "/proc/meminfo";
    let text = fs::read_to_string(path).context(path)?;
    let mut lines = text.lines();
    let kib = lines.find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib = kib.and_then(|rest| rest.trim().strip_suffix(" kB"));
    let kib: u64 = kib.context(path)?.parse()?;
    Ok(kib * 1024)
}

/// Reads the `nth` number from a `/proc` file.
fn read_number(path: &str, index: usize) -> Result<u64> {
    let text = fs::read_to_string(path).context(path.to_owned())?;
    let field = text
        .split_whitespace()
        .nth(index)
        .context(path.to_owned())?;
    field.parse().context(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_that_one_process_cannot_hold_are_refused() {
        check(100, 100).unwrap();
        let files = usize::try_from(raise_file_limit().unwrap()).unwrap();
        let error = check(files, files).unwrap_err().to_string();
        assert!(error.contains("ulimit"), "{error}");
        let error = check(1 << 40, 100).unwrap_err().to_string();
        assert!(error.contains("memory"), "{error}");
    }

    const MACHINE: MachineLimits = MachineLimits {
        process_files: 20_000,
        system_files: 2_400_000,
        server_files: None,
        ports: 28_232,
        memory_bytes: 23 << 30,
    };

    fn server(address: &str) -> Server {
        Server {
            addresses: vec![address.parse().unwrap()],
            in_memory: Vec::new(),
            http: None,
            tls: None,
            username: None,
            password: None,
        }
    }

    #[test]
    fn a_fleet_is_divided_by_the_limit_on_open_files() {
        let local = server("127.0.0.1:1883");
        for (devices, workers) in [(1, 1), (19_950, 1), (19_951, 2), (1_000_000, 51)] {
            assert_eq!(
                MACHINE.plan_workers(devices, &local).unwrap().workers,
                workers
            );
        }
        let strict = MachineLimits {
            process_files: 1024,
            ..MACHINE
        };
        assert_eq!(strict.plan_workers(10_000, &local).unwrap().workers, 11);
    }

    #[test]
    fn the_error_names_the_exceeded_limit() {
        let (local, remote) = (server("127.0.0.1:1883"), server("192.0.2.1:1883"));
        let cases = [
            (
                MachineLimits {
                    process_files: 1024,
                    ..MACHINE
                },
                &local,
                300_000,
                "ulimit",
            ),
            (
                MachineLimits {
                    system_files: 1000,
                    ..MACHINE
                },
                &local,
                600,
                "fs.file-max",
            ),
            (
                MachineLimits {
                    ports: 5000,
                    ..MACHINE
                },
                &local,
                10,
                "ip_local_port_range",
            ),
            (MACHINE, &remote, 30_000, "28232"),
            (
                MachineLimits {
                    memory_bytes: 1 << 30,
                    ..MACHINE
                },
                &local,
                200_000,
                "at most 87",
            ),
            (
                MachineLimits {
                    server_files: Some(19_970),
                    ..MACHINE
                },
                &local,
                20_000,
                "LimitNOFILE",
            ),
        ];
        for (machine, server, devices, expected) in cases {
            let error = machine
                .plan_workers(devices, server)
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
