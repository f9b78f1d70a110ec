//! Raises kernel limits that are too low for the fleet, where permitted, and restores them
//! afterward.

use std::fs;

use anyhow::{Result, bail};

const FOLDER: &str = "/proc/sys";

/// A sysctl whose last number is a limit.
struct Setting {
    name: &'static str,
    minimum: u64,
    /// The run cannot succeed with a lower value.
    is_required: bool,
}

/// Original values of the changed sysctls. Restored on drop.
pub(super) struct SysctlGuard(Vec<(&'static str, String)>);

impl SysctlGuard {
    /// Raises the limits for this many local connections, and prints each change.
    pub(super) fn raise(connections: u64) -> Result<Self> {
        let mut guard = Self(Vec::new());
        for setting in required_settings(connections) {
            guard.set(&setting)?;
        }
        Ok(guard)
    }

    /// Gives new network namespaces their own TCP hash table for `sockets` sockets.
    pub(super) fn for_namespaces(sockets: u64) -> Result<Self> {
        let mut guard = Self(Vec::new());
        guard.set(&Setting {
            name: "net.ipv4.tcp_child_ehash_entries",
            minimum: sockets,
            is_required: true,
        })?;
        Ok(guard)
    }

    fn set(
        &mut self,
        Setting {
            name,
            minimum,
            is_required,
        }: &Setting,
    ) -> Result<()> {
        // A sysctl that this kernel lacks imposes no limit.
        let Ok(old_value) = fs::read_to_string(sysctl_path(name)) else {
            return Ok(());
        };
        let old_value = old_value.trim().to_owned();
        let Some(new_value) = raised_value(&old_value, *minimum) else {
            return Ok(());
        };

        match fs::write(sysctl_path(name), &new_value) {
            Ok(()) => {
                eprintln!("kernel: {name} = {new_value} ({old_value} again at the end)");
                self.0.push((name, old_value));
            },
            Err(error) if *is_required => bail!(
                "{name} is {old_value}, {minimum} are needed, and it cannot be set here ({error}); set it as root, or choose a smaller --scale"
            ),
            Err(error) => {
                eprintln!("kernel: {name} stays {old_value}, {minimum} would be better ({error})");
            },
        }
        Ok(())
    }
}

impl Drop for SysctlGuard {
    fn drop(&mut self) {
        for (name, old_value) in &self.0 {
            if let Err(error) = fs::write(sysctl_path(name), old_value) {
                eprintln!("kernel: {name} could not be set to {old_value} again: {error}");
            }
        }
    }
}

fn sysctl_path(name: &str) -> String {
    format!("{FOLDER}/{}", name.replace('.', "/"))
}

/// Reads a sysctl with a single number.
pub(super) fn number(name: &str) -> Option<i64> {
    fs::read_to_string(sysctl_path(name))
        .ok()?
        .trim()
        .parse()
        .ok()
}

fn required_settings(connections: u64) -> [Setting; 3] {
    // Connections are only tracked where a firewall or the like asks for it.
    let conntrack_count = number("net.netfilter.nf_conntrack_count").map_or(0, i64::unsigned_abs);
    [
        Setting {
            name: "fs.file-max",
            minimum: connections * 2 + 100_000,
            is_required: true,
        },
        Setting {
            name: "net.netfilter.nf_conntrack_max",
            minimum: conntrack_count + connections * 5 / 4,
            is_required: conntrack_count > 0,
        },
        // In pages: one per socket, in case all send at the same time.
        Setting {
            name: "net.ipv4.tcp_mem",
            minimum: connections * 2,
            is_required: false,
        },
    ]
}

/// The setting with its last number raised; `None` if it is high enough. The numbers before it stay below.
fn raised_value(old_value: &str, minimum: u64) -> Option<String> {
    let numbers: Vec<u64> = old_value
        .split_whitespace()
        .map(|number| number.parse().ok())
        .collect::<Option<_>>()?;
    let (last, others) = numbers.split_last()?;
    if *last >= minimum {
        return None;
    }

    let mut numbers: Vec<String> = others.iter().map(u64::to_string).collect();
    // The preceding number is the memory pressure threshold.
    if let Some(pressure_threshold) = numbers.last_mut() {
        *pressure_threshold = (minimum / 4 * 3).to_string();
    }
    numbers.push(minimum.to_string());
    Some(numbers.join("\t"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_too_low_is_raised() {
        assert_eq!(
            raised_value("262144", 1_000_000).as_deref(),
            Some("1000000")
        );
        assert_eq!(raised_value("9223372036854775807", 1_000_000), None);
        let raised = raised_value("287838\t383786\t575676", 2_000_000);
        assert_eq!(raised.as_deref(), Some("287838\t1500000\t2000000"));
    }
}
