//! Finds the processes that listen on a local server's ports, and reads their open-file limits.

use std::{
    collections::BTreeSet,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// State of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Returns how many more files the listening processes may open in total. Returns `None` if they
/// belong to another user or namespace.
pub(super) fn files_left(servers: &[SocketAddr]) -> Option<u64> {
    let sockets = listening_sockets(servers);
    // Non-numeric entries are links to this process, or not processes.
    let processes = fs::read_dir("/proc").ok()?.flatten().filter(|entry| {
        let name = entry.file_name();
        name.to_str()
            .is_some_and(|name| name.parse::<u32>().is_ok())
    });
    let server_processes = processes.filter(|process| owns_any_socket(&process.path(), &sockets));
    let free_counts: Vec<u64> = server_processes
        .filter_map(|process| free_file_descriptors(&process.path()))
        .collect();
    (!free_counts.is_empty()).then(|| free_counts.iter().sum())
}

/// Links to the sockets that listen on one of the ports.
fn listening_sockets(servers: &[SocketAddr]) -> BTreeSet<PathBuf> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let tables = tables.map(|table| fs::read_to_string(table).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines());
    rows.filter_map(|row| {
        let fields: Vec<&str> = row.split_whitespace().collect();
        let local_address = fields.get(1)?;
        let state = fields.get(3)?;
        let inode = fields.get(9)?;
        let port = u16::from_str_radix(local_address.rsplit_once(':')?.1, 16).ok()?;
        let is_server = *state == LISTEN && servers.iter().any(|server| server.port() == port);
        is_server.then(|| PathBuf::from(format!("socket:[{inode}]")))
    })
    .collect()
}

fn owns_any_socket(proc_dir: &Path, sockets: &BTreeSet<PathBuf>) -> bool {
    let files = fs::read_dir(proc_dir.join("fd")).into_iter().flatten();
    let mut links = files
        .flatten()
        .filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| sockets.contains(&link))
}

fn free_file_descriptors(proc_dir: &Path) -> Option<u64> {
    let limits = fs::read_to_string(proc_dir.join("limits")).ok()?;
    let row = limits
        .lines()
        .find_map(|row| row.strip_prefix("Max open files"))?;
    // `unlimited` does not parse as a number.
    let limit = row.split_whitespace().next()?.parse().unwrap_or(u64::MAX);
    let open_files = fs::read_dir(proc_dir.join("fd")).ok()?.count() as u64;
    Some(limit.saturating_sub(open_files))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_server_of_this_machine_is_found_by_its_port() {
        // Another test would otherwise raise the limit between the two readings.
        crate::limits::raise_file_limit().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let expected = free_file_descriptors(Path::new("/proc/self")).unwrap();
        let actual = files_left(&[address]).unwrap();
        // Other tests of this process open and close files, too.
        assert!(actual.abs_diff(expected) < 100, "{actual} of {expected}");
        drop(listener);
        assert_eq!(files_left(&[address]), None);
    }
}
