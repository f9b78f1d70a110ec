//! Workers that update and read shadows through the API of any node, and find out how long a shard does not serve.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use rand::{Rng, rngs::StdRng};
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use umbel_testbed::http;

use crate::{
    history::{Action, History, Operation, Outcome},
    seeds::{Concern, stream},
    site::{Site, Sites, Up},
    worker::device,
};

/// Longest wait for an answer: what is not known by then is unknown.
const PATIENCE: Duration = Duration::from_secs(2);
/// Rest between two requests: the machine has other things to do.
const PACE: Duration = Duration::from_millis(15);

/// The markers of updates after the last fault are above this, and apart from those of all workers.
pub(super) const LAST_MARKERS: u64 = 1 << 61;
/// The same for [`DueUpdates`].
const DUE_MARKERS: u64 = 1 << 62;
/// A node gives an update up after eight seconds, and may have to wait for the one before it.
pub(super) const DUE_WITHIN: Duration = Duration::from_secs(20);

/// One worker.
pub(super) struct Caller {
    device: String,
    history: Arc<History>,
    rng: StdRng,
    lane: u64,
    count: u64,
    last_version: u64,
}

impl Caller {
    /// Worker `n`; its device is one that an MQTT worker has, too, where there are as many.
    pub(super) fn new(n: u16, devices: u16, seed: u64, history: Arc<History>) -> Self {
        Self {
            device: device(n, devices),
            history,
            rng: stream(seed, Concern::Caller(n)),
            // Apart from the lanes of MQTT workers.
            lane: 1 << 60 | u64::from(n) << 32,
            count: 0,
            last_version: 0,
        }
    }

    /// Works until told to stop.
    pub(super) async fn work(mut self, sites: Sites, stop: watch::Receiver<bool>) -> Result<()> {
        while !*stop.borrow() {
            let up = sites.any(&mut self.rng).await?;
            let action = match self.rng.random_range(0..10) {
                0..2 => Action::Read,
                draw => {
                    self.count += 1;
                    let expected = (draw < 4 && self.last_version > 0).then_some(self.last_version);
                    Action::Update {
                        marker: self.lane | self.count,
                        expected,
                    }
                },
            };
            let outcome = step(&self.history, &self.device, action, &up).await?;
            if let Outcome::Ok { version, .. } = outcome {
                self.last_version = version;
            }
            sleep(PACE).await;
        }
        Ok(())
    }
}

/// Asks again and again until it is done; fails if it is not `within` this time.
pub(super) async fn until_served(
    history: &Arc<History>,
    device: &str,
    up: &Up,
    within: Duration,
    mut action: impl FnMut() -> Action,
) -> Result<()> {
    let began = Instant::now();
    loop {
        let outcome = step(history, device, action(), up).await?;
        // Whether a shadow may be missing is for the oracle to say.
        if matches!(outcome, Outcome::Ok { .. } | Outcome::Missing) {
            return Ok(());
        }
        ensure!(
            began.elapsed() < within,
            "node {} does not serve {device} within {within:?}: {outcome:?}",
            up.node
        );
        sleep(PACE).await;
    }
}

/// Updates that have to be answered although they may not succeed: a refusal is an answer, silence is none.
pub(super) struct DueUpdates {
    devices: u16,
    within: Duration,
    count: u64,
}

impl DueUpdates {
    pub(super) const fn new(devices: u16, within: Duration) -> Self {
        Self {
            devices,
            within,
            count: 0,
        }
    }

    /// One update for each device and node at a time, again and again for as long as this lasts.
    pub(super) async fn ask(
        &mut self,
        sites: &Sites,
        history: &Arc<History>,
        lasts: Duration,
    ) -> Result<()> {
        let began = Instant::now();
        loop {
            let mut all = Vec::new();
            for up in sites.iter().filter_map(Site::here) {
                for n in 0..self.devices {
                    self.count += 1;
                    let marker = DUE_MARKERS | self.count;
                    all.push(answered(
                        history,
                        device(n, self.devices),
                        up.clone(),
                        self.within,
                        marker,
                    ));
                }
            }
            // All of them to their end, for the history.
            join_all(all).await.into_iter().collect::<Result<()>>()?;
            if began.elapsed() >= lasts {
                return Ok(());
            }
            sleep(PACE).await;
        }
    }
}

