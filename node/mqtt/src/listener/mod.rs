//! MQTT listeners: accept loops, connection limits, handshakes and shutdown.

mod accept;
mod close_pacer;
mod coalescing;
mod config;
mod connect_pacer;
mod half_open;
mod handshakes;
mod hangups;
mod queue;
mod read_groups;
mod registry;

#[cfg(test)]
mod tests;

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::join;
use thiserror::Error;
use tokio::{net::TcpSocket, task::JoinHandle, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use umbel_core::supervision::critical;

use self::accept::{AcceptLoop, Admit};
pub use self::{
    accept::Acceptor,
    config::{ListenerConfig, TransportConfig},
};
pub(crate) use self::{
    connect_pacer::ConnectPacer,
    half_open::{HalfOpen, HalfOpenSlot, IdleTimer},
    read_groups::ReadHandle,
    registry::{Registry, SlotIndex},
};
pub use crate::connection::Stream;
use crate::{
    admission::BrokerAdmission,
    connection::{ConnectionTask, open},
    driver::Admission,
    edge::ServerContext,
    peer::{ListenerId, Peer},
};

/// A listener could not bind its address.
#[derive(Debug, Error)]
#[error("listener {listener} cannot listen on {address}")]
pub struct ListenError {
    pub listener: ListenerId,
    pub address: SocketAddr,
    #[source]
    pub source: io::Error,
}

/// The running listeners of a node and all their connections.
pub struct Listeners<G> {
    context: Arc<ServerContext<G>>,
    addresses: Vec<(ListenerId, SocketAddr)>,
    configs: Vec<ListenerConfig>,
    loops: Vec<JoinHandle<()>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl<G: Admission> Listeners<G> {
    /// Binds every listener, then accepts on all of them. If one cannot be bound, none accepts.
    pub fn start(
        configs: Vec<ListenerConfig>,
        context: &Arc<ServerContext<G>>,
    ) -> Result<Self, ListenError> {
        let mut bound_sockets = Vec::with_capacity(configs.len());
        for config in configs {
            let to_error = |source| ListenError {
                listener: config.id.clone(),
                address: config.bind,
                source,
            };
            let listener = listen(config.bind).map_err(to_error)?;
            let address = listener.local_addr().map_err(to_error)?;
            bound_sockets.push((config, listener, address));
        }

        let mut listeners = Self {
            context: Arc::clone(context),
            addresses: Vec::new(),
            configs: Vec::new(),
            loops: Vec::new(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        };
        for (config, listener, address) in bound_sockets {
            let transport = config.transport.transport().label();
            tracing::info!(listener = %config.id, transport, %address, "listening");
            listeners.addresses.push((config.id.clone(), address));
            listeners.configs.push(config.clone());
            listeners.start_loop(config, listener, AcceptLoop::admit_socket);
        }

        let task_context = Arc::clone(context);
        let cancellation = listeners.stop.clone();
        listeners
            .loops
            .push(tokio::spawn(critical("mqtt_hangups", async move {
                let registry = &task_context.registry;
                cancellation
                    .run_until_cancelled(join(registry.watch_hangups(), registry.pace_closes()))
                    .await;
            })));
        Ok(listeners)
    }

    fn start_loop<A: Acceptor>(
        &mut self,
        config: ListenerConfig,
        acceptor: A,
        admit: Admit<G, A::Stream>,
    ) {
        let accept_loop = AcceptLoop {
            config,
            context: Arc::clone(&self.context),
            tasks: self.tasks.clone(),
            stop: self.stop.clone(),
        };
        self.loops.push(tokio::spawn(critical(
            "mqtt_listener",
            accept_loop.run(acceptor, admit),
        )));
    }

    /// Lets a TCP or TLS listener also accept streams that need no file descriptor, and raises the
    /// connection limit to `connections_max`. Call it at most once. Returns the listener's address,
    /// or `None` if there is no such listener.
    pub fn attach(
        &mut self,
        listener: &str,
        acceptor: impl Acceptor,
        connections_max: usize,
    ) -> Option<SocketAddr> {
        let config = self.configs.iter().find(|config| {
            config.id.as_str() == listener
                && matches!(
                    config.transport,
                    TransportConfig::Tcp | TransportConfig::Tls(_)
                )
        })?;
        self.start_loop(config.clone(), acceptor, AcceptLoop::admit_stream);

        let extra_permits = connections_max.saturating_sub(self.context.limits.connections_max);
        self.context.connection_permits.add_permits(extra_permits);
        self.address(listener)
    }

    /// Returns the bound address of a listener.
    pub fn address(&self, listener: &str) -> Option<SocketAddr> {
        let entry = self
            .addresses
            .iter()
            .find(|(id, _)| id.as_str() == listener);
        entry.map(|(_, address)| *address)
    }

    /// Every listener and where it listens.
    pub fn addresses(&self) -> &[(ListenerId, SocketAddr)] {
        &self.addresses
    }

    /// Stops accepting and disconnects all clients (MQTT 5: 0x8B), spread over `drain_period`. Then waits
    /// up to `close_timeout` for their sessions to close.
    pub async fn drain(self, drain_period: Duration, close_timeout: Duration) {
        self.stop.cancel();
        for accept_loop in self.loops {
            // A loop that panicked has stopped too.
            drop(accept_loop.await);
        }
        self.context.half_open.clear();

        let open_connections = self.context.open_connections();
        tracing::info!(
            open = open_connections,
            window_secs = drain_period.as_secs(),
            "draining connections"
        );
        self.context.registry.drain(drain_period).await;

        self.tasks.close();
        if timeout(close_timeout, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                left = self.tasks.len(),
                "timed out waiting for connections to close"
            );
        }
    }
}

/// Starts the listeners of a node. Not generic, so that the connection loop is compiled in this crate, at full optimization.
#[inline(never)]
pub fn start(
    configs: Vec<ListenerConfig>,
    context: &Arc<ServerContext<BrokerAdmission>>,
) -> Result<Listeners<BrokerAdmission>, ListenError> {
    Listeners::start(configs, context)
}

/// Serves a client whose stream needs no handshake, as in the simulation.
pub async fn serve_stream(
    stream: impl Stream,
    peer: Peer,
    context: Arc<ServerContext<BrokerAdmission>>,
) {
    let permit = Arc::clone(&context.connection_permits).try_acquire_owned();
    let half_open = context.half_open.admit(Some(peer.address.ip()));
    if let (Ok(permit), Some(half_open)) = (permit, half_open) {
        ConnectionTask::new(Box::pin(open(stream, peer, context, half_open)), permit).await;
    }
}

impl<G> fmt::Debug for Listeners<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listeners")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

/// Opens a listening socket with the longest accept queue that the kernel allows.
pub fn listen(address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(queue::BACKLOG.into())
}
