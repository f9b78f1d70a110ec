//! Workers that update and read shadows through the API of any node, and find out how long a shard does not serve.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use rand::{RngExt, rngs::StdRng};
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use umbel_testbed::http;

use crate::{
    history::{Action, History, Operation, Outcome},
    seeds::{RngPurpose, seeded_rng},
    site::{LiveNode, NodeHandle, NodeHandles},
    worker::device,
};

/// After this time the outcome is unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits the load on the machine.
const REQUEST_INTERVAL: Duration = Duration::from_millis(15);

/// Base of the markers for updates after the last fault. Disjoint from those of the workers.
pub(super) const LAST_MARKERS: u64 = 1 << 61;
/// Base of the markers for [`ResponseProbe`].
const PROBE_MARKERS: u64 = 1 << 62;
/// A node times out an update after eight seconds, and the update may first wait for the previous
/// one.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// One worker.
pub(super) struct HttpWorker {
    device: String,
    history: Arc<History>,
    rng: StdRng,
    marker_base: u64,
    update_count: u64,
    last_version: u64,
    pause: Duration,
}

impl HttpWorker {
    /// Creates worker `index`, which shares its device with MQTT worker `index`.
    pub(super) fn new(index: u16, device_count: u16, seed: u64, history: Arc<History>) -> Self {
        Self {
            device: device(index, device_count),
            history,
            rng: seeded_rng(seed, RngPurpose::Caller(index)),
            // Disjoint from the markers of MQTT workers.
            marker_base: 1 << 60 | u64::from(index) << 32,
            update_count: 0,
            last_version: 0,
            pause: REQUEST_INTERVAL,
        }
    }

    /// Sets the minimum pause between two operations.
    pub(super) fn with_pause(mut self, pause: Duration) -> Self {
        self.pause = self.pause.max(pause);
        self
    }

    /// Runs until stopped.
    pub(super) async fn work(
        mut self,
        nodes: NodeHandles,
        stop: watch::Receiver<bool>,
    ) -> Result<()> {
        while !*stop.borrow() {
            let node = nodes.random_live_node(&mut self.rng).await?;
            let action = match self.rng.random_range(0..10) {
                0..2 => Action::Read,
                random_value => {
                    self.update_count += 1;
                    let expected =
                        (random_value < 4 && self.last_version > 0).then_some(self.last_version);
                    Action::Update {
                        marker: self.marker_base | self.update_count,
                        expected,
                    }
                },
            };

            let outcome = perform_action(&self.history, &self.device, action, &node).await?;
            if let Outcome::Ok { version, .. } = outcome {
                self.last_version = version;
            }
            sleep(self.pause).await;
        }
        Ok(())
    }
}

/// Retries until the request succeeds. Fails after `timeout`.
pub(super) async fn retry_until_served(
    history: &Arc<History>,
    device: &str,
    node: &LiveNode,
    timeout: Duration,
    mut next_action: impl FnMut() -> Action,
) -> Result<()> {
    let started_at = Instant::now();
    loop {
        let outcome = perform_action(history, device, next_action(), node).await?;
        // The oracle decides whether the shadow may be missing.
        if matches!(outcome, Outcome::Ok { .. } | Outcome::Missing) {
            return Ok(());
        }

        ensure!(
            started_at.elapsed() < timeout,
            "node {} does not serve {device} within {timeout:?}: {outcome:?}",
            node.node
        );
        sleep(REQUEST_INTERVAL).await;
    }
}

/// Updates that must get a response, even if it is a rejection.
pub(super) struct ResponseProbe {
    device_count: u16,
    timeout: Duration,
    update_count: u64,
}

impl ResponseProbe {
    pub(super) const fn new(device_count: u16, timeout: Duration) -> Self {
        Self {
            device_count,
            timeout,
            update_count: 0,
        }
    }

    /// Repeatedly sends one update per device and node, for `duration`.
    pub(super) async fn run(
        &mut self,
        nodes: &NodeHandles,
        history: &Arc<History>,
        duration: Duration,
    ) -> Result<()> {
        let started_at = Instant::now();
        loop {
            let mut requests = Vec::new();
            for node in nodes.iter().filter_map(NodeHandle::live) {
                for n in 0..self.device_count {
                    self.update_count += 1;
                    let marker = PROBE_MARKERS | self.update_count;
                    requests.push(ensure_update_answered(
                        history,
                        device(n, self.device_count),
                        node.clone(),
                        self.timeout,
                        marker,
                    ));
                }
            }

            // Wait for all requests, so that each is recorded in the history.
            join_all(requests)
                .await
                .into_iter()
                .collect::<Result<()>>()?;
            if started_at.elapsed() >= duration {
                return Ok(());
            }
            sleep(REQUEST_INTERVAL).await;
        }
    }
}

