//! The driver over in-memory streams, in paused time.

mod flow;
mod mass_disconnect;
mod opening;
mod order;
mod time;

use std::{net::SocketAddr, sync::Arc};

use tokio::{io::DuplexStream, task::JoinHandle};

use super::{ConnectionTask, Stream, open};
use crate::{
    edge::ServerContext,
    limits::Limits,
    peer::{ListenerId, Peer, Transport},
    testing::TestAdmission,
};

impl Stream for DuplexStream {}

fn peer() -> Peer {
    Peer {
        address: SocketAddr::from(([127, 0, 0, 1], 1)),
        server_address: None,
        listener: ListenerId::new("test"),
        transport: Transport::Tcp,
        certificates: None,
        upgrade: None,
    }
}

/// Serves one stream.
fn serve<S: Stream>(edge: &Arc<ServerContext<TestAdmission>>, stream: S) -> JoinHandle<()> {
    let peer = peer();
    let admitted = edge
        .half_open
        .admit(Some(peer.address.ip()))
        .expect("below the limit");
    let permit = Arc::clone(&edge.connection_permits)
        .try_acquire_owned()
        .expect("below the limit");
    let opening = Box::pin(open(stream, peer, Arc::clone(edge), admitted));
    tokio::spawn(ConnectionTask::new(opening, permit))
}

/// A client, and the task that serves it.
struct Served {
    client: DuplexStream,
    admission: TestAdmission,
    edge: Arc<ServerContext<TestAdmission>>,
    task: JoinHandle<()>,
}

fn served() -> Served {
    served_with(Limits::default(), 1 << 20)
}

fn served_with(limits: Limits, buffer: usize) -> Served {
    let admission = TestAdmission::default();
    let edge = admission.server_context(limits);
    let (client, server) = tokio::io::duplex(buffer);
    let task = serve(&edge, server);
    Served {
        client,
        admission,
        edge,
        task,
    }
}
