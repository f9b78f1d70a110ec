//! Clients that leave a delayed will and an expiring session. Whichever node owns their shard must
//! run both timers on time.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rand::random_range;
use rumqttc::v5::mqttbytes::{
    QoS,
    v5::{LastWill, LastWillProperties},
};
use umbel_actors::Refused;
use umbel_core::device::{DeviceRecord, Link};

use super::{
    Clients, client_id,
    connection::{Connection, SessionOptions},
    pause,
};
use crate::trace;

/// The time for which a timer may be overdue in a healthy cluster. Covers clock drift and one retry.
const DELAY_MAX: Duration = Duration::from_secs(3);

pub(super) async fn run(clients: Arc<Clients>, id: &'static str) {
    trace::count("checked: timers after a shard move", 0);
    while !clients.is_stopping() {
        let expiry = random_range(6..18);
        let properties = LastWillProperties {
            delay_interval: Some(random_range(3..=expiry)),
            payload_format_indicator: None,
            message_expiry_interval: None,
            content_type: None,
            response_topic: None,
            correlation_data: None,
            user_properties: Vec::new(),
        };
        let options = SessionOptions {
            is_mqtt311: false,
            expiry_seconds: Some(expiry),
            will: Some(LastWill::new(
                "delayed",
                "",
                QoS::AtLeastOnce,
                false,
                Some(properties),
            )),
        };
        if Connection::open_with(&clients, id, options).await.is_some() {
            watch(&clients, id).await;
        }
    }
}

/// Polls the client's record until its session has ended.
async fn watch(clients: &Clients, id: &'static str) {
    // The epoch of the closed connection, and a time by which it was closed.
    let mut closed = None;
    let mut overdue_since = None;
    loop {
        pause(300..700).await;
        let Ok(record) = read_record(clients, id).await else {
            overdue_since = None;
            continue;
        };
        let Some((record, session)) = record
            .as_ref()
            .and_then(|record| Some((record, record.session.as_ref()?)))
        else {
            break;
        };
        if !matches!(session.link, Link::Down { .. }) {
            continue;
        }

        let now = trace::now();
        closed.take_if(|(epoch, _)| *epoch != session.epoch);
        let (_, closed_at) = *closed.get_or_insert((session.epoch, now));
        let unsent = record.pending_wills.iter().find(|pending| !pending.sent);
        let (timer, seconds) = unsent.map_or(("session expiry", session.expiry), |pending| {
            ("will", pending.will.delay_seconds)
        });
        let due_at = closed_at + Duration::from_secs(seconds.into());

        // A jump of the clocks shifts the timers.
        let is_overdue = now > due_at
            && !clients.has_clock_jumped.load(Ordering::Relaxed)
            && clients
                .history
                .edit(|events| events.is_fault_free(now..now));
        overdue_since = is_overdue.then(|| overdue_since.unwrap_or(now));
        if overdue_since.is_some_and(|since| now > since + DELAY_MAX) {
            return trace::violation(format_args!(
                "G12: the {timer} of {id} was due at {due_at:?}"
            ));
        }
    }

    let has_moved = closed.is_some_and(|(_, closed_at)| {
        let history = &clients.history;
        history.edit(|events| events.owner_changes.iter().any(|at| *at > closed_at))
    });
    trace::count("checked: timers after a shard move", has_moved.into());
}

/// Fails unless all shards are loaded, because timers wait for that.
async fn read_record(
    clients: &Clients,
    id: &'static str,
) -> Result<Option<Arc<DeviceRecord>>, Refused> {
    let record = clients.call(move |node| {
        Box::pin(async move {
            let router = &node.engine.router;
            router.counts().await?;
            let view = router.client(&client_id(id)).await?;
            Ok(view.map(|view| view.record))
        })
    });
    record.await.unwrap_or(Err(Refused::Unavailable))
}
