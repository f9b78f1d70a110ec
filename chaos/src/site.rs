//! Client access to nodes. Each node has a runtime for its sockets, because it may be in its own
//! network namespace.

use std::{future::Future, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::select_all;
use rand::RngExt;
use serde_json::Value;
use tokio::{runtime::Handle, sync::watch, time::timeout};
use umbel_testbed::{
    Endpoints,
    http::{self, HttpResponse},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// One node as clients see it.
#[derive(Clone)]
pub(crate) struct NodeHandle {
    endpoints: watch::Receiver<Option<Endpoints>>,
    runtime: Handle,
    index: usize,
}

impl NodeHandle {
    /// Creates the handle for node `index`. `endpoints` holds its endpoints, or `None` while it is
    /// down.
    pub(crate) fn new(
        index: usize,
        endpoints: watch::Receiver<Option<Endpoints>>,
        runtime: Handle,
    ) -> Self {
        Self {
            endpoints,
            runtime,
            index,
        }
    }

    /// Waits until the node is up, and returns its endpoints.
    async fn wait_up(&mut self) -> Result<Endpoints> {
        let endpoints = *self.endpoints.wait_for(Option::is_some).await?;
        endpoints.context("the value was awaited")
    }

    /// Returns the endpoints if the node is up.
    pub(crate) fn endpoints(&self) -> Option<Endpoints> {
        *self.endpoints.borrow()
    }
}

/// All nodes.
#[derive(Clone)]
pub(crate) struct NodeHandles(Arc<[NodeHandle]>);

/// A node that is up.
#[derive(Clone)]
pub(crate) struct LiveNode {
    pub(crate) endpoints: Endpoints,
    /// Index of the node.
    pub(crate) node: usize,
    runtime: Handle,
}

impl NodeHandles {
    pub(crate) fn new(handles: impl IntoIterator<Item = NodeHandle>) -> Self {
        Self(handles.into_iter().collect())
    }

    /// Picks a random running node, waiting for one if necessary.
    pub(crate) async fn random_live_node(&self, rng: &mut impl RngExt) -> Result<LiveNode> {
        let live_handles: Vec<&NodeHandle> =
            self.0.iter().filter(|s| s.endpoints().is_some()).collect();
        // Draw no random number without a choice, so that single-node runs keep their schedules.
        let handle = match live_handles[..] {
            [] => {
                let startup_futures = self.0.iter().map(|handle| {
                    let mut handle = handle.clone();
                    Box::pin(async move { handle.wait_up().await.map(|_| handle) })
                });
                select_all(startup_futures).await.0?
            },
            [handle] => handle.clone(),
            _ => live_handles
                .get(rng.random_range(0..live_handles.len()))
                .map(|handle| (*handle).clone())
                .context("drawn from what is there")?,
        };

        let endpoints = handle.clone().wait_up().await?;
        Ok(LiveNode {
            endpoints,
            node: handle.index,
            runtime: handle.runtime,
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &NodeHandle> {
        self.0.iter()
    }
}

impl NodeHandle {
    /// The node, if it is up.
    pub(crate) fn live(&self) -> Option<LiveNode> {
        Some(LiveNode {
            endpoints: self.endpoints()?,
            node: self.index,
            runtime: self.runtime.clone(),
        })
    }
}

impl LiveNode {
    /// Runs `work` on the runtime that can reach the node.
    pub(crate) async fn run<F>(&self, work: F) -> Result<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        Ok(self.runtime.spawn(work).await?)
    }

    /// Sends a request to a path below `/api/v1`.
    pub(crate) async fn request(
        &self,
        method: &'static str,
        path: &str,
        token: Option<&str>,
        body: String,
    ) -> Result<HttpResponse> {
        let server = self.endpoints.http;
        let url = format!("/api/v1/{path}");
        let bearer = token.map(|token| format!("Bearer {token}"));
        let response = self.run(async move {
            let mut headers = vec![("content-type", "application/json")];
            headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
            let response = http::request_async(server, method, &url, &headers, body.as_bytes());
            anyhow::Ok(timeout(REQUEST_TIMEOUT, response).await??)
        });
        response.await?.with_context(|| format!("{method} {path}"))
    }

    /// Like [`Self::request`], but requires a 2xx status and returns the body.
    pub(crate) async fn request_ok(
        &self,
        method: &'static str,
        path: &str,
        token: Option<&str>,
        body: String,
    ) -> Result<Value> {
        let response = self.request(method, path, token, body).await?;
        ensure!(
            response.status < 300,
            "{method} {path}: {}",
            response.text()
        );
        Ok(response.json())
    }
}
