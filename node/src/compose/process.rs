//! Process resource usage, as reported by Linux.

use std::{fs, str::FromStr};

use metrics::{Unit, describe_gauge, gauge};

use super::cgroup::Cgroup;

/// Always 1; the version is its label.
const BUILD_INFO: &str = "umbel_build_info";
pub(super) const RESIDENT: &str = "umbel_process_resident_bytes";
const OPEN_FILES: &str = "umbel_process_open_files";
const OPEN_FILES_MAX: &str = "umbel_process_open_files_max";
const TASKS: &str = "umbel_process_tasks";

pub(super) fn describe() {
    describe_gauge!(
        BUILD_INFO,
        "Umbel version, as a label. The value is always 1"
    );
    describe_gauge!(RESIDENT, Unit::Bytes, "Resident memory of the process");
    describe_gauge!(OPEN_FILES, Unit::Count, "Open files and sockets");
    describe_gauge!(
        OPEN_FILES_MAX,
        Unit::Count,
        "Maximum number of files and sockets that the process can open"
    );
    describe_gauge!(TASKS, Unit::Count, "Tokio tasks that have not ended");
}

/// Updates the gauges for a scrape, skipping values that are unavailable.
pub(super) fn record() {
    gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    if let Some(kib) = field::<f64>("/proc/self/status", "VmRSS:") {
        gauge!(RESIDENT).set(kib * 1024.0);
    }
    if let Some(files) = open_files() {
        gauge!(OPEN_FILES).set(f64::from(u32::try_from(files).unwrap_or(u32::MAX)));
    }
    if let Some(limit) = field::<f64>("/proc/self/limits", "Max open files") {
        gauge!(OPEN_FILES_MAX).set(limit);
    }
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        let tasks = runtime.metrics().num_alive_tasks();
        gauge!(TASKS).set(f64::from(u32::try_from(tasks).unwrap_or(u32::MAX)));
    }
}

/// Counts open descriptors. Since Linux 6.2, the directory size is that count. Listing the
/// directory costs a microsecond and a cached inode per connection.
fn open_files() -> Option<u64> {
    const FOLDER: &str = "/proc/self/fd";
    match fs::metadata(FOLDER).ok()?.len() {
        0 => Some(fs::read_dir(FOLDER).ok()?.count() as u64),
        files => Some(files),
    }
}

pub(super) fn resident_bytes() -> Option<u64> {
    field::<u64>("/proc/self/status", "VmRSS:")?.checked_mul(1024)
}

/// Resident memory without mapped files, which the kernel can reclaim.
pub(super) fn anonymous_bytes() -> Option<u64> {
    field::<u64>("/proc/self/status", "RssAnon:")?.checked_mul(1024)
}

/// The lowest of the machine's memory, the cgroup limits above the process and the configured limit.
pub(crate) fn memory_limit_bytes(configured: Option<u64>) -> Option<u64> {
    let machine_bytes = field::<u64>("/proc/meminfo", "MemTotal:").map(|kib| kib * 1024);
    let cgroup_limit = Cgroup::of_process().and_then(|group| group.lowest_limit());
    [machine_bytes, cgroup_limit, configured]
        .into_iter()
        .flatten()
        .min()
}

fn field<T: FromStr>(path: &str, name: &str) -> Option<T> {
    parse_field(&fs::read_to_string(path).ok()?, name)
}

/// Parses the value on the first line that starts with `name`.
pub(super) fn parse_field<T: FromStr>(text: &str, name: &str) -> Option<T> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_fields_are_readable() {
        assert!(field::<f64>("/proc/self/status", "VmRSS:").is_some_and(|kib| kib > 0.0));
        assert!(field::<f64>("/proc/self/limits", "Max open files").is_some());
        assert!(field::<f64>("/proc/self/status", "Nothing:").is_none());
    }
}
