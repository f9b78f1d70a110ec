//! A proxy that simulates a one-way partition: traffic stops, but connections stay open.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};
use umbel_core::ids::NodeId;

type Route = (NodeId, NodeId);

#[derive(Default)]
pub(super) struct Net {
    cuts: watch::Sender<BTreeSet<Route>>,
    listens: Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>,
    ways: BTreeMap<Route, SocketAddr>,
    proxies: JoinSet<()>,
    accepted: Arc<Mutex<usize>>,
}

impl Net {
    pub(super) fn listens(&self, node: NodeId, address: SocketAddr) {
        self.listens.lock().insert(node, address);
    }

    /// Returns the proxy address that `from` uses to reach `to`.
    pub(super) async fn proxy_address(&mut self, from: NodeId, to: NodeId) -> SocketAddr {
        if let Some(address) = self.ways.get(&(from, to)) {
            return *address;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        self.ways.insert((from, to), address);
        let (listen_addresses, cuts) = (Arc::clone(&self.listens), self.cuts.subscribe());
        let accepted = Arc::clone(&self.accepted);
        self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                *accepted.lock() += 1;
                let target = listen_addresses.lock().get(&to).copied().unwrap();
                let Ok(upstream) = TcpStream::connect(target).await else {
                    continue;
                };
                connections.spawn(carry(client, upstream, (from, to), cuts.clone()));
            }
        });
        address
    }

    /// Total number of accepted connections.
    pub(super) fn connections(&self) -> usize {
        *self.accepted.lock()
    }

    pub(super) fn cut(&self, from: NodeId, to: NodeId) {
        self.cuts.send_if_modified(|cuts| cuts.insert((from, to)));
    }

    pub(super) fn heal(&self) {
        self.cuts.send_modify(BTreeSet::clear);
    }
}

async fn carry(
    client: TcpStream,
    upstream: TcpStream,
    (from, to): Route,
    cuts: watch::Receiver<BTreeSet<Route>>,
) {
    let (client_reader, client_writer) = client.into_split();
    let (upstream_reader, upstream_writer) = upstream.into_split();
    tokio::select! {
        () = pump(client_reader, upstream_writer, (from, to), cuts.clone()) => {},
        () = pump(upstream_reader, client_writer, (to, from), cuts) => {},
    }
}

async fn pump(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    route: Route,
    mut cuts: watch::Receiver<BTreeSet<Route>>,
) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let Ok(length @ 1..) = reader.read(&mut buffer).await else {
            return;
        };
        if cuts.wait_for(|cuts| !cuts.contains(&route)).await.is_err() {
            return;
        }
        if writer.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}
