//! A backend of a few maps. Shadows and attributes follow core's own rules.

mod tables;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{Notify, broadcast};
use tokio_stream::wrappers::{BroadcastStream, errors::BroadcastStreamRecvError};
use umbel_actors::{
    AuditPage, Counted, DeviceView, EditError, Filter, LastWords, NamedPage, Noted, Page,
    Quarantined, Refused,
};
use umbel_core::{
    audit::{self, Entry, Stamp},
    configuration::{Plan, resources},
    device::{self, DeviceRecord, Effect, Heartbeat, Input, RecordChange, Reply, Rules},
    ids::{ClientId, DeviceId, ShadowName, ShardId},
    index::Tally,
    message::{Message, Qos},
    shadow::{self, ShadowKind, Verb},
    time::Timestamp,
};
use umbel_http::{
    Change, Client, Event, Session, State,
    catalog::Definitions,
    certificates::Certificates,
    operator::Operator,
    port::{Backend, BoxFuture, Check, ClientPage, EventStream, Feed},
    time::Moment,
};
use umbel_mqtt::broker::{
    Kick, PublishRefused, RetainedPage, RetainedUnavailable, SubscriptionView,
};

use self::tables::page;
pub use self::tables::{Tables, retained};
use crate::{api_catalog::Shelf, api_certificates::Drawer, api_cluster::Paper};

pub const NOW: Timestamp = Timestamp::from_millis(1_795_194_873_042);
/// Events the ring keeps.
pub const RING: usize = 16;

pub struct Memory {
    pub tables: Mutex<Tables>,
    live: broadcast::Sender<Event>,
    pub is_stuck: AtomicBool,
    pub unstick: Notify,
    pub panics: AtomicBool,
    pub paper: Paper,
    pub shelf: Shelf,
    pub drawer: Drawer,
}

impl Memory {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            tables: Mutex::new(Tables::default()),
            live: broadcast::Sender::new(RING),
            is_stuck: AtomicBool::new(false),
            unstick: Notify::new(),
            panics: AtomicBool::new(false),
            paper: Paper::default(),
            shelf: Shelf::default(),
            drawer: Drawer::default(),
        })
    }

    pub fn with<T>(&self, act: impl FnOnce(&mut Tables) -> T) -> T {
        act(&mut self.tables.lock().expect("no test panics in here"))
    }

    pub fn add_device(&self, id: &str, patch: &str) {
        let id = DeviceId::parse(id).expect("an id");
        let patch = Bytes::from(patch.to_owned());
        self.with(|tables| tables.edit(&id, Input::Create { patch }).expect("valid"));
    }

    pub fn add_client(&self, id: &str) {
        let client = Client {
            id: id.to_owned(),
            kind: if DeviceId::parse(id).is_ok() {
                "device"
            } else {
                "app"
            }
            .to_owned(),
            connected: true,
            epoch: 7,
            session: Session {
                connected_at: Some(Moment(NOW)),
                protocol: Some("5.0".to_owned()),
                clean: true,
                expiry_seconds: 3600,
                keep_alive_seconds: 60,
                principal: Some("abc".to_owned()),
                ip: Some("192.0.2.1".to_owned()),
                listener: Some("tls".to_owned()),
            },
            port: Some(4711),
            target: Some("198.51.100.1:8883".to_owned()),
            disconnected_at: None,
            disconnect_reason: None,
            subscriptions: 0,
            inflight: 0,
            queued: 0,
        };
        self.with(|tables| tables.clients.insert(id.to_owned(), client));
    }

    pub fn tell(&self, client: &str, change: Change) {
        self.with(|tables| {
            let sequence = tables
                .history
                .last()
                .map_or(100, |event| event.sequence + 1);
            let event = Event {
                sequence,
                at: Moment(NOW),
                client: client.to_owned(),
                change,
            };
            tables.history.push(event.clone());
            if tables.history.len() > RING {
                tables.history.remove(0);
            }
            drop(self.live.send(event));
        });
    }

    pub fn tell_presence(&self, client: &str) {
        let change = Change::Presence {
            state: State::Online,
            reason: Some("CONNECTED".to_owned()),
            epoch: 1,
            flapping: false,
        };
        self.tell(client, change);
    }

    async fn gate(&self) {
        assert!(!self.panics.load(Ordering::Relaxed), "a planted panic");
        if self.is_stuck.load(Ordering::Relaxed) {
            self.unstick.notified().await;
        }
    }

    fn run<'a, T: Send + 'a>(
        &'a self,
        act: impl FnOnce(&mut Tables) -> T + Send + 'a,
    ) -> BoxFuture<'a, T> {
        async move {
            self.gate().await;
            self.with(act)
        }
        .boxed()
    }

    /// Asks the fleet, which may refuse.
    fn ask<'a, T: Send + 'a, E: From<Refused> + Send + 'a>(
        &'a self,
        act: impl FnOnce(&mut Tables) -> Result<T, E> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, E>> {
        self.run(|tables| match tables.refused {
            Some(refused) => Err(refused.into()),
            None => act(tables),
        })
    }
}

