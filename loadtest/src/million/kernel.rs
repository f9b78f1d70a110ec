//! Raises kernel limits that are too low for the fleet, where permitted, and restores them
//! afterward.

use std::fs;

use anyhow::{Result, bail};

const FOLDER: &str = "/proc/sys";

/// A sysctl whose last number is a limit.
struct Setting {
    name: &'static str,
    needed: u64,
    /// The run cannot succeed with a lower value.
    is_required: bool,
}

/// Original values of the changed sysctls. Restored on drop.
pub(super) struct SysctlGuard(Vec<(&'static str, String)>);

impl SysctlGuard {
    /// Raises the limits for this many local connections, and prints each change.
    pub(super) fn raise(connections: u64) -> Result<Self> {
        let mut this = Self(Vec::new());
        for setting in needed(connections) {
            this.set(&setting)?;
        }
        Ok(this)
    }

    /// Gives new network namespaces their own TCP hash table for `sockets` sockets.
    pub(super) fn for_namespaces(sockets: u64) -> Result<Self> {
        let mut this = Self(Vec::new());
        this.set(&Setting {
            name: "net.ipv4.tcp_child_ehash_entries",
            needed: sockets,
            is_required: true,
        })?;
        Ok(this)
    }

    fn set(
        &mut self,
        Setting {
            name,
            needed,
            is_required,
        }: &Setting,
    ) -> Result<()> {
        // A sysctl that this kernel lacks imposes no limit.
        let Ok(before) = fs::read_to_string(path(name)) else {
            return Ok(());
        };
        let before = before.trim().to_owned();
        let Some(after) = raised(&before, *needed) else {
            return Ok(());
        };

        match fs::write(path(name), &after) {
            Ok(()) => {
                eprintln!("kernel: {name} = {after} ({before} again at the end)");
                self.0.push((name, before));
            },
            Err(error) if *is_required => bail!(
                "{name} is {before}, {needed} are needed, and it cannot be set here ({error}); set it as root, or choose a smaller --scale"
            ),
            Err(error) => {
                eprintln!("kernel: {name} stays {before}, {needed} would be better ({error})");
            },
        }
        Ok(())
    }
}

impl Drop for SysctlGuard {
    fn drop(&mut self) {
        for (name, before) in &self.0 {
            if let Err(error) = fs::write(path(name), before) {
                eprintln!("kernel: {name} could not be set to {before} again: {error}");
            }
        }
    }
}

fn path(name: &str) -> String {
    format!("{FOLDER}/{}", name.replace('.', "/"))
}

/// Reads a sysctl with a single number.
pub(super) fn number(name: &str) -> Option<i64> {
    fs::read_to_string(path(name)).ok()?.trim().parse().ok()
}

fn needed(connections: u64) -> [Setting; 3] {
    // Connections are only tracked where a firewall or the like asks for it.
    let tracked = number("net.netfilter.nf_conntrack_count").map_or(0, i64::unsigned_abs);
    [
        Setting {
            name: "fs.file-max",
            needed: connections * 2 + 100_000,
            is_required: true,
        },
        Setting {
            name: "net.netfilter.nf_conntrack_max",
            needed: tracked + connections * 5 / 4,
            is_required: tracked > 0,
        },
        // In pages: one per socket, in case all send at the same time.
        Setting {
            name: "net.ipv4.tcp_mem",
            needed: connections * 2,
            is_required: false,
        },
    ]
}

/// The setting with its last number raised; `None` if it is high enough. The numbers before it stay below.
fn raised(before: &str, needed: u64) -> Option<String> {
    let numbers: Vec<u64> = before
        .split_whitespace()
        .map(|number| number.parse().ok())
        .collect::<Option<_>>()?;
    let (last, others) = numbers.split_last()?;
    if *last >= needed {
        return None;
    }

    let mut numbers: Vec<String> = others.iter().map(u64::to_string).collect();
    // The preceding number is the memory pressure threshold.
    if let Some(before_last) = numbers.last_mut() {
        *before_last = (needed / 4 * 3).to_string();
    }
    numbers.push(needed.to_string());
    Some(numbers.join("\t"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_too_low_is_raised() {
        assert_eq!(raised("262144", 1_000_000).as_deref(), Some("1000000"));
        assert_eq!(raised("9223372036854775807", 1_000_000), None);
        let raised = raised("287838\t383786\t575676", 2_000_000);
        assert_eq!(raised.as_deref(), Some("287838\t1500000\t2000000"));
    }
}
