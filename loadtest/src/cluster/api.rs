//! Requests to the API of a node over one connection that stays open: a million of them would use up the ports otherwise.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use umbel_testbed::http::KeepAlive;

use crate::client::PATIENCE;

/// Before a request that was refused is sent again.
const AGAIN: Duration = Duration::from_millis(100);

/// The API of one node.
pub(crate) struct Api(KeepAlive);

impl Api {
    pub(crate) const fn new(server: SocketAddr) -> Self {
        Self(KeepAlive::new(server))
    }

    /// The body of the answer to a request below `/api/v1/`. One that fails is sent again for a while, which counts as its time.
    pub(crate) async fn send(&mut self, method: &str, path: &str, body: &str) -> Result<Vec<u8>> {
        self.send_to(method, &format!("/api/v1/{path}"), body).await
    }

    /// The same of any path.
    pub(crate) async fn send_to(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<Vec<u8>> {
        let headers = [("Content-Type", "application/json")];
        let began = Instant::now();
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
            let answer = timeout(PATIENCE, attempt).await;
            match answer.context("no answer").flatten() {
                Err(_) if began.elapsed() < PATIENCE => sleep(AGAIN).await,
                answer => return answer.with_context(|| format!("{method} {path}")),
            }
        }
    }

    /// How many devices a query wants; `+` stands for a blank.
    pub(super) async fn count(&mut self, query: &str) -> Result<usize> {
        let answer: Value = serde_json::from_slice(
            &self
                .send("GET", &format!("devices/count?q={query}"), "")
                .await?,
        )?;
        Ok(answer
            .get("count")
            .and_then(Value::as_u64)
            .context("no count")?
            .try_into()?)
    }

    /// Asks so often until a query wants so many devices. Gives up when their number has not changed for two minutes.
    pub(super) async fn until(
        &mut self,
        query: &str,
        devices: usize,
        every: Duration,
    ) -> Result<()> {
        let (mut last, mut since) = (0, Instant::now());
        loop {
            let now = self.count(query).await?;
            if now == devices {
                return Ok(());
            }
            if now != last {
                (last, since) = (now, Instant::now());
            }
            ensure!(
                since.elapsed() < 4 * PATIENCE,
                "{query}: {now} devices, and not {devices}"
            );
            sleep(every).await;
        }
    }
}