impl Backend for Memory {
    fn now(&self) -> Timestamp {
        NOW
    }

    fn devices(
        &self,
        filter: Filter,
        after: Option<DeviceId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Page, Refused>> {
        self.ask(move |tables| {
            let fits =
                |wanted: &Option<String>, is: &Option<String>| wanted.is_none() || wanted == is;
            let found = tables.devices.values().filter(|device| {
                let said = &device.record.attributes;
                after
                    .as_ref()
                    .is_none_or(|after| device.id.as_str() > after.as_str())
                    && (filter.presences.is_empty()
                        || filter.presences.contains(&device.record.presence))
                    && fits(&filter.device_type, &said.device_type)
                    && fits(&filter.site, &said.site)
                    && fits(&filter.region, &said.region)
                    && filter
                        .tags
                        .iter()
                        .all(|(name, value)| said.tags.get(name) == Some(value))
                    && filter
                        .query
                        .as_ref()
                        .is_none_or(|query| query.matches(*device))
            });
            let (devices, is_more) = page(found.cloned(), limit);
            let last = devices.last().filter(|_| is_more);
            let next = last.and_then(|device| device.id.as_device());
            Ok(Page { devices, next })
        })
    }

    fn tally(&self, filter: Filter, by: Option<String>) -> BoxFuture<'_, Result<Counted, Refused>> {
        async move {
            let by = by.map(|name| Tally::field(&name).expect("the API has looked"));
            let page = self.devices(filter, None, usize::MAX).await?;
            let mut counted = Counted {
                missing: self.with(|tables| tables.missing.clone()),
                ..Counted::default()
            };
            for device in &page.devices {
                counted.tally.add(device, by.as_ref());
            }
            Ok(counted)
        }
        .boxed()
    }

