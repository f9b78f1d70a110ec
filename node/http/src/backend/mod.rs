//! The real backend: the router for devices and shadows, the broker for sessions and messages.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt, stream};
use umbel_actors::{
    AlertStore, AuditPage, ConfigurationProgress, Counted, Delivery, DeviceView, EditError, Events,
    Executions, Filter, FleetRouter, LastWords, Lists, NamedPage, Noted, Page, Quarantined,
    Refused, SortedPage, StreamStatuses, ports::Clock,
};
use umbel_core::{
    audit::{self, Entry, Stamp},
    configuration::{Plan, resources},
    device::Heartbeat,
    ids::{ClientId, DeviceId, ShadowName, ShardId},
    index::{DeviceMap, MapView, Sort, SortKey},
    message::Message,
    shadow,
    stream::{Author, Latest},
    time::Timestamp,
};
use umbel_mqtt::{
    broker::{
        Broker, Kick, PublishRefused, RetainedPage, RetainedUnavailable, SubscriptionView,
        diagnostics::{Ask, Watch},
    },
    reason::ReasonCode,
};

use crate::{
    alerts::AlertService,
    api::{clients::model::Client, feed::model::Event},
    aws::Caller,
    catalog::Definitions,
    certificates::Certificates,
    enrolment::Enrolment,
    operator::Operator,
    port::{Backend, BoxFuture, Check, ClientPage, EventStream, Feed},
    sites::SiteLinks,
};

mod clients;
mod diagnostics;
mod edits;
mod elsewhere;
mod groups;
mod instruments;
mod relay;
mod tombstones;

use edits::change_device;
use relay::Relay;

pub use diagnostics::Diagnosis;
pub use elsewhere::Elsewhere;
pub use instruments::Instruments;
pub use relay::Carried;

/// Who publishes what comes over HTTP. A leading `$` is not allowed in ids of clients, so it is nobody else.
const PUBLISHER: &str = "$http";

/// The node, as the HTTP edge sees it.
pub struct Api {
    router: FleetRouter,
    broker: Arc<Broker>,
    clock: Arc<dyn Clock>,
    instruments: Instruments,
    publisher: ClientId,
    relay: Arc<Relay>,
}

impl Api {
    /// Over a router and a broker that know each other.
    pub fn new(
        router: FleetRouter,
        broker: Arc<Broker>,
        clock: Arc<dyn Clock>,
        instruments: Instruments,
    ) -> Self {
        let publisher = ClientId::parse(PUBLISHER).expect("our own name is a client id");
        Self {
            relay: Relay::new(clock.wall()),
            router,
            broker,
            clock,
            instruments,
            publisher,
        }
    }
}

impl Backend for Api {
    fn now(&self) -> Timestamp {
        self.clock.wall()
    }

    fn shared_now(&self) -> Timestamp {
        self.clock.shared()
    }

    fn devices(
        &self,
        filter: Filter,
        after: Option<DeviceId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Page, Refused>> {
        self.router.devices(filter, after, limit).boxed()
    }

    fn sorted_devices(
        &self,
        filter: Filter,
        sort: Sort,
        after: Option<SortKey>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Option<SortedPage>, Refused>> {
        self.router
            .sorted_devices(filter, sort, after, limit)
            .boxed()
    }

    fn tally(&self, filter: Filter, by: Option<String>) -> BoxFuture<'_, Result<Counted, Refused>> {
        self.tally_now(filter, by).boxed()
    }

    fn map(
        &self,
        filter: Filter,
        view: MapView,
    ) -> BoxFuture<'_, Result<(DeviceMap, Vec<ShardId>), Refused>> {
        self.router.map(filter, view).boxed()
    }

