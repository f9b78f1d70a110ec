//! The event streams of end users. One task reads the node's events, and passes each only to the
//! streams that have its device.

use std::{sync::Arc, time::Duration};

use futures_util::{Stream, StreamExt as _, stream};
use tokio::{sync::mpsc, time::interval};
use umbel_core::{ids::DeviceId, policy::EndUserPolicy};

use umbel_mqtt::broker::CatalogLease as _;

use super::{LoadError, live_scopes::State};
use crate::{
    Services,
    access::Principal,
    error::{Kind, ServiceError},
    feed::{Change, Event, EventStream, FeedItem},
    identity::AccessControl,
};

const QUEUED_MAX: usize = 256;
/// Other nodes forward their events only while this node reads them.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Streams the events of an end user's devices from now on.
pub async fn events(
    services: &Services,
    caller: &Principal,
) -> Result<impl Stream<Item = FeedItem> + use<>, ServiceError> {
    let scopes = &services.identity.live_scopes;
    let id = scopes
        .load(&services.identity, &caller.permissions, None)
        .await
        .map_err(|error| match error {
            LoadError::Unavailable(refused) => refused.into(),
            LoadError::TooManyDevices => {
                ServiceError::new(Kind::Forbidden).with_detail(error.to_string())
            },
        })?;

    let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
    let mut state = scopes.state.lock();
    if let Some(scope) = state.scopes.get_mut(&id) {
        scope.streams.push(sender);
    }
    let needs_dispatcher = !std::mem::replace(&mut state.is_dispatching, true);
    drop(state);

    if needs_dispatcher {
        let dispatcher = Dispatcher(Arc::clone(&services.identity));
        drop(tokio::spawn(dispatcher.run(services.feed.events(None))));
    }
    Ok(stream::poll_fn(move |context| receiver.poll_recv(context)))
}

struct Dispatcher(Arc<AccessControl>);

impl Dispatcher {
    async fn run(self, mut feed: EventStream) {
        let mut idle_check = interval(IDLE_CHECK_INTERVAL);
        loop {
            tokio::select! {
                item = feed.next() => match item {
                    Some(item) => dispatch(&mut self.0.live_scopes.state.lock(), &item, self.0.period()),
                    None => return,
                },
                _ = idle_check.tick() => {
                    if self.0.live_scopes.state.lock().scopes.values().all(|scope| scope.streams.is_empty()) {
                        return;
                    }
                },
            }
        }
    }
}

/// Also after a panic, no stream stays open without its source.
impl Drop for Dispatcher {
    fn drop(&mut self) {
        let mut state = self.0.live_scopes.state.lock();
        state.is_dispatching = false;
        for scope in state.scopes.values_mut() {
            scope.streams.clear();
        }
    }
}

/// A scope of an earlier lease period gets no events. Its confirmation reports the gap.
fn dispatch(state: &mut State, item: &FeedItem, period: Option<u64>) {
    let FeedItem::Event(event) = item else {
        return state.scopes.values_mut().for_each(|scope| scope.send(item));
    };
    for id in state.holders_of(&event.client) {
        if let Some(scope) = state.scopes.get_mut(&id)
            && Some(scope.policy.lease_period) == period
            && is_visible(&scope.policy, event)
        {
            scope.send(item);
        }
    }
}

fn is_visible(policy: &EndUserPolicy, event: &Event) -> bool {
    let grant = DeviceId::parse(&event.client)
        .ok()
        .and_then(|id| policy.devices.get(&id));
    grant.is_some_and(|grant| match &event.change {
        Change::Shadow { shadow, .. } => grant.reads_shadows && policy.shows_shadow(Some(shadow)),

        Change::Presence { .. } | Change::Attributes { .. } | Change::Deleted => grant.reads_status,
        // These lack the time that would show whether they belong to the previous owner.
        Change::Execution { .. }
        | Change::Event { .. }
        | Change::Expiring { .. }
        | Change::Quarantined
        | Change::Released => false,
    })
}
