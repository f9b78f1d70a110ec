//! Keeps leader leases safe when a node restarts with a shorter election timeout.
//!
//! A shard owner relies on this node not to vote for the timeout that the node advertised. A
//! starting group withholds its vote only for the current timeout, so the node first waits for the
//! difference.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use umbel_cluster::link::ELECTION_TIMEOUT;

use crate::datadir::{self, DataError};

/// Holds the last advertised timeout in milliseconds. Without the file, it was the default.
const FILE: &str = "election-timeout";

/// Waits for the leases of the previous run, and records `timeout`. Must precede the cluster link.
pub(super) async fn wait(data_dir: &Path, election_timeout: Duration) -> Result<(), DataError> {
    let path = data_dir.join(FILE);
    let previous_timeout = read(&path).map_err(datadir::file_error(&path))?;
    if previous_timeout == election_timeout {
        return Ok(());
    }
    if let Some(wait) = previous_timeout.checked_sub(election_timeout) {
        tracing::info!(
            ?wait,
            "the election timeout was lowered: waiting for earlier leases to expire"
        );
        tokio::time::sleep(wait).await;
    }
    write(data_dir, election_timeout).map_err(datadir::file_error(&path))
}

fn read(path: &Path) -> io::Result<Duration> {
    match fs::read_to_string(path) {
        Ok(text) => text
            .trim()
            .parse()
            .map(Duration::from_millis)
            .map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ELECTION_TIMEOUT),
        Err(error) => Err(error),
    }
}

fn write(data_dir: &Path, election_timeout: Duration) -> io::Result<()> {
    let path = data_dir.join(FILE);
    let temp_path = path.with_extension("tmp");
    let mut file = File::create(&temp_path)?;
    writeln!(file, "{}", election_timeout.as_millis())?;
    file.sync_all()?;
    fs::rename(temp_path, path)?;
    File::open(data_dir)?.sync_all()
}
