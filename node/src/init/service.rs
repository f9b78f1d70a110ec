//! Starts the node with systemd, or else as a background process.

use std::{
    fs::{self, OpenOptions},
    os::unix::{
        fs::{MetadataExt as _, OpenOptionsExt as _},
        process::CommandExt as _,
    },
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, bail, ensure};
use umbel_ctl::ownership::create_folder;

use super::layout::Layout;
use crate::{datadir, private};

pub(super) struct Service<'a> {
    layout: &'a Layout,
    has_unit: bool,
    /// The background process that this command started. It outlives the command.
    child: Option<Child>,
}

impl<'a> Service<'a> {
    pub(super) fn detect(layout: &'a Layout) -> Self {
        let has_unit = layout.is_system()
            && Path::new("/run/systemd/system").is_dir()
            && systemctl(&["cat"]).is_ok();
        Self {
            layout,
            has_unit,
            child: None,
        }
    }

    /// Stops a service that runs with the previous configuration.
    pub(super) fn stop(&self) -> Result<()> {
        if self.has_unit {
            systemctl(&["stop"])?;
        }
        ensure!(
            !datadir::is_in_use(&self.layout.data_dir),
            "a node is running in {}: stop it, then run this command again",
            self.layout.data_dir.display()
        );
        Ok(())
    }

    /// Returns whether the node of an earlier run is alive, but has not locked its data yet.
    pub(super) fn is_starting(&self, data_dir: &Path) -> bool {
        // The arguments rule out a reused process ID.
        let arguments = format!("node\0--config\0{}\0", self.layout.config().display());
        !datadir::is_in_use(data_dir)
            && fs::read_to_string(&self.layout.pid_file)
                .and_then(|pid| fs::read(format!("/proc/{}/cmdline", pid.trim())))
                .is_ok_and(|command| command.ends_with(arguments.as_bytes()))
    }

    /// Starts the node unless it runs.
    pub(super) fn start(&mut self, data_dir: &Path) -> Result<()> {
        if datadir::is_in_use(data_dir) {
            return Ok(());
        }
        if self.has_unit {
            return systemctl(&["enable", "--now"]);
        }

        let Layout {
            log_file, pid_file, ..
        } = self.layout;
        private::set_private_umask();
        create_folder(data_dir).with_context(|| data_dir.display().to_string())?;
        let output = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(log_file)
            .with_context(|| log_file.display().to_string())?;

        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["node", "--config"])
            .arg(self.layout.config())
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            // Ctrl-C in the terminal must not reach the node.
            .process_group(0);
        if let Some(owner) = private::non_root_owner(data_dir) {
            command.uid(owner).gid(fs::metadata(data_dir)?.gid());
        }

        let child = command.spawn().context("cannot start the node")?;
        let pid = self.child.insert(child).id();
        fs::write(pid_file, format!("{pid}\n")).with_context(|| pid_file.display().to_string())
    }

    /// Fails if the background process has exited.
    pub(super) fn check_alive(&mut self) -> Result<()> {
        if let Some(child) = &mut self.child
            && let Some(status) = child.try_wait()?
        {
            drop(fs::remove_file(&self.layout.pid_file));
            let log = self.layout.log_file.display();
            bail!("the node stopped ({status}): the reason is at the end of {log}");
        }
        Ok(())
    }

    /// Explains how to control the node and where its log is.
    pub(super) fn describe(&self) -> String {
        if self.has_unit {
            return "The node runs as the systemd service `umbel`. Log: journalctl -u umbel"
                .to_owned();
        }
        let Some(child) = &self.child else {
            return "The node was already running.".to_owned();
        };
        format!(
            "The node runs in the background. Log: {}\n\
             Stop it with `kill {}`. It does not start at boot: run this command again to start it.",
            self.layout.log_file.display(),
            child.id()
        )
    }
}

fn systemctl(arguments: &[&str]) -> Result<()> {
    let output = Command::new("systemctl")
        .args(arguments)
        .arg("umbel.service")
        .output()
        .context("cannot run systemctl")?;
    ensure!(
        output.status.success(),
        "`systemctl {} umbel` failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn an_earlier_node_is_starting_until_it_locks_its_data_or_exits() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::select(Some(directory.path())).unwrap();
        let service = Service::detect(&layout);
        fs::write(&layout.pid_file, std::process::id().to_string()).unwrap();
        assert!(
            !service.is_starting(&layout.data_dir),
            "a reused process ID"
        );

        // This process has the arguments of a node, and exits when its input closes.
        let mut node = Command::new("sh")
            .args(["-c", "echo; read line", "node", "--config"])
            .arg(layout.config())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        node.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        fs::write(&layout.pid_file, format!("{}\n", node.id())).unwrap();
        assert!(service.is_starting(&layout.data_dir));

        fs::create_dir_all(&layout.data_dir).unwrap();
        let lock = fs::File::create(layout.data_dir.join("lock")).unwrap();
        lock.lock().unwrap();
        assert!(!service.is_starting(&layout.data_dir));

        lock.unlock().unwrap();
        node.wait().unwrap();
        assert!(!service.is_starting(&layout.data_dir));
    }
}
