//! A fleet that drops at once.

use std::time::Duration;

use tokio::{
    io::{AsyncWriteExt as _, duplex},
    time::timeout,
};

use super::serve;
use crate::{
    close::CloseCause,
    limits::Limits,
    listener::Listeners,
    reason::ProtocolVersion::V311,
    testing::{Event, TestAdmission, mqtt_handshake},
};

#[tokio::test(start_paused = true)]
async fn a_ping_overtakes_a_mass_disconnect_and_every_session_still_ends() {
    const LOST: usize = 600;
    let admission = TestAdmission::default();
    let edge = admission.server_context(Limits::default());
    let _listeners = Listeners::start(Vec::new(), &edge).unwrap();
    let mut clients = Vec::new();
    let mut tasks = Vec::new();
    for _ in 0..=LOST {
        let (mut client, server) = duplex(64);
        tasks.push(serve(&edge, server));
        mqtt_handshake(&mut client, V311, 0).await;
        clients.push(client);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;

    let mut survivor = clients.pop().unwrap();
    drop(clients);
    survivor.write_all(&[0xC0, 0]).await.unwrap();
    for task in tasks.drain(..LOST) {
        timeout(Duration::from_secs(1), task)
            .await
            .unwrap()
            .unwrap();
    }

    let events = admission.events();
    let closed_after_ping = events
        .iter()
        .rev()
        .position(|event| matches!(event, Event::Packet(_)));
    assert!(closed_after_ping > Some(LOST / 2), "{closed_after_ping:?}");
    assert_eq!(admission.close_causes(), [CloseCause::ConnectionLost; LOST]);
}
