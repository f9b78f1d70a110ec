//! What the HTTP edge asks of the world: one narrow trait. [`Api`](crate::Api) gives it the real fleet and
//! broker; tests give it a few maps.
//!
//! It speaks their words: `umbel-core`'s requests to shadows, the fleet's filter, views and refusals, the broker's sessions
//! and retained messages. Every call here is rare beside MQTT traffic, so futures are boxed and the trait stays object-safe.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use bytes::Bytes;
use futures_util::Stream;
pub use umbel_actors::ports::BoxFuture;
use umbel_actors::{
    AlertStore, AuditPage, ConfigurationProgress, Counted, DeviceView, EditError, EventStore,
    Executions, Filter, LastWords, Lists, NamedPage, Noted, Page, Quarantined, Refused, SortedPage,
    StreamStatuses,
};
use umbel_core::{
    audit::{self, Entry, Stamp},
    configuration::Plan,
    device::{Attributes, Heartbeat},
    ids::{ClientId, DeviceId, ShadowName, ShardId},
    index::{DeviceMap, MapView, Sort, SortKey},
    message::Message,
    shadow,
    stream::Latest,
    time::Timestamp,
};
use umbel_mqtt::{
    broker::{
        Kick, PublishRefused, RetainedPage, RetainedUnavailable, SubscriptionView,
        diagnostics::{Ask, Watch},
    },
    reason::ReasonCode,
};

use crate::{
    alerts::AlertService,
    api::{clients::model::Client, feed::model::Event},
    aws::Caller,
    backend::Diagnosis,
    catalog::Definitions,
    certificates::Certificates,
    enrolment::Enrolment,
    operator::Operator,
    sites::SiteLinks,
};

/// Clients in id order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientPage {
    /// The clients.
    pub clients: Vec<Client>,
    /// Where the next page begins (after it), if there are more.
    pub next: Option<ClientId>,
    /// Shards whose clients may be missing.
    pub missing: Vec<ShardId>,
}

/// One thing that has to be well before this node can serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Stable name, for example `storage`.
    pub name: &'static str,
    /// Whether it is well.
    pub ok: bool,
    /// What is wrong, or how well it is.
    pub detail: String,
}

/// What an event feed says next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Feed {
    /// Something happened.
    Event(Event),
    /// Events before `next` are gone: the reader was too slow, or asked for too old ones.
    Lagged {
        /// Sequence number of the next event to come.
        next: u64,
    },
}

/// A feed of events; it ends when the node stops.
pub type EventStream = Pin<Box<dyn Stream<Item = Feed> + Send>>;

