//! Locates the programs that the load test starts.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};

/// Directories of packaged servers, which may be missing from `PATH`.
const SERVERS: [&str; 2] = ["/usr/sbin", "/usr/local/sbin"];
/// Output directory of `cargo install --root target/peers`, relative to this executable.
const PEERS: &str = "../peers/bin";

/// Returns `override_path`, or by default the program `name` next to this executable.
pub(crate) fn sibling_program(name: &str, override_path: Option<&Path>) -> Result<PathBuf> {
    if let Some(path) = override_path {
        return Ok(path.to_owned());
    }
    let path = env::current_exe()?.with_file_name(name);
    ensure!(
        path.exists(),
        "{} is not there: build it with this program, or name --{name}",
        path.display()
    );
    Ok(path)
}

/// Returns `override_path`, or searches for the program `name`. Returns `None` if it is not
/// installed.
pub(crate) fn find_installed(name: &str, override_path: Option<&Path>) -> Result<Option<PathBuf>> {
    if let Some(path) = override_path {
        let exists = path.exists();
        ensure!(exists, "{} is not there", path.display());
        return Ok(Some(path.to_owned()));
    }

    let peers_dir = env::current_exe()?;
    let peers_dir = peers_dir
        .parent()
        .context("this program's folder")?
        .join(PEERS);
    #[expect(
        clippy::disallowed_methods,
        reason = "`PATH` is not part of a node's configuration"
    )]
    let search_path = env::var("PATH").unwrap_or_default();
    let folders = env::split_paths(&search_path).chain(SERVERS.map(PathBuf::from));
    let mut folders = folders.chain([peers_dir]);
    Ok(folders.find_map(|folder| {
        let path = folder.join(name);
        path.is_file().then_some(path)
    }))
}