async fn ensure_update_answered(
    history: &Arc<History>,
    device: String,
    node: LiveNode,
    timeout: Duration,
    marker: u64,
) -> Result<()> {
    let action = Action::Update {
        marker,
        expected: None,
    };
    let outcome = request(history, &device, action, &node, timeout).await?;
    ensure!(
        outcome.is_some(),
        "node {} does not answer an update of {device} within {timeout:?}",
        node.node
    );
    Ok(())
}

/// A request whose lost answer is an unknown outcome.
async fn perform_action(
    history: &Arc<History>,
    device: &str,
    action: Action,
    node: &LiveNode,
) -> Result<Outcome> {
    let outcome = request(history, device, action, node, RESPONSE_TIMEOUT).await?;
    Ok(outcome.unwrap_or(Outcome::Unknown))
}

/// Sends a request and records it. Returns `None` without a valid response.
async fn request(
    history: &Arc<History>,
    device: &str,
    action: Action,
    node: &LiveNode,
    time_limit: Duration,
) -> Result<Option<Outcome>> {
    let started_at = history.now();
    let server = node.endpoints.http;
    let owned_action = action.clone();
    let owned_device = device.to_owned();
    let response = async move {
        timeout(
            time_limit,
            send_shadow_request(server, &owned_device, &owned_action),
        )
        .await
    };
    let outcome = node.run(response).await?.ok().and_then(Result::ok);

    let operation = Operation {
        action,
        started_at,
        ended_at: history.now(),
        outcome: outcome.clone().unwrap_or(Outcome::Unknown),
        node: node.node,
    };
    history.record_operation(device, operation);
    Ok(outcome)
}

async fn send_shadow_request(
    server: std::net::SocketAddr,
    device: &str,
    action: &Action,
) -> Result<Outcome> {
    let path = format!("/api/v1/devices/{device}/shadows/$classic");
    let response = match action {
        Action::Read => http::request_async(server, "GET", &path, &[], b"").await?,
        Action::Update { marker, expected } => {
            let body = json!({ "reported": { "marker": marker } }).to_string();
            let etag = expected.map(|version| format!("\"{version}\""));
            let mut headers = vec![("content-type", "application/merge-patch+json")];
            if let Some(etag) = &etag {
                headers.push(("if-match", etag));
            }
            http::request_async(server, "PATCH", &path, &headers, body.as_bytes()).await?
        },
    };

    let status = response.status;
    let body = response.json();
    let version = body.get("version").and_then(Value::as_u64);
    let marker = body.pointer("/reported/marker").and_then(Value::as_u64);
    Ok(match (status, version) {
        (200 | 201, Some(version)) => Outcome::Ok { version, marker },
        (404, _) => Outcome::Missing,
        (409 | 412, _) => Outcome::Conflict,
        // After a server error, the write may or may not have been applied.
        (500 | 504, _) | (200 | 201, None) => Outcome::Unknown,
        (status, _) => Outcome::Refused {
            code: status.into(),
        },
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
        runtime::Handle,
    };
    use umbel_testbed::Endpoints;

    use super::*;
    use crate::site::NodeHandle;

    /// A node that answers every request with 503.
    async fn refusing() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let bytes_read = stream.read(&mut request).await.unwrap();
                assert!(bytes_read > 0, "empty request");
                let busy = b"HTTP/1.0 503 Service Unavailable\r\n\r\n{}";
                stream.write_all(busy).await.unwrap();
            }
        });
        address
    }

    fn site(http: SocketAddr) -> NodeHandle {
        let at = watch::Sender::new(Some(Endpoints { mqtt: http, http }));
        NodeHandle::new(0, at.subscribe(), Handle::current())
    }

    #[tokio::test]
    async fn a_node_that_rejects_every_request_does_not_count_as_serving() {
        let live_node = site(refusing().await).live().unwrap();
        let history = Arc::new(History::new());
        let timeout = Duration::from_millis(100);
        let result =
            retry_until_served(&history, "lamp", &live_node, timeout, || Action::Read).await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("503"), "{error}");
    }

    #[tokio::test]
    async fn the_probe_accepts_a_rejection_but_not_a_timeout() {
        let run_probe = async |http, timeout| {
            let history = Arc::new(History::new());
            let nodes = NodeHandles::new([site(http)]);
            let mut probe = ResponseProbe::new(2, timeout);
            probe.run(&nodes, &history, Duration::ZERO).await
        };

        run_probe(refusing().await, PROBE_TIMEOUT).await.unwrap();
        // The kernel accepts the connections, but nothing reads from them.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let result = run_probe(silent.local_addr().unwrap(), Duration::from_millis(100)).await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("does not answer"), "{error}");
    }
}
