//! Devices with wills that leave in every possible way, follow their shadows and run commands.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rumqttc::v5::mqttbytes::{
    QoS,
    v5::{Disconnect, DisconnectReasonCode, LastWill, Packet},
};
use serde_json::Value;
use tokio::time::timeout;
use umbel_chaos::history::{DeviceConnection, Ending};
use umbel_core::{
    catalog::Catalog,
    device::Presence,
    ids::ClientId,
    rollouts::execution::{Delivery, Invocation, Request},
};
use umbel_storage::Reachability;

use super::{
    Clients, MANAGED_DEVICES, ROAMING_DEVICES,
    connection::{Connection, KEEP_ALIVE_SECONDS, RESPONSE_TIMEOUT},
    pause,
    queues::WILLS,
};
use crate::trace;

pub(super) async fn run(clients: Arc<Clients>, device: &'static str, is_roaming: bool) {
    let (is_persistent, mut has_rival) = (rand::random(), false);
    loop {
        let began = trace::now();
        let number = rand::random_range(0..1_000_000_000_u64);
        let will = LastWill::new(WILLS, number.to_string(), QoS::AtLeastOnce, false, None);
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
            has_rival |= trace::now() >= began + RESPONSE_TIMEOUT;
            clients
                .history
                .edit(|events| events.failed_connects.push((device.to_owned(), number)));
            continue;
        };

        record_connect(&clients, device, number, &connection, has_rival);
        let lifetime = trace::random_millis(100..if is_roaming { 8_000 } else { 40_000 });
        let leave = async {
            tokio::time::sleep(lifetime).await;
            if clients.is_stopping() {
                std::future::pending::<()>().await;
            }
        };
        let ending = tokio::select! {
            ending = serve(&clients, device, &mut connection, is_roaming) => ending,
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
    if let Some(open) = view.and_then(|view| view.connection) {
        clients.history.epoch(device, open.epoch.0);
    }
    let record = DeviceConnection {
        device: device.to_owned(),
        number,
        gateway: gateway.id.0,
        keep_alive: Duration::from_secs(KEEP_ALIVE_SECONDS.into()),
        opened: trace::now(),
        has_rival,
        ended: None,
        closed: None,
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
        Ending::Drop | Ending::Failure | Ending::GatewayCrash => {},
    }
    edit(&clients, number, |record| {
        record.closed = Some(trace::now());
    });
}

async fn serve(
    clients: &Clients,
    device: &str,
    connection: &mut Connection,
    is_roaming: bool,
) -> Ending {
    if is_roaming {
        while connection.poll().await.is_some() {}
    } else {
        let subscribed = follow(clients, device, connection).await;
        if subscribed.is_none() {
            return Ending::Failure;
        }
    }
    if connection.gateway.has_crashed() {
        Ending::GatewayCrash
    } else {
        Ending::Failure
    }
}

/// Subscribes, reads the shadow, and handles deltas and commands until the connection closes.
/// Returns `None` if the device gives up earlier.
async fn follow(clients: &Clients, device: &str, connection: &mut Connection) -> Option<()> {
    let shadow = format!("$aws/things/{device}/shadow");
    let commands = format!("$aws/commands/things/{device}/executions/");
    let filters = [
        format!("{shadow}/update/delta"),
        format!("{shadow}/get/+"),
        format!("{commands}+/request/#"),
    ];
    connection.subscribe(&filters).await?;
    let (token, mut has_shadow) = (rand::random::<u64>().to_string(), false);
    connection
        .publish(
            &format!("{shadow}/get"),
            format!(r#"{{"clientToken":"{token}"}}"#),
        )
        .await?;
    loop {
        let next = connection.message();
        let message = if has_shadow {
            next.await
        } else {
            timeout(RESPONSE_TIMEOUT, next).await.ok()?
        };
        let Some(message) = message else {
            return Some(());
        };
        let topic = String::from_utf8_lossy(&message.topic);
        if let Some((id, _)) = topic
            .strip_prefix(&commands)
            .and_then(|rest| rest.split_once('/'))
        {
            clients
                .history
                .edit(|events| events.deliveries(device).received.extend(id.parse::<u64>()));
            connection
                .publish(
                    &format!("{commands}{id}/response/json"),
                    r#"{"status":"SUCCEEDED"}"#.to_owned(),
                )
                .await;
            continue;
        }
        let body: Value = serde_json::from_slice(&message.payload).ok()?;
        let is_response = body
            .get("clientToken")
            .is_some_and(|found| *found == *token);
        if is_response && body.get("code").is_some_and(|code| code != 404) {
            return None;
        }
        has_shadow |= is_response;
        if is_response || topic.ends_with("/delta") {
            let version = body.get("version").and_then(Value::as_u64).unwrap_or(0);
            clients.history.edit(|events| {
                let known = events.followed.entry(device.to_owned()).or_default();
                *known = version.max(*known);
            });
        }
    }
}

pub(super) async fn send_commands(clients: Arc<Clients>, device: &'static str) {
    clients
        .history
        .edit(|events| events.followed.insert(device.to_owned(), 0));
    for number in 1_u64.. {
        pause(0..4_000).await;
        let is_last = clients.is_stopping();
        let name = |text: &str| text.parse().expect("a name");
        let invocation = Invocation {
            command: Catalog::default().command(&name("reboot"), None),
            delivery: Delivery::UntilAnswered,
            expires: Duration::from_hours(24),
            timeout: None,
            by: String::new(),
            annotations: String::new(),
        };
        let request = Request::Invoke(name(&number.to_string()), Box::new(invocation));
        let response = clients.call(move |node| {
            Box::pin(async move {
                node.engine
                    .router
                    .executions()?
                    .request(&client_id(device), request)
                    .await
            })
        });
        if let Some(Ok(Ok(_))) = response.await {
            clients
                .history
                .edit(|events| events.deliveries(device).acknowledged.push(number));
            if is_last {
                return;
            }
        }
    }
}

/// Has the effect of a new subscription. A command that a full queue has dropped is sent again only then.
pub(crate) async fn resubscribe(clients: &Clients) {
    for device in MANAGED_DEVICES {
        clients
            .call(move |node| {
                Box::pin(async move {
                    node.engine
                        .router
                        .executions()?
                        .request(&client_id(device), Request::Listening)
                        .await
                })
            })
            .await;
    }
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
                .filter(|peer| peer.reach != Reachability::Connected)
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

/// Records whether the cluster reports each device as online or offline.
pub(crate) async fn read_presence(clients: &Clients) {
    for device in MANAGED_DEVICES.into_iter().chain(ROAMING_DEVICES) {
        let view = clients.call(move |node| {
            Box::pin(async move { node.engine.router.client(&client_id(device)).await })
        });
        let view = view.await.and_then(Result::ok).flatten();
        let presence = view.map_or(Presence::Never, |view| view.record.presence);
        clients
            .history
            .edit(|events| events.presence.insert(device.to_owned(), presence));
    }
}

fn client_id(device: &str) -> ClientId {
    ClientId::parse(device).expect("a valid ID")
}