/// What the edge needs of the node.
pub trait Backend: Send + Sync + 'static {
    /// Wall time.
    fn now(&self) -> Timestamp;
    /// Wall time as all nodes have it, for messages that expire.
    fn shared_now(&self) -> Timestamp {
        self.now()
    }

    /// Devices in id order, after `after`.
    fn devices(
        &self,
        filter: Filter,
        after: Option<DeviceId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Page, Refused>>;
    /// Devices in the order `sort`. Returns `None` while a node runs a release that cannot sort.
    fn sorted_devices(
        &self,
        _filter: Filter,
        _sort: Sort,
        _after: Option<SortKey>,
        _limit: usize,
    ) -> BoxFuture<'_, Result<Option<SortedPage>, Refused>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// How many devices there are; with the name of a field, also how many have each of its values.
    fn tally(&self, filter: Filter, by: Option<String>) -> BoxFuture<'_, Result<Counted, Refused>>;
    /// Where devices are, and the shards that nobody could read.
    fn map(
        &self,
        _filter: Filter,
        _view: MapView,
    ) -> BoxFuture<'_, Result<(DeviceMap, Vec<ShardId>), Refused>> {
        Box::pin(std::future::ready(Err(Refused::Unavailable)))
    }
    /// Asks every node about traces or slow consumers.
    fn diagnose(&self, _ask: Ask) -> BoxFuture<'_, Result<Diagnosis, Refused>> {
        Box::pin(std::future::ready(Err(Refused::Unavailable)))
    }
    /// Subscribes to a topic filter in somebody's name.
    fn watch<'a>(
        &'a self,
        _filter: &'a str,
        _by: &'a str,
    ) -> BoxFuture<'a, Result<Watch, ReasonCode>> {
        Box::pin(std::future::ready(Err(ReasonCode::ServerUnavailable)))
    }
    /// How many devices are at each of these sites.
    fn devices_at(&self, sites: Vec<String>) -> BoxFuture<'_, Result<Vec<u64>, Refused>>;
    /// One device.
    fn device<'a>(&'a self, id: &'a DeviceId)
    -> BoxFuture<'a, Result<Option<DeviceView>, Refused>>;
    /// A new device, with a registration in JSON; [`EditError::Exists`] if there is one.
    fn create_device<'a>(
        &'a self,
        id: &'a DeviceId,
        registration: Bytes,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>>;
    /// Merges a JSON patch into what people say about a device (RFC 7396); the rules are core's.
    fn patch_device<'a>(
        &'a self,
        id: &'a DeviceId,
        patch: Bytes,
        if_revision: Option<u64>,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>>;
    /// Removes the device and its session. Its shadows stay, as with AWS.
    fn delete_device<'a>(
        &'a self,
        id: &'a DeviceId,
        if_revision: Option<u64>,
    ) -> BoxFuture<'a, Result<(), EditError>>;
    /// The attributes that a recently deleted device had.
    fn deleted_device<'a>(
        &'a self,
        _id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<Attributes>, Refused>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Whether heartbeats are taken: not before every node of the cluster knows them.
    fn takes_heartbeats(&self) -> bool {
        true
    }
    /// A device without a connection says that it is there, and maybe more: a JSON object. `None`: there is no such device.
    fn heartbeat<'a>(
        &'a self,
        id: &'a DeviceId,
        heartbeat: Heartbeat,
        said: Option<String>,
    ) -> BoxFuture<'a, Result<Option<Noted>, Refused>>;
    /// What a device said with its last heartbeat that said anything.
    fn last_words<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<LastWords>, Refused>>;
    /// The latest values of a device, by metric.
    fn latest<'a>(
        &'a self,
        _id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Latest>, Refused>> {
        Box::pin(std::future::ready(Ok(BTreeMap::new())))
    }
    /// How streams are doing on all nodes.
    fn stream_statuses(&self) -> BoxFuture<'_, StreamStatuses> {
        Box::pin(std::future::ready(StreamStatuses::default()))
    }
    /// Devices whose actor failed too often.
    fn quarantined(&self) -> BoxFuture<'_, Result<Vec<Quarantined>, Refused>>;
    /// Lets a quarantined device try again; `false` if it was not quarantined.
    fn release<'a>(&'a self, id: &'a ClientId) -> BoxFuture<'a, Result<bool, Refused>>;

    /// Reads or writes a shadow.
    fn shadow<'a>(
        &'a self,
        id: &'a DeviceId,
        request: shadow::Request,
    ) -> BoxFuture<'a, Result<shadow::Reply, Refused>>;
    /// Reads a shadow from any copy, however old.
    fn shadow_stale<'a>(
        &'a self,
        id: &'a DeviceId,
        request: shadow::Request,
    ) -> BoxFuture<'a, Result<shadow::Reply, Refused>>;
    /// Named shadows of a device, in name order.
    fn list_named<'a>(
        &'a self,
        id: &'a DeviceId,
        after: Option<ShadowName>,
        limit: usize,
    ) -> BoxFuture<'a, Result<NamedPage, Refused>>;

    /// Sessions, connected or not, in client id order.
    fn clients(&self, after: Option<ClientId>, limit: usize) -> BoxFuture<'_, ClientPage>;
    /// One client, even if it left no session behind.
    fn client<'a>(&'a self, id: &'a ClientId) -> BoxFuture<'a, Result<Option<Client>, Refused>>;
    /// Subscriptions of a session, in filter order; `None`: no session.
    fn subscriptions<'a>(
        &'a self,
        id: &'a ClientId,
    ) -> BoxFuture<'a, Option<Vec<SubscriptionView>>>;
    /// Ends a connection; `false` if there is none.
    fn kick<'a>(&'a self, id: &'a ClientId, how: Kick) -> BoxFuture<'a, bool>;

    /// Publishes as an MQTT client would, shadow topics included. Resolves like a PUBACK.
    fn publish(&self, message: Message) -> BoxFuture<'_, Result<(), PublishRefused>>;
    /// The same for a device, whose policy says for which others its payload may speak.
    fn publish_as<'a>(
        &'a self,
        message: Message,
        _caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), PublishRefused>> {
        self.publish(message)
    }
    /// Hands a message to one client, subscribed or not; `false` if it is not connected.
    fn send_direct<'a>(&'a self, id: &'a ClientId, message: Message) -> BoxFuture<'a, bool>;
    /// The retained message of a topic.
    fn retained<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Message>, RetainedUnavailable>>;
    /// Deletes the retained messages that use the quota of a client.
    fn clear_retained<'a>(
        &'a self,
        _client: &'a ClientId,
    ) -> BoxFuture<'a, Result<(), RetainedUnavailable>> {
        Box::pin(std::future::ready(Err(RetainedUnavailable)))
    }
    /// Retained messages in topic order.
    fn retained_list(
        &self,
        after: Option<String>,
        limit: usize,
    ) -> BoxFuture<'_, Result<RetainedPage, RetainedUnavailable>>;

    /// Whether there is an audit log: not before every node of the cluster can read one.
    fn has_audit_log(&self) -> bool;
    /// Makes entries of the audit log durable. Twice is once.
    fn note(&self, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), Refused>>;
    /// Entries of the audit log, the latest first, from before `before`.
    fn audit_log(
        &self,
        filter: audit::Filter,
        before: Option<Stamp>,
        limit: usize,
    ) -> BoxFuture<'_, Result<AuditPage, Refused>>;

    /// The cluster's key-value store.
    fn kv(&self) -> Result<umbel_actors::KvStore, Refused> {
        Err(Refused::Unavailable)
    }

    /// Which configurations are for which devices.
    fn configurations(&self) -> Arc<Plan> {
        Arc::default()
    }
    /// How far devices are with them.
    fn configured(&self) -> BoxFuture<'_, Result<ConfigurationProgress, Refused>> {
        Box::pin(std::future::ready(Ok(ConfigurationProgress::default())))
    }
    /// The lists that the devices of sites hold; none before every node of the cluster knows them.
    fn lists(&self) -> Option<Lists> {
        None
    }

    /// The metadata of controllers; none before every node of the cluster knows it.
    fn controllers(&self) -> Option<umbel_actors::ControllerStore> {
        None
    }

    /// Executions of rollouts and commands.
    fn executions(&self) -> Result<Executions, Refused> {
        Err(Refused::Unavailable)
    }
    /// The events of devices.
    fn event_store(&self) -> Result<EventStore, Refused> {
        Err(Refused::Unavailable)
    }
    /// Alerts, and the log of deliveries.
    fn alerts(&self) -> Result<AlertStore, Refused> {
        Err(Refused::Unavailable)
    }
    /// Tests of channels and alert rules, if this node has them.
    fn alert_service(&self) -> Option<&dyn AlertService> {
        None
    }
    /// Who links sites, if anybody does here.
    fn site_links(&self) -> Option<&dyn SiteLinks> {
        None
    }
    /// Certificates of devices.
    fn certificates(&self) -> &dyn Certificates;
    /// What people define.
    fn catalog(&self) -> &dyn Definitions;
    /// Who gives devices their certificates, if anybody does here.
    fn enrolment(&self) -> Option<&dyn Enrolment> {
        None
    }
    /// What operators may ask.
    fn operator(&self) -> &dyn Operator;

    /// What has to be well before this node can serve.
    fn checks(&self) -> Vec<Check>;
    /// What somebody has to see to although this node serves.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Events after the one with this number, or from now on. Numbers rise over restarts too, with gaps.
    fn events(&self, after: Option<u64>) -> EventStream;
    /// Metrics in the Prometheus text format.
    fn metrics(&self) -> String;
}
