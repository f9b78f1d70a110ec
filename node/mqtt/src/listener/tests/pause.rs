//! Timeouts after the node was paused or had no CPU time.

use std::time::Duration;

use futures_util::SinkExt as _;
use tokio::{io::AsyncReadExt as _, net::TcpStream, runtime::Builder, time};
use tokio_tungstenite::tungstenite::Message;

use super::{
    TransportConfig, run,
    tls::{TestCa, dial},
    web::{MQTT, expect, upgrade},
};
use crate::{
    close::CloseCause,
    limits::Limits,
    reason::ProtocolVersion::V311,
    testing::{accepted_connack, connect, eventually, mqtt_handshake},
    transport::{
        tls::{ApplicationProtocol, ClientCertificates},
        websocket::Origins,
    },
};

const CLIENTS: usize = 5;

/// Runs `test` with more sockets than tokio polls at once, like a node with thousands of clients.
fn with_few_events(test: impl Future<Output = ()>) {
    let mut builder = Builder::new_current_thread();
    builder.max_io_events_per_tick(1).enable_all();
    builder.build().unwrap().block_on(test);
}

async fn pause_node() {
    time::pause();
    time::advance(Duration::from_mins(2)).await;
    time::resume();
}

#[test]
fn only_silent_clients_time_out_during_a_pause() {
    with_few_events(async {
        let ca = TestCa::new();
        let certificates = ClientCertificates::Optional(std::sync::Arc::clone(&ca.roots));
        let tls = ca.handle(certificates, ApplicationProtocol::WebSocket);
        let transport = TransportConfig::Wss(tls, Origins::default());
        let running = run(transport, false, Limits::default());
        let connector = ca.client(None, &[b"http/1.1"]);
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            let stream = dial(&running, &connector).await.unwrap();
            let (mut client, _) = Box::pin(upgrade(stream, "/mqtt", &[MQTT])).await.unwrap();
            client
                .send(Message::binary(connect(V311, 60)))
                .await
                .unwrap();
            expect(&mut client, accepted_connack(V311)).await;
            clients.push(client);
        }
        let _silent = clients.pop();
        for client in &mut clients {
            client.send(Message::binary(vec![0xC0, 0])).await.unwrap();
        }
        pause_node().await;
        for client in &mut clients {
            expect(client, &[0xD0, 0]).await;
        }
        eventually("closed", || !running.admission.close_causes().is_empty()).await;
        assert_eq!(
            running.admission.close_causes(),
            [CloseCause::KeepAliveTimeout]
        );
    });
}

#[test]
fn clients_that_read_during_a_pause_are_not_stalled() {
    const BYTES: usize = 32 << 20;
    with_few_events(async {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            let running = run(TransportConfig::Tcp, false, Limits::default());
            let mut client = TcpStream::connect(running.address).await.unwrap();
            mqtt_handshake(&mut client, V311, 0).await;
            running.admission.deliver(BYTES);
            client.peek(&mut [0]).await.unwrap();
            clients.push((running, client, BYTES));
        }
        let mut buffer = vec![0; BYTES];
        for (_, client, unread) in &mut clients {
            while let Ok(count @ 1..) = client.try_read(&mut buffer[..*unread]) {
                *unread -= count;
            }
        }
        pause_node().await;
        for (running, client, unread) in &mut clients {
            client.read_exact(&mut buffer[..*unread]).await.unwrap();
            assert_eq!(running.admission.close_causes(), []);
        }
    });
}
