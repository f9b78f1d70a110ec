//! Sizes a run: devices, gateways and required resources for a fraction of a million devices.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::statvfs;

use crate::{
    limits,
    shape::{Desired, Heartbeat, Shape, Silence, Span, Via},
};

/// Nodes that keep the shards.
pub(super) const OWNERS: usize = 3;
pub(super) const MILLION: f64 = 1_000_000.0;
/// One in this many devices goes silent, and as many must apply a change.
pub(super) const SAMPLE_DIVISOR: u32 = 100;
/// The keep-alive of a device, in heartbeats: it is offline when three are missing.
pub(super) const BEATS_PER_KEEP_ALIVE: u32 = 2;
/// Prefix of all device IDs.
pub(super) const PREFIX: &str = "device-";
/// Connection limit of a node (`mqtt.max_connections`).
const PER_GATEWAY: u64 = 18_000;
/// Files that a node reserves for itself. Each of its two HTTP servers may take a share of the
/// rest, up to a limit.
const OWN_FILES: u64 = 256;
const HTTP_SHARE: u64 = 8;
const HTTP_MAX: u64 = 1024;
/// One in this many connection slots stays free after a gateway fails, because closing connections
/// still hold theirs.
const SPARE_DIVISOR: u64 = 50;
/// Limited by the number of distinct node addresses.
const NODES_MAX: usize = 64;
/// Concurrent connects: enough to fill the batches of all shards, and few enough to keep the
/// latency low.
pub(super) const CONNECTING_MAX: u32 = 2048;

/// Memory of a node without connections.
const NODE_BYTES: u64 = 50 << 20;
/// Memory per device in its gateway, the shard owners and this program. [`limits`] has the kernel's
/// share.
const DEVICE_BYTES: u64 = 5000;
/// Initial disk usage of a node, and disk usage of a device in the logs and stores of its three
/// replicas.
const NODE_DISK: u64 = 20 << 20;
const DEVICE_DISK: u64 = 6000;

/// The fleet and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) devices: u32,
    pub(super) gateways: usize,
}

