//! Rolling restarts, upgrades and node replacements, with the steps that the manual gives operators.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;
use umbel_testbed::http;

use super::nodes::Nodes;
use crate::site::NodeHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REMOVED_EXIT_CODE: i32 = 3;

impl Nodes {
    pub(super) async fn restart_all(&mut self, timeout: Duration) -> Result<()> {
        for n in self.indices() {
            self.restart(n)?;
            self.wait_healthy(timeout).await?;
        }
        Ok(())
    }

    /// Restarts a node with the binary under test.
    pub(super) fn upgrade(&mut self, index: usize) -> Result<()> {
        let launcher = self.launchers.get_mut(index).context("no such node")?;
        launcher.set_program(&self.umbel_binary)?;
        self.restart(index)
    }

    /// Adds a node in the spare slot, and then drains and removes node `index`. Its slot becomes the
    /// spare one.
    pub(super) async fn replace(&mut self, index: usize, timeout: Duration) -> Result<()> {
        let spare_index = self.spare_index.context("the cluster has no spare slot")?;
        self.join(spare_index).await?;
        self.spare_index = Some(index);
        self.wait_healthy(timeout).await?;

        let id = self.id(index)?;
        let body = json!({});
        let [drain_path, remove_path] =
            ["drain", "remove"].map(|verb| format!("cluster/nodes/{id}/{verb}"));
        self.request_with_retry("POST", &drain_path, &body, timeout)
            .await?;
        retry(timeout, async || {
            self.ensure_state(id, Some("drained")).await
        })
        .await?;

        // Clients must not send requests to a node that is being removed. After a timeout, the node
        // must keep running, or the final check would count its data as lost.
        self.hide(index);
        self.request_with_retry("POST", &remove_path, &body, timeout)
            .await?;
        retry(timeout, async || self.ensure_state(id, None).await).await?;

        let status = self.take(index)?.wait()?;
        ensure!(
            status.code() == Some(REMOVED_EXIT_CODE),
            "removed node {index} ended with {status}"
        );
        Ok(fs::remove_dir_all(self.data_dir(index))?)
    }

    /// Destroys node `index` and its data, removes it by force, and adds a node with the same address.
    pub(super) async fn wipe_and_rejoin(&mut self, index: usize, timeout: Duration) -> Result<()> {
        self.take(index)?.kill()?;
        fs::remove_dir_all(self.data_dir(index))?;
        let path = format!("cluster/nodes/{}/remove", self.id(index)?);
        self.request_with_retry("POST", &path, &json!({ "force": true }), timeout)
            .await?;
        self.join(index).await
    }

    /// Replaces each node's disk as soon as a disruption budget of one pod would allow it.
    pub(super) async fn replace_volumes(&mut self, timeout: Duration) -> Result<()> {
        for n in self.indices() {
            retry(timeout, async || self.ensure_all_ready().await).await?;
            self.take(n)?.kill()?;
            fs::remove_dir_all(self.data_dir(n))?;
            self.start_new_node(n).await?;
        }
        retry(timeout, async || self.ensure_all_ready().await).await
    }

    async fn ensure_all_ready(&self) -> Result<()> {
        for node in self.handles.iter().filter_map(NodeHandle::live) {
            let server = node.endpoints.http;
            let response = node
                .run(async move { http::get(server, "/readyz?verbose").await })
                .await??;
            ensure!(
                response.status == 200,
                "node {} is not ready: {}",
                node.node,
                response.json()
            );
        }
        Ok(())
    }

    /// Repeats an idempotent request until it succeeds.
    pub(super) async fn request_with_retry(
        &self,
        method: &'static str,
        path: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<()> {
        let node = self.first_live_node()?;
        let attempt = async || {
            node.request_ok(method, path, None, body.to_string())
                .await
                .map(drop)
        };
        retry(timeout, attempt).await
    }

    fn id(&self, index: usize) -> Result<u64> {
        self.ids.get(index).copied().context("no such node")
    }

    /// Checks a node's state in the node list. `None` means that the node is not listed.
    async fn ensure_state(&self, id: u64, expected_state: Option<&str>) -> Result<()> {
        let list = self
            .get_json(self.first_live_node()?.node, "/api/v1/cluster/nodes")
            .await?;
        let nodes = list.get("items").and_then(Value::as_array);
        let mut nodes = nodes.context("no list of nodes")?.iter();
        let node = nodes.find(|node| node.get("id").is_some_and(|listed_id| listed_id == id));

        ensure!(
            node.and_then(|node| node.get("state")?.as_str()) == expected_state,
            "the node with ID {id} is not {}: {list}",
            expected_state.unwrap_or("removed")
        );
        Ok(())
    }
}

async fn retry(timeout: Duration, attempt: impl AsyncFn() -> Result<()>) -> Result<()> {
    let started_at = Instant::now();
    loop {
        let result = attempt().await;
        if result.is_ok() || started_at.elapsed() > timeout {
            return result.with_context(|| format!("timeout after {timeout:?}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}
