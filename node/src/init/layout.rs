//! The locations of a node's files.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::geteuid;

const SYSTEM_DIRECTORY: &str = "/etc/umbel";
const PACKAGED_PROGRAM: &str = "/usr/bin/umbel";

pub(super) struct Layout {
    /// Holds the configuration and the certificates.
    pub(super) directory: PathBuf,
    pub(super) data_dir: PathBuf,
    /// Unused under systemd, like `pid_file`.
    pub(super) log_file: PathBuf,
    pub(super) pid_file: PathBuf,
}

impl Layout {
    pub(super) fn select(directory: Option<&Path>) -> Result<Self> {
        let directory = match directory {
            Some(directory) => std::path::absolute(directory)?,
            None if geteuid().is_root() => SYSTEM_DIRECTORY.into(),
            None => user_directory()?,
        };
        ensure!(
            directory.to_str().is_some(),
            "`{}` is not UTF-8: choose another directory with --dir",
            directory.display()
        );

        Ok(if directory == Path::new(SYSTEM_DIRECTORY) {
            Self {
                directory,
                data_dir: "/var/lib/umbel".into(),
                log_file: "/var/log/umbel.log".into(),
                pid_file: "/run/umbel.pid".into(),
            }
        } else {
            Self {
                data_dir: directory.join("data"),
                log_file: directory.join("umbel.log"),
                pid_file: directory.join("umbel.pid"),
                directory,
            }
        })
    }

    pub(super) fn is_system(&self) -> bool {
        self.directory == Path::new(SYSTEM_DIRECTORY)
    }

    pub(super) fn config(&self) -> PathBuf {
        self.directory.join("umbel.toml")
    }
}

fn user_directory() -> Result<PathBuf> {
    // A forgotten `sudo` must not create a second node that takes the ports of the service.
    let is_packaged = Path::new(SYSTEM_DIRECTORY).exists()
        && env::current_exe().is_ok_and(|program| program == Path::new(PACKAGED_PROGRAM));
    ensure!(
        !is_packaged,
        "only root can set up the installed service: use sudo, or add --dir DIR for a node of your own"
    );

    let home = env::home_dir().context("there is no home directory: add --dir DIR")?;
    Ok(home.join(".local/share/umbel"))
}

/// Unlike [`Path::exists`], also finds a dangling symbolic link.
pub(super) fn is_present(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}