async fn answered(
    history: &Arc<History>,
    device: String,
    up: Up,
    within: Duration,
    marker: u64,
) -> Result<()> {
    let action = Action::Update {
        marker,
        expected: None,
    };
    let answer = request(history, &device, action, &up, within).await?;
    ensure!(
        answer.is_some(),
        "node {} does not answer an update of {device} within {within:?}",
        up.node
    );
    Ok(())
}

/// A request whose lost answer is an unknown outcome.
async fn step(history: &Arc<History>, device: &str, action: Action, up: &Up) -> Result<Outcome> {
    let answer = request(history, device, action, up, PATIENCE).await?;
    Ok(answer.unwrap_or(Outcome::Unknown))
}

/// One request and its place in the history; none where no answer came, or a broken one.
async fn request(
    history: &Arc<History>,
    device: &str,
    action: Action,
    up: &Up,
    within: Duration,
) -> Result<Option<Outcome>> {
    let began = history.now();
    let (server, asked, of) = (up.endpoints.http, action.clone(), device.to_owned());
    let answer = async move { timeout(within, ask(server, &of, &asked)).await };
    let outcome = up.run(answer).await?.ok().and_then(Result::ok);
    let operation = Operation {
        action,
        began,
        ended: history.now(),
        outcome: outcome.clone().unwrap_or(Outcome::Unknown),
        node: up.node,
    };
    history.operation(device, operation);
    Ok(outcome)
}

async fn ask(server: std::net::SocketAddr, device: &str, action: &Action) -> Result<Outcome> {
    let path = format!("/api/v1/devices/{device}/shadows/$classic");
    let answer = match action {
        Action::Read => http::ask(server, "GET", &path, &[], b"").await?,
        Action::Update { marker, expected } => {
            let body = json!({ "reported": { "marker": marker } }).to_string();
            let tag = expected.map(|version| format!("\"{version}\""));
            let mut headers = vec![("content-type", "application/merge-patch+json")];
            if let Some(tag) = &tag {
                headers.push(("if-match", tag));
            }
            http::ask(server, "PATCH", &path, &headers, body.as_bytes()).await?
        },
    };
    let (status, body) = (answer.status, answer.json());
    let version = body.get("version").and_then(Value::as_u64);
    let marker = body.pointer("/reported/marker").and_then(Value::as_u64);
    Ok(match (status, version) {
        (200 | 201, Some(version)) => Outcome::Ok { version, marker },
        (404, _) => Outcome::Missing,
        (409 | 412, _) => Outcome::Conflict,
        // A server fault does not say whether the write happened.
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
    use crate::site::Site;

    /// A node that answers every request with 503.
    async fn refusing() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let asked = stream.read(&mut request).await.unwrap();
                assert!(asked > 0, "nothing was asked");
                let busy = b"HTTP/1.0 503 Service Unavailable\r\n\r\n{}";
                stream.write_all(busy).await.unwrap();
            }
        });
        http
    }

    fn site(http: SocketAddr) -> Site {
        let at = watch::Sender::new(Some(Endpoints { mqtt: http, http }));
        Site::new(0, at.subscribe(), Handle::current())
    }

    #[tokio::test]
    async fn a_node_that_only_refuses_does_not_pass_for_one_that_serves() {
        let up = site(refusing().await).here().unwrap();
        let history = Arc::new(History::new());
        let within = Duration::from_millis(100);
        let served = until_served(&history, "lamp", &up, within, || Action::Read).await;
        let error = served.unwrap_err().to_string();
        assert!(error.contains("503"), "{error}");
    }

    #[tokio::test]
    async fn a_refusal_is_an_answer_and_silence_is_none() {
        let ask = async |http, within| {
            let history = Arc::new(History::new());
            let sites = Sites::new([site(http)]);
            let mut due = DueUpdates::new(2, within);
            due.ask(&sites, &history, Duration::ZERO).await
        };
        ask(refusing().await, DUE_WITHIN).await.unwrap();
        // Connections are taken by the system, and nobody reads what comes.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let asked = ask(silent.local_addr().unwrap(), Duration::from_millis(100)).await;
        let error = asked.unwrap_err().to_string();
        assert!(error.contains("does not answer"), "{error}");
    }
}
