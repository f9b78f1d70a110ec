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
        let why = match connect(shared, broker) {
            Ok(link) => {
                let began = Instant::now();
                let why = serve(shared, link);
                if began.elapsed() >= STABLE_AFTER {
                    backoff.reset();
                }
                why
            },
            Err(why) => why,
        };
        if !shared.sleep(Duration::ZERO) {
            return;
        }
        let why = why.to_string();
        let is_news = |known: Option<&String>| known != Some(&why);
        if shared
            .state
            .with(|state| !state.is_redial_wanted && is_news(state.live.connection_error.as_ref()))
        {
            tracing::warn!("{why}");
        }
        shared.update_status(|live| live.set_connection(Err(why)));
        let is_wanted = |state: &mut State| std::mem::take(&mut state.is_redial_wanted);
        if !shared.wait_until(backoff.next_delay(None), is_wanted) {
            return;
        }
    }
}

/// Connects, with the renewed certificate if there is one. That certificate replaces the old one as soon as it works.
fn connect(shared: &Arc<Shared>, broker: &Broker) -> Result<Arc<MqttConnection>> {
    if let Some(next) = renewal::pending_certificate(shared) {
        match open(shared, broker, Some(&next)) {
            Ok(link) => {
                // If this fails, the next connect still finds the renewed certificate.
                if let Err(error) = renewal::install_certificate(shared, &next) {
                    tracing::warn!(%error, "cannot install the renewed certificate");
                }
                return Ok(link);
            },
            Err(error) => {
                let why = format!("the new certificate has not worked: {error}");
                shared.update_status(|live| live.renewal_error = Some(why));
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
    let (access, theirs) = (&shared.access, Arc::clone(shared));
    let inbox = Box::new(move |topic: &str, payload: &[u8]| receive(&theirs, topic, payload));
    let link = MqttConnection::dial(
        (broker, access.tls(chain)?),
        &access.clock,
        &access.device,
        shared.settings.timeout,
        inbox,
    )?;
    let link = Arc::new(link);
    let (before, is_stopping) = shared.state.with(|state| {
        let kept = (!state.is_stopping).then(|| Arc::clone(&link));
        (
            std::mem::replace(&mut state.dialed, kept),
            state.is_stopping,
        )
    });
    drop(before);
    if is_stopping {
        link.close();
    }
    link.wait_open()?;
    let filters = [
        shadow::filters(shared),
        jobs::filters(shared),
        commands::filters(shared),
    ];
    link.subscribe(&filters.concat())?;
    Ok(link)
}

/// Shares a connection with the other threads until it closes.
fn serve(shared: &Shared, link: Arc<MqttConnection>) -> Error {
    // Fetch the server's time before sending timestamped items.
    jobs::fetch_server_time(shared, &link);
    tracing::info!(device = shared.access.device, "connected");
    shared.state.update(|state| {
        state.link = Some(Arc::clone(&link));
        state.connects += 1;
        state.due.extend([
            PendingFetch::Configuration,
            PendingFetch::Jobs,
            PendingFetch::Deltas,
        ]);
    });
    shared.update_status(|live| live.set_connection(Ok(())));
    let why = link.wait_closed();
    drop((shared.state.update(|state| state.link.take()), link));
    why
}

/// Handles an incoming message. A notification only marks something to fetch, so notifications need no buffer.
fn receive(shared: &Shared, topic: &str, payload: &[u8]) {
    if commands::receive(shared, topic, payload) {
        return;
    }
    let mut due = shadow::due(shared, topic);
    if topic.ends_with("/jobs/notify-next") {
        due.push(PendingFetch::Jobs);
    }
    if !due.is_empty() {
        shared.state.update(|state| state.due.extend(due));
    }
}
