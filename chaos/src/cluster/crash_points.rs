//! Crash points: makes a node exit at a named point in its code, and drives it there.

use std::{fs, io::ErrorKind};

use anyhow::Result;
use umbel_testbed::http;

use super::nodes::Nodes;
use crate::site::NodeHandle;

/// The file that names the armed crash point, and the environment variable with its path.
pub(super) const CRASH_FILE: &str = "crash-at";
pub(super) const CRASH_VARIABLE: &str = "UMBEL_CRASH_AT";

impl Nodes {
    /// Crashes the node that reaches `point` for the `hit_number`th time.
    pub(super) fn arm_crash_point(&self, point: &str, hit_number: usize) -> Result<()> {
        let file = self.folder.join(CRASH_FILE);
        let temporary = file.with_extension("new");
        fs::write(&temporary, format!("{point} {hit_number}"))?;
        fs::rename(&temporary, &file)?;
        Ok(())
    }

    /// Disarms the crash point. Returns whether it fired: a node deletes the file before it
    /// crashes.
    pub(super) fn disarm(&self) -> Result<bool> {
        match fs::remove_file(self.folder.join(CRASH_FILE)) {
            Ok(()) => Ok(false),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether a node has reached the crash point.
    pub(super) fn is_disarmed(&self) -> bool {
        !self.folder.join(CRASH_FILE).exists()
    }

    /// Restarts all crashed nodes and returns their number.
    pub(super) fn restart_crashed(&mut self) -> Result<usize> {
        let mut restart_count = 0;
        for n in self.indices() {
            let has_exited = match self.processes.get_mut(n).and_then(Option::as_mut) {
                Some(node) => node.exit_status()?.is_some(),
                None => true,
            };
            if has_exited {
                drop(self.take(n));
                self.start_node(n)?;
                restart_count += 1;
            }
        }
        Ok(restart_count)
    }

    /// Deletes a node's data, except for its cluster state.
    pub(super) fn wipe(&self, index: usize) -> Result<()> {
        for entry in fs::read_dir(self.data_dir(index))? {
            let path = entry?.path();
            if path.is_dir() && !path.ends_with("cluster") {
                fs::remove_dir_all(path)?;
            }
        }
        Ok(())
    }

    /// Requests `drain` or `undrain` of a node through any reachable node.
    pub(super) async fn request_node_action(&self, index: usize, action: &str) {
        let id = self.ids.get(index).copied().unwrap_or_default();
        for node in self.handles.iter().filter_map(NodeHandle::live) {
            let server = node.endpoints.http;
            let path = format!("/api/v1/cluster/nodes/{id}/{action}");
            let request =
                async move { http::request_async(server, "POST", &path, &[], b"{}").await };

            // The contacted node may be the one that crashes.
            if let Ok(Ok(response)) = node.run(request).await
                && (200..300).contains(&response.status)
            {
                return;
            }
        }
    }
}
