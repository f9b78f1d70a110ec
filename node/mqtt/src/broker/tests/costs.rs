//! Budgets for allocations, socket writes and commits. Other load on the machine cannot change them.

use std::{
    io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::net::UnixStream,
    },
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use tokio::{
    io::{
        AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, Join, ReadHalf, WriteHalf,
    },
    runtime::Builder,
};
use umbel_actors::ports::Outbox;
use umbel_core::{
    message::{Message, Qos},
    time::Timestamp,
};

use super::wire::Node;
use crate::{
    listener::{Stream, serve_stream},
    peer::{ListenerId, Peer, Transport},
};

struct CountedWrites(WriteHalf<DuplexStream>, Arc<AtomicU64>, Option<UnixStream>);

impl Stream for Join<ReadHalf<DuplexStream>, CountedWrites> {
    fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.writer().2.as_ref().map(AsFd::as_fd)
    }
}

impl AsyncWrite for CountedWrites {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

const SUBSCRIBE: &[u8] = b"\x82\x06\0\x01\0\x01t\0";
const PUBLISH: &[u8] = b"\x30\x04\0\x01tx";
pub(super) const SHADOW_UPDATE: &[u8] =
    b"\x32\x3d\0\x1b$aws/things/a/shadow/update\0\x01{\"state\":{\"reported\":{\"a\":1}}}";

async fn exchange(client: &mut DuplexStream, packet: &[u8], response_bytes: usize) {
    client.write_all(packet).await.unwrap();
    client
        .read_exact(&mut [0; 8][..response_bytes])
        .await
        .unwrap();
}

pub(super) async fn connect(node: &Node, id: u8, writes: &Arc<AtomicU64>) -> DuplexStream {
    connect_with_socket(node, id, writes, None).await
}

/// The socket only signals a close. Data stays in memory, so that simulated time can wait for it.
pub(super) async fn connect_with_socket(
    node: &Node,
    id: u8,
    writes: &Arc<AtomicU64>,
    socket: Option<UnixStream>,
) -> DuplexStream {
    let (mut client, server) = tokio::io::duplex(1 << 16);
    let (input, output) = tokio::io::split(server);
    let peer = Peer {
        address: ([127, 0, 0, 1], 1).into(),
        server_address: None,
        listener: ListenerId::new("test"),
        transport: Transport::Tcp,
        certificates: None,
        upgrade: None,
    };
    let stream = tokio::io::join(input, CountedWrites(output, Arc::clone(writes), socket));
    tokio::spawn(serve_stream(stream, peer, Arc::clone(&node.edge)));
    exchange(
        &mut client,
        &[b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01", &[id][..]].concat(),
        4,
    )
    .await;
    client
}

#[test]
fn each_operation_stays_within_its_allocations_writes_and_commits() {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    let (node, writes) = (runtime.block_on(Node::start()), Arc::<AtomicU64>::default());
    // The cheapest run leaves out the growth of tables and background work.
    let cost = |operation: &mut dyn FnMut(u8)| {
        let runs = (b'b'..b'z').map(|run| {
            let before = (writes.load(Ordering::Relaxed), node.log.proposals());
            let allocations = allocation_counter::measure(|| operation(run)).count_total;
            (
                allocations,
                writes.load(Ordering::Relaxed) - before.0,
                node.log.proposals() - before.1,
            )
        });
        runs.min().unwrap()
    };
    let mut open = Vec::new();
    let connects = cost(&mut |id| open.push(runtime.block_on(connect(&node, id, &writes))));
    let mut client = runtime.block_on(connect(&node, b'a', &writes));
    runtime.block_on(exchange(&mut client, SUBSCRIBE, 5));
    let mut packet =
        |packet, response| cost(&mut |_| runtime.block_on(exchange(&mut client, packet, response)));
    let budgets = [
        ("connect", connects, (97, 1, 1)),
        ("ping", packet(&b"\xc0\0"[..], 2), (0, 1, 0)),
        (
            "QoS 1 publish",
            packet(b"\x32\x06\0\x01u\0\x01x", 4),
            (5, 1, 0),
        ),
        ("QoS 0 delivery", packet(PUBLISH, PUBLISH.len()), (6, 1, 0)),
        ("shadow update", packet(SHADOW_UPDATE, 4), (62, 1, 1)),
    ];
    drop(open);
    for (name, used, budget) in budgets {
        assert!(
            used.0 <= budget.0 && (used.1, used.2) == (budget.1, budget.2),
            "{name}: {budgets:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn messages_of_ready_publishers_share_a_write_to_their_subscriber() {
    const PUBLISHERS: usize = 200;
    let (node, writes) = (Node::start().await, Arc::default());
    let mut client = connect(&node, b'a', &writes).await;
    exchange(&mut client, SUBSCRIBE, 5).await;
    let broker = Arc::clone(&node.broker);
    tokio::spawn(async move {
        for broker in std::iter::repeat_n(broker, PUBLISHERS) {
            let message = Message::from_cluster(
                "t".to_owned(),
                "x".into(),
                Qos::AtMostOnce,
                Timestamp::default(),
            );
            tokio::spawn(async move { Outbox::publish(&*broker, Arc::new(message)).await });
        }
    });
    client
        .read_exact(&mut [0; PUBLISHERS * PUBLISH.len()])
        .await
        .unwrap();
    let writes = writes.load(Ordering::Relaxed);
    assert!(writes <= 20, "{writes} writes");
}
