//! Devices with wills that leave in every possible way.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rumqttc::v5::mqttbytes::{
    QoS,
    v5::{Disconnect, DisconnectReasonCode, LastWill, Packet},
};
use tokio::time::timeout;
use umbel_chaos::history::{DeviceConnection, Ending};
use umbel_storage::Reachability;

use super::{
    Clients, client_id,
    connection::{Connection, KEEP_ALIVE_SECONDS, RESPONSE_TIMEOUT},
    managed::ManagedDevice,
    pause,
    queues::WILLS,
};
use crate::trace;

pub(super) async fn run(clients: Arc<Clients>, device: &'static str, is_roaming: bool) {
    let is_persistent = rand::random();
    let managed = (!is_roaming).then(|| ManagedDevice::new(device, is_persistent));
    loop {
        let started_at = trace::now();
        let number = rand::random_range(0..1_000_000_000_u64);
        let will = LastWill::new(WILLS, number.to_string(), QoS::ExactlyOnce, false, None);
        let Some(mut connection) = record_missing_links(
            &clients,
            Box::pin(Connection::open(
                &clients,
                device,
                is_persistent,
                Some(will),
            )),
        )
        .await
        else {
            clients
                .history
                .edit(|events| events.failed_connects.push((device.to_owned(), number)));
            continue;
        };

        let has_rival = has_rival(&clients, device, started_at);
        record_connect(&clients, device, number, &connection, has_rival);
        let lifetime = trace::random_millis(100..if is_roaming { 8_000 } else { 40_000 });
        let leave = async {
            tokio::time::sleep(lifetime).await;
            if clients.is_stopping() {
                std::future::pending::<()>().await;
            }
        };
        let ending = tokio::select! {
            ending = serve(&clients, &mut connection, managed.as_ref()) => ending,
            () = leave => match rand::random_range(0..4) {
                0 => Ending::Disconnect,
                1 => Ending::Drop,
                2 => Ending::Silence,
                _ => Ending::TakeOver,
            },
        };
        trace::event(format_args!(
            "{device} ends connection {number}: {ending:?}"
        ));
        edit(&clients, number, |record| {
            record.ended = Some((trace::now(), ending));
        });
        tokio::spawn(close(Arc::clone(&clients), number, connection, ending));
        if is_roaming && ending != Ending::TakeOver {
            match rand::random_range(0..8) {
                0 => return,
                1 | 2 => pause(0..8_000).await,
                _ => {},
            }
        }
    }
}

fn record_connect(
    clients: &Clients,
    device: &str,
    number: u64,
    connection: &Connection,
    has_rival: bool,
) {
    let gateway = &connection.gateway;
    trace::event(format_args!(
        "{device} opens connection {number} on node {}",
        gateway.id
    ));
    let view = gateway.enter(|| gateway.node.get()?.engine.broker.client(&client_id(device)));
    // If the gateway has already closed this connection, it may still hold an older one.
    let epoch = view
        .and_then(|view| view.connection)
        .filter(|view| view.address == connection.address)
        .map(|view| view.epoch.0);
    if let Some(epoch) = epoch {
        clients.history.record_epoch(device, epoch);
    }
    let record = DeviceConnection {
        device: device.to_owned(),
        number,
        gateway: gateway.id.0,
        epoch,
        keep_alive: Duration::from_secs(KEEP_ALIVE_SECONDS.into()),
        opened_at: trace::now(),
        has_competing_connect: has_rival,
        ended: None,
        closed_at: None,
    };
    clients
        .history
        .edit(|events| events.connections.push(record));
}

fn edit(clients: &Clients, number: u64, change: impl FnOnce(&mut DeviceConnection)) {
    clients.history.edit(|events| {
        events
            .connections
            .iter_mut()
            .find(|record| record.number == number)
            .map(change)
    });
}

async fn close(clients: Arc<Clients>, number: u64, mut connection: Connection, ending: Ending) {
    match ending {
        Ending::Disconnect => {
            connection
                .send(Packet::Disconnect(Disconnect::new(
                    DisconnectReasonCode::NormalDisconnection,
                )))
                .await;
            while connection.read().await.is_some() {}
        },
        Ending::Silence => while connection.read().await.is_some() {},
        // The old connection keeps sending, so only the takeover can close it.
        Ending::TakeOver => while connection.poll().await.is_some() {},
        Ending::Drop | Ending::Failure | Ending::GatewayCrash | Ending::ClosedByGateway => {},
    }
    edit(&clients, number, |record| {
        record.closed_at = Some(trace::now());
    });
}

async fn serve(
    clients: &Clients,
    connection: &mut Connection,
    managed: Option<&ManagedDevice>,
) -> Ending {
    match managed {
        None => while connection.poll().await.is_some() {},
        Some(device) if device.follow(clients, connection).await.is_none() => {
            return Ending::Failure;
        },
        Some(_) => {},
    }
    if connection.gateway.has_crashed() {
        Ending::GatewayCrash
    } else {
        Ending::ClosedByGateway
    }
}

/// Returns whether a node may still have been processing an unanswered CONNECT of the device at `time`.
fn has_rival(clients: &Clients, device: &str, time: Duration) -> bool {
    clients.unanswered.lock().iter().any(|(client, closed_at)| {
        client == device
            && closed_at
                .get()
                .is_none_or(|at| *at + RESPONSE_TIMEOUT > time)
    })
}

/// Records the gateways that some node has no link to during a connect. After a restart, that can be
/// one that no fault has touched.
async fn record_missing_links<T>(
    clients: &Clients,
    mut connect: impl Future<Output = T> + Unpin,
) -> T {
    let (mut missing, mut result) = (BTreeSet::new(), None);
    loop {
        let processes: Vec<_> = clients.processes.lock().values().cloned().collect();
        let peers = processes
            .iter()
            .filter_map(|process| process.node.get())
            .flat_map(|node| node.member.nodes.peers());
        missing.extend(
            peers
                .filter(|peer| peer.reachability != Reachability::Connected)
                .map(|peer| peer.node.0),
        );
        if let Some(result) = result {
            let missing = missing.into_iter().map(|node| (trace::now(), node));
            clients
                .history
                .edit(|events| events.missing_links.extend(missing));
            return result;
        }
        result = timeout(Duration::from_millis(100), &mut connect).await.ok();
    }
}
