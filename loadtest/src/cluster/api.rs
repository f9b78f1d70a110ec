//! API client with one persistent connection, because a million requests would otherwise exhaust
//! the ephemeral ports.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use umbel_testbed::http::KeepAlive;

use crate::client::RESPONSE_TIMEOUT;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The API of one node.
pub(crate) struct Api(KeepAlive);

impl Api {
    pub(crate) const fn new(server: SocketAddr) -> Self {
        Self(KeepAlive::new(server))
    }

    /// Sends a request under `/api/v1/` and returns the response body. Retries failures until a
    /// timeout, which counts toward the latency.
    pub(crate) async fn send(&mut self, method: &str, path: &str, body: &str) -> Result<Vec<u8>> {
        self.send_to(method, &format!("/api/v1/{path}"), body).await
    }

    /// Like `send`, for an absolute path.
    pub(crate) async fn send_to(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<Vec<u8>> {
        let headers = [("Content-Type", "application/json")];
        let started_at = Instant::now();
        loop {
            let attempt = async {
                let response = self.0.request(method, path, &headers, body).await?;
                ensure!(
                    (200..300).contains(&response.status),
                    "HTTP status {}",
                    response.status
                );
                Ok(response.body)
            };

            let result = timeout(RESPONSE_TIMEOUT, attempt).await;
            match result.context("no answer").flatten() {
                Err(_) if started_at.elapsed() < RESPONSE_TIMEOUT => sleep(RETRY_DELAY).await,
                result => return result.with_context(|| format!("{method} {path}")),
            }
        }
    }

    /// Counts the devices that match a query. `+` encodes a space.
    pub(super) async fn count(&mut self, query: &str) -> Result<usize> {
        let response: Value = serde_json::from_slice(
            &self
                .send("GET", &format!("devices/count?q={query}"), "")
                .await?,
        )?;
        Ok(response
            .get("count")
            .and_then(Value::as_u64)
            .context("no count")?
            .try_into()?)
    }

    /// Polls until the query matches `expected` devices. Fails if the count does not change for two
    /// minutes.
    pub(super) async fn wait_for_count(
        &mut self,
        query: &str,
        expected: usize,
        poll_interval: Duration,
    ) -> Result<()> {
        let mut last_count = None;
        let mut changed_at = Instant::now();
        loop {
            // A node answers 503 until the first shard is loaded, which can outlast the retries of `send`.
            let result = self.count(query).await;
            let count = result.as_ref().ok().copied();
            if count == Some(expected) {
                return Ok(());
            }

            if count != last_count {
                last_count = count;
                changed_at = Instant::now();
            }
            if changed_at.elapsed() >= 4 * RESPONSE_TIMEOUT {
                let count = result?;
                bail!("{query}: {count} devices, and not {expected}");
            }
            sleep(poll_interval).await;
        }
    }
}
