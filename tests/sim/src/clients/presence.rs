//! Records the presence that the cluster reports, in its events and in reads.

use std::sync::Arc;

use umbel_actors::{FleetEventKind, ports::Observer};
use umbel_chaos::history::PresenceRead;
use umbel_core::{
    device::{DeviceRecord, Health, Presence},
    ids::ClientId,
    time::Timestamp,
};

use super::{Clients, MANAGED_DEVICES, ROAMING_DEVICES, client_id, pause};
use crate::{invariants, trace};

impl Observer for Clients {
    fn event(&self, client: &ClientId, event: &FleetEventKind, _: Timestamp) {
        invariants::check_committed(client, event);
        if let FleetEventKind::Presence {
            presence,
            epoch,
            reason,
            ..
        } = event
            && *presence == Presence::Offline.as_str()
            // After a server error, the gateway reports the disconnect before it closes the socket.
            && *reason != "SERVER_ERROR"
            && client.as_str().starts_with("device")
        {
            trace::event(format_args!(
                "{client} is offline in epoch {epoch}: {reason}"
            ));
            trace::count("checked: offline events", 1);
            self.history.edit(|events| {
                let epochs = events.offline.entry(client.to_string()).or_default();
                epochs.entry(*epoch).or_insert_with(trace::now);
            });
        }
    }

    fn record_changed(
        &self,
        _: &ClientId,
        _: Option<&DeviceRecord>,
        _: Option<&DeviceRecord>,
        _: Timestamp,
    ) {
    }

    fn health_changed(&self, _: &ClientId, _: &Health, _: Timestamp) {}
}

pub(super) async fn poll(clients: Arc<Clients>) {
    trace::count("checked: offline events", 0);
    while !clients.is_stopping() {
        read_presence(&clients).await;
        pause(1_000..3_000).await;
    }
}

pub(crate) async fn read_presence(clients: &Clients) {
    for device in MANAGED_DEVICES.into_iter().chain(ROAMING_DEVICES) {
        let started_at = trace::now();
        let view = clients.call(move |node| {
            Box::pin(async move { node.engine.router.client(&client_id(device)).await })
        });
        let view = view.await.and_then(Result::ok).flatten();
        let presence = view.map_or(Presence::Never, |view| view.record.presence);

        let read = PresenceRead {
            device: device.to_owned(),
            time: started_at..trace::now(),
            presence,
        };
        clients.history.edit(|events| {
            events.presence.insert(device.to_owned(), presence);
            events.presence_reads.push(read);
        });
    }
}