    fn diagnose(&self, ask: Ask) -> BoxFuture<'_, Result<Diagnosis, Refused>> {
        self.diagnose_now(ask).boxed()
    }

    fn watch<'a>(
        &'a self,
        filter: &'a str,
        by: &'a str,
    ) -> BoxFuture<'a, Result<Watch, ReasonCode>> {
        self.broker.watch(filter, by).boxed()
    }

    fn devices_at(&self, sites: Vec<String>) -> BoxFuture<'_, Result<Vec<u64>, Refused>> {
        self.router.devices_at(sites).boxed()
    }

    fn device<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<DeviceView>, Refused>> {
        self.router.device(id).boxed()
    }

    fn create_device<'a>(
        &'a self,
        id: &'a DeviceId,
        registration: Bytes,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        let change = self.router.create_device(id, registration).boxed();
        change_device(self, id, change, |device| Some(device)).boxed()
    }

    fn patch_device<'a>(
        &'a self,
        id: &'a DeviceId,
        patch: Bytes,
        if_revision: Option<u64>,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        let change = self.router.set_attributes(id, patch, if_revision).boxed();
        change_device(self, id, change, |device| Some(device)).boxed()
    }

    fn delete_device<'a>(
        &'a self,
        id: &'a DeviceId,
        if_revision: Option<u64>,
    ) -> BoxFuture<'a, Result<(), EditError>> {
        let change = self.delete_with_tombstone(id, if_revision).boxed();
        change_device(self, id, change, |()| None).boxed()
    }

    fn deleted_device<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<umbel_core::device::Attributes>, Refused>> {
        self.tombstone(id).boxed()
    }

    fn kv(&self) -> Result<umbel_actors::KvStore, Refused> {
        self.router.kv()
    }

    fn lists(&self) -> Option<Lists> {
        self.router.lists()
    }

    fn controllers(&self) -> Option<umbel_actors::ControllerStore> {
        self.router.controllers()
    }

    fn takes_heartbeats(&self) -> bool {
        self.router.takes_heartbeats()
    }

    fn heartbeat<'a>(
        &'a self,
        id: &'a DeviceId,
        heartbeat: Heartbeat,
        said: Option<String>,
    ) -> BoxFuture<'a, Result<Option<Noted>, Refused>> {
        self.router.heartbeat(id, heartbeat, said).boxed()
    }

    fn last_words<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<LastWords>, Refused>> {
        self.router.last_words(id).boxed()
    }

    fn latest<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Latest>, Refused>> {
        self.router.latest(id).boxed()
    }

    fn stream_statuses(&self) -> BoxFuture<'_, StreamStatuses> {
        self.router.stream_statuses().boxed()
    }

    fn quarantined(&self) -> BoxFuture<'_, Result<Vec<Quarantined>, Refused>> {
        self.router.quarantined().boxed()
    }

    fn release<'a>(&'a self, id: &'a ClientId) -> BoxFuture<'a, Result<bool, Refused>> {
        self.router.release(id).boxed()
    }

    fn shadow<'a>(
        &'a self,
        id: &'a DeviceId,
        request: shadow::Request,
    ) -> BoxFuture<'a, Result<shadow::Reply, Refused>> {
        self.router.shadow(id, request).boxed()
    }

    fn shadow_stale<'a>(
        &'a self,
        id: &'a DeviceId,
        request: shadow::Request,
    ) -> BoxFuture<'a, Result<shadow::Reply, Refused>> {
        self.router.shadow_stale(id, request).boxed()
    }

    fn list_named<'a>(
        &'a self,
        id: &'a DeviceId,
        after: Option<ShadowName>,
        limit: usize,
    ) -> BoxFuture<'a, Result<NamedPage, Refused>> {
        async move { self.router.list_named(id, after.as_ref(), limit).await }.boxed()
    }

    fn clients(&self, after: Option<ClientId>, limit: usize) -> BoxFuture<'_, ClientPage> {
        self.clients_now(after, limit).boxed()
    }

    fn client<'a>(&'a self, id: &'a ClientId) -> BoxFuture<'a, Result<Option<Client>, Refused>> {
        self.client_now(id).boxed()
    }

    fn subscriptions<'a>(
        &'a self,
        id: &'a ClientId,
    ) -> BoxFuture<'a, Option<Vec<SubscriptionView>>> {
        async move {
            let mut found = match self.broker.subscriptions(id) {
                Some(found) => found,
                None => self.instruments.elsewhere.subscriptions(id.clone()).await?,
            };
            found.sort_by(|one, other| one.filter.cmp(&other.filter));
            Some(found)
        }
        .boxed()
    }

    fn kick<'a>(&'a self, id: &'a ClientId, how: Kick) -> BoxFuture<'a, bool> {
        async move {
            self.broker.kick(id, how) || self.instruments.elsewhere.kick(id.clone(), how).await
        }
        .boxed()
    }

    fn publish(&self, mut message: Message) -> BoxFuture<'_, Result<(), PublishRefused>> {
        message
            .publisher
            .get_or_insert_with(|| self.publisher.clone());
        self.broker.publish_external(message).boxed()
    }

    fn publish_as<'a>(
        &'a self,
        mut message: Message,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), PublishRefused>> {
        message.publisher = Some(self.publisher.clone());
        let author = Author::Device(&caller.device, &caller.policy);
        self.broker.publish_as(message, author).boxed()
    }

    fn send_direct<'a>(&'a self, id: &'a ClientId, message: Message) -> BoxFuture<'a, bool> {
        async move {
            let elsewhere = &self.instruments.elsewhere;
            self.broker.send_direct(id, message.clone())
                || elsewhere.send_direct(id.clone(), message).await
        }
        .boxed()
    }

    fn retained<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Message>, RetainedUnavailable>> {
        self.broker.retained_get(topic).boxed()
    }

    fn clear_retained<'a>(
        &'a self,
        client: &'a ClientId,
    ) -> BoxFuture<'a, Result<(), RetainedUnavailable>> {
        self.broker.retained_clear(client).boxed()
    }

    fn retained_list(
        &self,
        after: Option<String>,
        limit: usize,
    ) -> BoxFuture<'_, Result<RetainedPage, RetainedUnavailable>> {
        async move { self.broker.retained_list(after.as_deref(), limit).await }.boxed()
    }

    fn has_audit_log(&self) -> bool {
        self.router.has_audit_log()
    }

    fn note(&self, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), Refused>> {
        self.router.note(entries).boxed()
    }

    fn audit_log(
        &self,
        filter: audit::Filter,
        before: Option<Stamp>,
        limit: usize,
    ) -> BoxFuture<'_, Result<AuditPage, Refused>> {
        self.router.audit_log(filter, before, limit).boxed()
    }

    fn configurations(&self) -> Arc<Plan> {
        let fleet = self.router.local();
        // A change that was confirmed a moment ago counts already.
        fleet.adopt_configurations(|| {
            let mut all = umbel_core::catalog::Resources::default();
            let catalog = &self.instruments.catalog;
            catalog.read(&mut |catalog| all = resources(catalog));
            all
        });
        fleet.configurations()
    }

    fn configured(&self) -> BoxFuture<'_, Result<ConfigurationProgress, Refused>> {
        self.router.configured().boxed()
    }

    fn event_store(&self) -> Result<umbel_actors::EventStore, Refused> {
        self.router.event_store()
    }

    fn executions(&self) -> Result<Executions, Refused> {
        self.router.executions()
    }

    fn alerts(&self) -> Result<AlertStore, Refused> {
        self.router.alerts()
    }

    fn alert_service(&self) -> Option<&dyn AlertService> {
        self.instruments.alert_service.as_deref()
    }

    fn site_links(&self) -> Option<&dyn SiteLinks> {
        self.instruments.site_links.as_deref()
    }

    fn certificates(&self) -> &dyn Certificates {
        self.instruments.certificates.as_ref()
    }

    fn catalog(&self) -> &dyn Definitions {
        self.instruments.catalog.as_ref()
    }

    fn enrolment(&self) -> Option<&dyn Enrolment> {
        self.instruments.enrolment.as_deref()
    }

    fn operator(&self) -> &dyn Operator {
        self.instruments.operator.as_ref()
    }

    fn checks(&self) -> Vec<Check> {
        (self.instruments.checks)()
    }

    fn warnings(&self) -> Vec<String> {
        (self.instruments.warnings)()
    }

    fn events(&self, after: Option<u64>) -> EventStream {
        if self.instruments.elsewhere.is_nowhere() {
            return Box::pin(stream::unfold(self.router.events(after), next));
        }
        self.relay.events(after, || {
            let here: EventStream = Box::pin(stream::unfold(self.router.events(None), next));
            vec![here, self.instruments.elsewhere.events()]
        })
    }

    fn metrics(&self) -> String {
        (self.instruments.metrics)()
    }
}

async fn next(mut events: Events) -> Option<(Feed, Events)> {
    let feed = match events.next().await {
        Delivery::Event(event) => Feed::Event(event.as_ref().into()),
        Delivery::Lagged { next, .. } => Feed::Lagged { next },
        Delivery::Closed => return None,
    };
    Some((feed, events))
}

/// An event of the fleet, to be carried to another node.
pub fn carried(event: &umbel_actors::FleetEvent) -> Carried {
    Carried::from(&Event::from(event))
}