    fn devices_at(&self, sites: Vec<String>) -> BoxFuture<'_, Result<Vec<u64>, Refused>> {
        self.ask(move |tables| {
            let at = |site: &String| {
                let devices = tables.devices.values();
                let at =
                    devices.filter(|device| device.record.attributes.site.as_ref() == Some(site));
                at.count() as u64
            };
            Ok(sites.iter().map(at).collect())
        })
    }

    fn device<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<DeviceView>, Refused>> {
        self.ask(|tables| Ok(tables.devices.get(id.as_str()).cloned()))
    }

    fn create_device<'a>(
        &'a self,
        id: &'a DeviceId,
        registration: Bytes,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        self.ask(move |tables| {
            let patch = registration;
            tables.edit(id, Input::Create { patch })?;
            tables.view(id)
        })
    }

    fn patch_device<'a>(
        &'a self,
        id: &'a DeviceId,
        patch: Bytes,
        if_match: Option<u64>,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        self.ask(move |tables| {
            tables.edit(id, Input::SetAttributes { patch, if_match })?;
            tables.view(id)
        })
    }

    fn delete_device<'a>(
        &'a self,
        id: &'a DeviceId,
        if_match: Option<u64>,
    ) -> BoxFuture<'a, Result<(), EditError>> {
        self.ask(move |tables| tables.edit(id, Input::Delete { if_match }))
    }

    fn heartbeat<'a>(
        &'a self,
        id: &'a DeviceId,
        heartbeat: Heartbeat,
        said: Option<String>,
    ) -> BoxFuture<'a, Result<Option<Noted>, Refused>> {
        self.ask(move |tables| {
            if tables.edit(id, Input::Heartbeat(heartbeat)).is_err() {
                return Ok(None);
            }
            let words = said.map(|said| LastWords { at: NOW, said });
            let words = words.map(|words| (id.as_str().to_owned(), words));
            tables.words.extend(words);
            Ok(Some(Noted::default()))
        })
    }

    fn last_words<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<LastWords>, Refused>> {
        self.ask(|tables| Ok(tables.words.get(id.as_str()).cloned()))
    }

    fn quarantined(&self) -> BoxFuture<'_, Result<Vec<Quarantined>, Refused>> {
        self.ask(|tables| Ok(tables.quarantined.clone()))
    }

    fn release<'a>(&'a self, id: &'a ClientId) -> BoxFuture<'a, Result<bool, Refused>> {
        self.ask(|tables| {
            let before = tables.quarantined.len();
            tables.quarantined.retain(|one| one.device != *id);
            Ok(tables.quarantined.len() < before)
        })
    }

    fn shadow<'a>(
        &'a self,
        id: &'a DeviceId,
        request: shadow::Request,
    ) -> BoxFuture<'a, Result<shadow::Reply, Refused>> {
        self.ask(move |tables| Ok(tables.ask(id, &request)))
    }

    fn shadow_stale<'a>(
        &'a self,
        id: &'a DeviceId,
        request: shadow::Request,
    ) -> BoxFuture<'a, Result<shadow::Reply, Refused>> {
        self.shadow(id, request)
    }

    fn list_named<'a>(
        &'a self,
        id: &'a DeviceId,
        after: Option<ShadowName>,
        limit: usize,
    ) -> BoxFuture<'a, Result<NamedPage, Refused>> {
        self.ask(move |tables| {
            let names = tables
                .shadows
                .iter()
                .filter_map(|((device, kind), shadow)| match kind {
                    ShadowKind::Named(name) if device == id.as_str() && shadow.exists() => {
                        Some(name.clone())
                    },
                    ShadowKind::Named(_) | ShadowKind::Classic => None,
                });
            let names = names.filter(|name| after.as_ref().is_none_or(|after| name > after));
            let (names, is_more) = page(names, limit);
            let next = names.last().filter(|_| is_more).cloned();
            Ok(NamedPage { names, next })
        })
    }

    fn clients(&self, after: Option<ClientId>, limit: usize) -> BoxFuture<'_, ClientPage> {
        self.run(move |tables| {
            let found = tables.clients.values().filter(|client| {
                after
                    .as_ref()
                    .is_none_or(|after| client.id.as_str() > after.as_str())
            });
            let (clients, is_more) = page(found.cloned(), limit);
            let last = clients.last().filter(|_| is_more);
            let next = last.map(|client| ClientId::parse(&client.id).expect("an id"));
            ClientPage {
                clients,
                next,
                missing: tables.missing.clone(),
            }
        })
    }

    fn client<'a>(&'a self, id: &'a ClientId) -> BoxFuture<'a, Result<Option<Client>, Refused>> {
        self.ask(|tables| Ok(tables.clients.get(id.as_str()).cloned()))
    }

    fn subscriptions<'a>(
        &'a self,
        id: &'a ClientId,
    ) -> BoxFuture<'a, Option<Vec<SubscriptionView>>> {
        self.run(|tables| tables.subscriptions.get(id.as_str()).cloned())
    }

    fn kick<'a>(&'a self, id: &'a ClientId, how: Kick) -> BoxFuture<'a, bool> {
        self.run(move |tables| {
            let there = tables.clients.remove(id.as_str()).is_some();
            if there {
                tables.kicked.push((id.as_str().to_owned(), how));
            }
            there
        })
    }

    fn publish(&self, message: Message) -> BoxFuture<'_, Result<(), PublishRefused>> {
        self.run(move |tables| {
            tables.published.push(message);
            Ok(())
        })
    }

    fn send_direct<'a>(&'a self, id: &'a ClientId, message: Message) -> BoxFuture<'a, bool> {
        self.run(move |tables| {
            let there = tables.clients.contains_key(id.as_str());
            if there {
                tables.direct.push((id.as_str().to_owned(), message));
            }
            there
        })
    }

    fn retained<'a>(
        &'a self,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Message>, RetainedUnavailable>> {
        self.run(move |tables| Ok(tables.retained.get(topic).cloned()))
    }

    fn retained_list(
        &self,
        after: Option<String>,
        limit: usize,
    ) -> BoxFuture<'_, Result<RetainedPage, RetainedUnavailable>> {
        self.run(move |tables| {
            let found = tables.retained.values();
            let found = found.filter(|one| after.as_ref().is_none_or(|after| one.topic > *after));
            let (messages, is_more) = page(found.cloned(), limit);
            let last = messages.last().filter(|_| is_more);
            let next = last.map(|message| message.topic.clone());
            Ok(RetainedPage { messages, next })
        })
    }

    fn certificates(&self) -> &dyn Certificates {
        &self.drawer
    }

    fn has_audit_log(&self) -> bool {
        true
    }

    fn note(&self, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), Refused>> {
        let noted = self.with(|tables| {
            if tables.is_read_only {
                return Err(Refused::Unavailable);
            }
            for entry in entries {
                tables.log.retain(|other| other.stamp != entry.stamp);
                tables.log.push(entry);
            }
            tables.log.sort_by_key(|entry| entry.stamp);
            Ok(())
        });
        std::future::ready(noted).boxed()
    }

    fn audit_log(
        &self,
        filter: audit::Filter,
        before: Option<Stamp>,
        limit: usize,
    ) -> BoxFuture<'_, Result<AuditPage, Refused>> {
        let page = self.with(|tables| {
            let log = tables.log.iter().rev();
            let wanted = log.filter(|entry| {
                before.is_none_or(|before| entry.stamp < before) && filter.matches(entry)
            });
            let (entries, is_more) = page(wanted.cloned(), limit);
            let next = entries.last().filter(|_| is_more).map(|entry| entry.stamp);
            AuditPage {
                entries,
                next,
                missing: tables.missing.clone(),
            }
        });
        std::future::ready(Ok(page)).boxed()
    }

    fn configurations(&self) -> Arc<Plan> {
        let mut all = umbel_core::catalog::Resources::default();
        self.shelf.read(&mut |catalog| all = resources(catalog));
        Arc::new(Plan::default().next(&all).unwrap_or_default())
    }

    fn catalog(&self) -> &dyn Definitions {
        &self.shelf
    }

    fn operator(&self) -> &dyn Operator {
        &self.paper
    }

    fn checks(&self) -> Vec<Check> {
        self.with(|tables| tables.checks.clone())
    }

    fn events(&self, after: Option<u64>) -> EventStream {
        let (past, live) = self.with(|tables| {
            let oldest = tables.history.first().map_or(0, |event| event.sequence);
            let mut past = Vec::new();
            if let Some(after) = after {
                if after + 1 < oldest {
                    past.push(Feed::Lagged { next: oldest });
                }
                let kept = tables.history.iter().filter(|event| event.sequence > after);
                past.extend(kept.cloned().map(Feed::Event));
            }
            (past, self.live.subscribe())
        });
        let live = BroadcastStream::new(live).map(|next| match next {
            Ok(event) => Feed::Event(event),
            Err(BroadcastStreamRecvError::Lagged(missed)) => Feed::Lagged { next: missed },
        });
        Box::pin(futures_util::stream::iter(past).chain(live))
    }

    fn metrics(&self) -> String {
        "# TYPE umbel_build_info gauge\numbel_build_info 1\n".to_owned()
    }
}
