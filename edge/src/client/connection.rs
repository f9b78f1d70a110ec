//! Maintains the MQTT connection. Sessions are clean, so the device fetches what it may have missed after each connect.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    commands, jobs, renewal, shadow,
    shared::{PendingFetch, Shared, State},
};
use crate::{Error, Result, address::Broker, certificate::Chain, mqtt::MqttConnection};

/// A shorter connection counts as a failure, so that two devices with the same ID back off instead of evicting each other in a
/// loop.
const STABLE_AFTER: Duration = Duration::from_secs(30);

pub(super) fn run(shared: &Arc<Shared>) {
    let Some(broker) = &shared.access.broker else {
        return;
    };

    let mut backoff = shared.settings.backoff;
    loop {
        let error = match connect(shared, broker) {
            Ok(connection) => {
                let connected_at = Instant::now();
                let error = serve(shared, connection);
                if connected_at.elapsed() >= STABLE_AFTER {
                    backoff.reset();
                }
                error
            },
            Err(error) => error,
        };

        if !shared.sleep(Duration::ZERO) {
            return;
        }

        let error = error.to_string();
        let has_changed = |previous: Option<&String>| previous != Some(&error);
        if shared.state.with(|state| {
            !state.should_reconnect && has_changed(state.status.connection_error.as_ref())
        }) {
            tracing::warn!("{error}");
        }
        shared.update_status(|status| status.set_connection(Err(error)));

        let should_reconnect = |state: &mut State| std::mem::take(&mut state.should_reconnect);
        if !shared.wait_until(backoff.next_delay(None), should_reconnect) {
            return;
        }
    }
}

/// Connects, with the renewed certificate if there is one. That certificate replaces the old one as soon as it works.
fn connect(shared: &Arc<Shared>, broker: &Broker) -> Result<Arc<MqttConnection>> {
    if let Some(renewed_chain) = renewal::pending_certificate(shared) {
        match open(shared, broker, Some(&renewed_chain)) {
            Ok(connection) => {
                // If this fails, the next connect still finds the renewed certificate.
                if let Err(error) = renewal::install_certificate(shared, &renewed_chain) {
                    tracing::warn!(%error, "cannot install the renewed certificate");
                }
                return Ok(connection);
            },
            Err(error) => {
                let message = format!("the new certificate has not worked: {error}");
                shared.update_status(|status| status.renewal_error = Some(message));
            },
        }
    }

    open(shared, broker, shared.access.chain()?.as_ref())
}

fn open(
    shared: &Arc<Shared>,
    broker: &Broker,
    chain: Option<&Chain>,
) -> Result<Arc<MqttConnection>> {
    let access = &shared.access;
    let handler_shared = Arc::clone(shared);
    let on_message =
        Box::new(move |topic: &str, payload: &[u8]| receive(&handler_shared, topic, payload));
    let connection = MqttConnection::dial(
        broker,
        access.tls_config(chain)?,
        &access.clock,
        &access.device,
        shared.settings.timeout,
        on_message,
    )?;
    let connection = Arc::new(connection);

    let (previous, is_stopping) = shared.state.with(|state| {
        let current = (!state.is_stopping).then(|| Arc::clone(&connection));
        (
            std::mem::replace(&mut state.connection, current),
            state.is_stopping,
        )
    });
    drop(previous);
    if is_stopping {
        connection.close();
    }

    connection.wait_open()?;
    let filters = [
        shadow::filters(shared),
        jobs::filters(shared),
        commands::filters(shared),
    ];
    connection.subscribe(&filters.concat())?;
    Ok(connection)
}

/// Shares a connection with the other threads until it closes.
fn serve(shared: &Shared, connection: Arc<MqttConnection>) -> Error {
    // Fetch the server's time before sending timestamped items.
    jobs::fetch_server_time(shared, &connection);

    tracing::info!(device = shared.access.device, "connected");
    shared.state.update(|state| {
        state.ready_connection = Some(Arc::clone(&connection));
        state.connects += 1;
        state.pending_fetches.extend([
            PendingFetch::Configuration,
            PendingFetch::Jobs,
            PendingFetch::Deltas,
        ]);
    });
    shared.update_status(|status| status.set_connection(Ok(())));

    let error = connection.wait_closed();
    drop((
        shared.state.update(|state| state.ready_connection.take()),
        connection,
    ));
    error
}

/// Handles an incoming message. A notification only marks something to fetch, so notifications need no buffer.
fn receive(shared: &Shared, topic: &str, payload: &[u8]) {
    if commands::receive(shared, topic, payload) {
        return;
    }
    let mut fetches = shadow::fetches_for_topic(shared, topic);
    if topic.ends_with("/jobs/notify-next") {
        fetches.push(PendingFetch::Jobs);
    }
    if !fetches.is_empty() {
        shared
            .state
            .update(|state| state.pending_fetches.extend(fetches));
    }
}
