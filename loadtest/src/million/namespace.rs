//! A network namespace for the run, where the kernel's hash table of TCP connections is too small.
//!
//! That table is sized at boot, and each packet walks one of its chains. Since Linux 6.1 a namespace can have its own.

use std::{
    fs::File,
    io::Read as _,
    os::fd::AsFd as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::kernel::{self, SysctlGuard};

/// Keeps this thread and its child processes in a private network namespace until dropped.
pub(super) struct Namespace {
    previous: File,
}

impl Namespace {
    /// Enters a namespace if the connection count warrants it and it is permitted. Prints the
    /// outcome.
    pub(super) fn enter_for(connections: u64) -> Option<Self> {
        let sockets = connections * 2;
        // Negative if the table is shared with the host.
        let hash_entries = kernel::number("net.ipv4.tcp_ehash_entries")?.unsigned_abs();
        if hash_entries >= sockets {
            return None;
        }

        let result = Self::enter((sockets * 2).next_power_of_two());
        match &result {
            Ok(_) => eprintln!("kernel: nodes and devices are in a network namespace of their own"),
            Err(error) => eprintln!(
                "kernel: {sockets} sockets share {hash_entries} hash chains, which slows each packet ({error:#})"
            ),
        }
        result.ok()
    }

    fn enter(hash_entries: u64) -> Result<Self> {
        let previous = File::open("/proc/thread-self/ns/net")?;
        move_to(&create(hash_entries)?)?;
        Ok(Self { previous })
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Err(error) = move_to(&self.previous) {
            eprintln!("kernel: the network namespace could not be left: {error}");
        }
    }
}

/// Creates an anonymous namespace, which is destroyed with its last user.
fn create(hash_entries: u64) -> Result<File> {
    let _sysctl_guard = SysctlGuard::for_namespaces(hash_entries)?;
    let mut child = Command::new("unshare")
        .args(["--net", "sh", "-c", "ip link set lo up && echo && cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("unshare")?;

    let ready_result = child
        .stdout
        .as_mut()
        .context("output of unshare")?
        .read_exact(&mut [0]);
    let namespace = ready_result.and_then(|()| File::open(format!("/proc/{}/ns/net", child.id())));
    child.wait()?;
    namespace.context("`unshare --net` and `ip link` have to work")
}

fn move_to(namespace: &File) -> Result<()> {
    Ok(move_into_link_name_space(
        namespace.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?)
}