impl Plan {
    /// Plans for `scale` of a million devices, with a limit of `files` open files per process.
    pub(super) fn new(scale: f64, file_limit: u64) -> Result<Self> {
        ensure!(
            scale > 0.0 && scale <= 1.0,
            "--scale: above 0 and at most 1"
        );
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a million at most"
        )]
        let devices = (MILLION * scale).round() as u32;
        ensure!(
            devices >= SAMPLE_DIVISOR,
            "--scale: {devices} devices are too few to choose one of {SAMPLE_DIVISOR}"
        );

        let connection_files = file_limit.saturating_sub(OWN_FILES.min(file_limit / 2));
        let http_connections = (connection_files / HTTP_SHARE).min(HTTP_MAX);
        let per_gateway = (connection_files - 2 * http_connections).clamp(1, PER_GATEWAY);
        let per_gateway = per_gateway - per_gateway / SPARE_DIVISOR;

        // Add one gateway to kill. The others take over its devices.
        let gateways = usize::try_from(u64::from(devices).div_ceil(per_gateway))? + 1;
        ensure!(
            OWNERS + gateways <= NODES_MAX,
            "open files: with {file_limit} a process {devices} devices need {gateways} gateways, {} are the most; \
             raise `ulimit -Hn`",
            NODES_MAX - OWNERS
        );
        Ok(Self { devices, gateways })
    }

    fn nodes(self) -> u64 {
        (OWNERS + self.gateways) as u64
    }

    /// Checks that memory and disk suffice, and describes the expected usage.
    pub(super) fn check(self, available_memory: u64, available_disk: u64) -> Result<String> {
        let devices = u64::from(self.devices);
        let required_memory =
            devices * (limits::KERNEL_BOTH_ENDS + DEVICE_BYTES) + self.nodes() * NODE_BYTES;
        let usable_memory = available_memory / 100 * limits::MEMORY_PERCENT;
        ensure!(
            required_memory <= usable_memory,
            "memory: {devices} devices and {} nodes take {} MiB, {} MiB are available; choose a smaller --scale",
            self.nodes(),
            required_memory >> 20,
            usable_memory >> 20
        );

        let required_disk = devices * DEVICE_DISK + self.nodes() * NODE_DISK;
        ensure!(
            required_disk <= available_disk,
            "disk: the nodes' data takes {} MiB, {} MiB are free; name another --folder",
            required_disk >> 20,
            available_disk >> 20
        );

        Ok(format!(
            "{devices} devices on {} gateways, {OWNERS} nodes with shards; {} of {} MiB of memory, {} of {} MiB of disk",
            self.gateways,
            required_memory >> 20,
            usable_memory >> 20,
            required_disk >> 20,
            available_disk >> 20
        ))
    }

    /// Builds the load shape. The silence and the change start only on their cue.
    pub(super) fn shape(
        self,
        connect_rate: f64,
        hold_duration: Span,
        heartbeat: Span,
    ) -> Result<Shape> {
        let keep_alive = Span::from_duration(heartbeat.duration() * BEATS_PER_KEEP_ALIVE);
        let share = 1.0 / f64::from(SAMPLE_DIVISOR);
        // Longer than all phases together may take.
        let duration =
            hold_duration.duration() + keep_alive.duration() * 3 + super::PHASE_TIMEOUT * 5;
        let beyond_run_end = Span::from_duration(duration * 2);

        let load_shape = Shape {
            about: "A million devices, or a part of it, while nodes of their cluster die."
                .to_owned(),
            devices: self.devices,
            connect_rate,
            connecting_max: Some(CONNECTING_MAX),
            duration: Span::from_duration(duration),
            keep_alive,
            heartbeat: Heartbeat {
                every: heartbeat,
                while_connecting: Some(keep_alive),
                // On a slow machine, reconnects would only add load. A finding reports late responses.
                timeout: Some(beyond_run_end),
                ..Heartbeat::default()
            },
            silence: Some(Silence {
                share,
                after: beyond_run_end,
                cut: false,
            }),
            desired: Some(Desired {
                share,
                after: beyond_run_end,
                via: Via::Shadow,
            }),
            ..Shape::default()
        };

        load_shape.check()?;
        Ok(load_shape)
    }

    /// Returns the timeout for connecting all devices. The cluster may not reach the requested
    /// rate.
    pub(super) fn connect_timeout(self, connect_rate: f64) -> Duration {
        let min_rate = connect_rate.min(300.0);
        Duration::from_secs_f64(f64::from(self.devices) / min_rate) + super::PHASE_TIMEOUT
    }
}

/// Returns the free space on the file system of `folder`.
pub(super) fn free_disk(folder: &Path) -> Result<u64> {
    let disk = statvfs(folder).with_context(|| folder.display().to_string())?;
    Ok(disk.f_bavail * disk.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_count_follows_the_open_file_limit_plus_one_spare() {
        for (scale, files, devices, gateways) in [
            (1.0, 20_000, 1_000_000, 59),
            (0.1, 20_000, 100_000, 7),
            (0.01, 20_000, 10_000, 2),
            (0.01, 4000, 10_000, 5),
        ] {
            let plan = Plan::new(scale, files).unwrap();
            assert_eq!((plan.devices, plan.gateways), (devices, gateways));
        }
    }

    #[test]
    fn errors_name_the_exceeded_limit_and_its_values() {
        let cases = [
            (Plan::new(0.0, 20_000).map(drop), "--scale"),
            (Plan::new(2.0, 20_000).map(drop), "--scale"),
            (Plan::new(0.000_01, 20_000).map(drop), "10 devices"),
            (Plan::new(1.0, 4096).map(drop), "356 gateways"),
            (
                Plan::new(1.0, 20_000).and_then(|plan| plan.check(8 << 30, 1 << 40).map(drop)),
                "7372 MiB are available",
            ),
            (
                Plan::new(1.0, 20_000).and_then(|plan| plan.check(64 << 30, 1 << 30).map(drop)),
                "1024 MiB are free",
            ),
        ];
        for (result, expected) in cases {
            let error = result.unwrap_err().to_string();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
