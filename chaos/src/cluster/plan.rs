//! Per-node setup: directory and configuration, plus the disk, clock and crash-point file that the
//! faults need.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use umbel_testbed::{Clock, ClusterNode, Disk, FileSystem, Launcher, Namespace};

use super::{
    crash_points::{CRASH_FILE, CRASH_VARIABLE},
    schedule::Kind,
};
use crate::control::DISK_BYTES;

/// Snapshots are frequent, so that faults overlap them. Sessions expire by the wall clock, so they
/// outlast the largest clock jump. A full queue drops acknowledged messages by design, so queues
/// are too large for a campaign to fill.
const EXTRA_CONFIG: &str = "snapshot_entries = 100\n[mqtt]\nsession_expiry_max = \"10000d\"\n\
     queue_messages_max = 1000000\nqueue_bytes_max = \"256MiB\"\n";

/// Cluster topology and enabled faults.
pub(super) struct Plan<'a> {
    pub(super) umbel_binary: &'a Path,
    /// The binary that the initial nodes start with, if it is not `umbel_binary`.
    pub(super) upgrade_from: Option<&'a Path>,
    pub(super) folder: &'a Path,
    pub(super) node_count: usize,
    pub(super) shard_count: u16,
    pub(super) faults: &'a [Kind],
    pub(super) history_config: &'a str,
}

/// One node's launcher and fault-injection resources.
pub(super) struct NodeResources {
    pub(super) launcher: Launcher,
    pub(super) disk: Option<Disk>,
    pub(super) clock: Option<Clock>,
}

impl Plan<'_> {
    /// Returns whether any enabled fault matches.
    pub(super) fn has_fault(&self, predicate: impl Fn(&Kind) -> bool) -> bool {
        self.faults.iter().any(predicate)
    }

    /// Prepares node `n`. `addresses` holds the cluster addresses of all nodes.
    pub(super) fn prepare_node(
        &self,
        index: usize,
        addresses: &[String],
        namespace: Option<Namespace>,
    ) -> Result<NodeResources> {
        let folder = self.folder.join(format!("node-{index}"));
        fs::create_dir_all(&folder)?;

        let mut environment = Vec::new();
        let mut disk = None;
        let mut clock = None;
        if self.has_fault(|kind| kind.needs_disks()) {
            disk = Some(Disk::create(&folder, FileSystem::Ext4, DISK_BYTES)?);
        }
        if self.has_fault(|kind| *kind == Kind::Clock) {
            let new_clock = Clock::create(&folder)?;
            environment.extend(new_clock.environment());
            clock = Some(new_clock);
        }
        if self.has_fault(|kind| *kind == Kind::CrashPoint) {
            let file = self.folder.join(CRASH_FILE).display().to_string();
            environment.push((CRASH_VARIABLE.to_owned(), file));
        }

        let cluster_address = addresses.get(index).context("no such node")?;
        let other_addresses = addresses.iter().filter(|other| *other != cluster_address);
        let config = ClusterNode {
            data: &disk.as_ref().map_or(&*folder, Disk::path).join("data"),
            link: cluster_address,
            seeds: &other_addresses.cloned().collect::<Vec<_>>(),
            n: index,
            shards: self.shard_count,
        };
        let old_program = self.upgrade_from.filter(|_| index < self.node_count);
        let program = old_program.unwrap_or(self.umbel_binary);

        let bootstrap_config = if self.has_fault(|kind| *kind == Kind::ReplaceVolumes) {
            let file = folder.join("bootstrap-secret");
            fs::write(&file, "0123456789abcdef".repeat(2))?;
            format!(
                "bootstrap_secret_file = '{}'\nnode_name = 'node-{index}'\n",
                file.display()
            )
        } else {
            String::new()
        };

        let launcher = Launcher::new(
            program,
            &folder,
            &(config.config() + &bootstrap_config + EXTRA_CONFIG + self.history_config),
        )?;
        Ok(NodeResources {
            launcher: launcher.in_namespace(namespace).environment(environment),
            disk,
            clock,
        })
    }
}
