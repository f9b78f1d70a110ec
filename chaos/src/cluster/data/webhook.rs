//! The destination of the sink: an HTTP server that can simulate an outage.

use std::{
    collections::BTreeSet,
    net::{self, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use umbel_testbed::free_addresses;

use super::writer::key;
use crate::cluster::nodes::Nodes;

#[derive(Default)]
struct State {
    is_up: bool,
    received: BTreeSet<String>,
}

/// Runs until the process exits.
#[derive(Clone)]
pub(super) struct Webhook {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Webhook {
    pub(super) fn start(nodes: &Nodes) -> Result<Self> {
        let mut listeners = Vec::new();
        if let Some(network) = &nodes.network {
            // All nodes use one URL, so the port must be free in every namespace.
            let [address] = free_addresses()?;
            for namespace in network.nodes() {
                listeners.push(namespace.inside(|| net::TcpListener::bind(address))??);
            }
        } else {
            listeners.push(net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?);
        }

        let webhook = Self {
            address: listeners.first().context("no node")?.local_addr()?,
            state: Arc::default(),
        };

        for listener in listeners {
            listener.set_nonblocking(true)?;
            let listener = TcpListener::from_std(listener)?;
            let webhook = webhook.clone();
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(webhook.clone().serve(BufReader::new(stream)));
                }
            });
        }
        Ok(webhook)
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    pub(super) fn set_available(&self, is_up: bool) {
        self.state().is_up = is_up;
    }

    /// Returns the keys of the accepted reports.
    pub(super) fn received(&self) -> BTreeSet<String> {
        self.state().received.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn serve(self, mut stream: BufReader<TcpStream>) -> Result<()> {
        loop {
            let mut line = String::new();
            let mut body = Vec::new();
            while line != "\r\n" {
                line.clear();
                ensure!(
                    stream.read_line(&mut line).await? > 0,
                    "the node disconnected"
                );
                if let Some(length) = line.to_lowercase().strip_prefix("content-length:") {
                    body.resize(length.trim().parse()?, 0);
                }
            }
            stream.read_exact(&mut body).await?;

            let status = self.accept(&serde_json::from_slice(&body)?);
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await?;
        }
    }

    /// Returns the status of the response.
    fn accept(&self, event: &Value) -> &'static str {
        let mut state = self.state();
        if !state.is_up {
            return "503 Service Unavailable";
        }
        let device = event.pointer("/data/device").and_then(Value::as_str);
        let n = event.pointer("/data/metrics/n").and_then(Value::as_f64);
        state
            .received
            .extend(device.zip(n).map(|(device, n)| key(device, n)));
        "200 OK"
    }
}
