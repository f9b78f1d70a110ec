//! Persistent sessions that change their subscriptions. Every owner must have exactly those that were
//! acknowledged, with their options.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rand::{random, random_bool, random_range};
use rumqttc::v5::mqttbytes::{QoS, v5::Filter};
use tokio::time::timeout;
use umbel_core::ids::ShardId;
use umbel_storage::Ledger as _;

use super::{Clients, client_id, connection::Connection, pause};
use crate::trace;

/// The QoS, No Local and Retain As Published.
type Options = (u8, bool, bool);

struct Subscriber {
    clients: Arc<Clients>,
    id: &'static str,
    /// The states that each filter may have. A request without an acknowledgement adds one.
    allowed: BTreeMap<String, Vec<Option<Options>>>,
    last_request: Vec<Filter>,
}

pub(super) async fn run(clients: Arc<Clients>, id: &'static str) {
    trace::count("checked: subscriptions", 0);
    let mut subscriber = Subscriber {
        clients: Arc::clone(&clients),
        id,
        allowed: BTreeMap::new(),
        last_request: Vec::new(),
    };
    while !clients.is_stopping() {
        if let Some(connection) = Connection::open(&clients, id, true, None).await {
            subscriber.use_connection(connection).await;
        }
    }
    while !subscriber.verify().await {
        pause(50..300).await;
    }
}

impl Subscriber {
    /// Leaves after a failed request, so that the next epoch fences it.
    async fn use_connection(&mut self, mut connection: Connection) -> Option<()> {
        while !self.clients.is_stopping() && random_bool(0.8) {
            self.change(&mut connection).await?;
            // A later change writes all subscriptions again, which would hide a lost one.
            for _ in 0..random_range(0..12) {
                self.verify().await;
                let keep_alive = async { while connection.poll().await.is_some() {} };
                timeout(trace::random_millis(100..600), keep_alive)
                    .await
                    .err()?;
            }
        }
        Some(())
    }

    async fn change(&mut self, connection: &mut Connection) -> Option<()> {
        if random_bool(0.25) {
            let path = self.random_filter().path;
            let states = self.allowed.entry(path.clone()).or_default();
            states.push(None);
            connection.unsubscribe(path).await?;
            *states = vec![None];
            return Some(());
        }

        if random_bool(0.03) {
            // These outgrow the list of a session.
            let long_filter = |number| Filter::new(format!("{number:0220}"), QoS::AtLeastOnce);
            self.last_request = (0..20).map(long_filter).collect();
        } else if self.last_request.is_empty() || random_bool(0.7) {
            self.last_request = vec![self.random_filter()];
        }

        let has_options = !connection.is_mqtt311;
        let options = |filter: &Filter| {
            let no_local = has_options && filter.nolocal;
            Some((
                filter.qos as u8,
                no_local,
                has_options && filter.preserve_retain,
            ))
        };
        for filter in &self.last_request {
            let states = self.allowed.entry(filter.path.clone());
            states.or_insert_with(|| vec![None]).push(options(filter));
        }
        connection.subscribe_with(self.last_request.clone()).await?;
        for filter in &self.last_request {
            self.allowed
                .insert(filter.path.clone(), vec![options(filter)]);
        }
        Some(())
    }

    fn random_filter(&self) -> Filter {
        let number = random_range(0..2);
        let path = if random() {
            format!("umbel/devices/{}/{number}", self.id)
        } else {
            format!("subscriptions/{number}/#")
        };
        let qos = if random() {
            QoS::AtLeastOnce
        } else {
            QoS::ExactlyOnce
        };
        Filter {
            nolocal: random(),
            preserve_retain: random(),
            ..Filter::new(path, qos)
        }
    }

    /// Asks a random node. Returns `false` unless it serves the session.
    async fn verify(&self) -> bool {
        let client = client_id(self.id);
        let views = self.clients.call(move |node| {
            let shard = ShardId::for_key(client.as_str(), node.shards.shards());
            let broker = &node.engine.broker;
            let is_served = broker.clients_with_shards(None, 1).1.contains(&shard);
            let views = is_served.then(|| broker.subscriptions(&client).unwrap_or_default());
            Box::pin(std::future::ready(views))
        });
        let Ok(Some(Some(views))) = timeout(Duration::from_millis(200), views).await else {
            return false;
        };

        let mut actual: BTreeMap<_, _> = self.allowed.keys().map(|path| (path, None)).collect();
        for view in &views {
            let options = (view.qos as u8, view.no_local, view.retain_as_published);
            actual.insert(&view.filter, Some(options));
        }
        for (path, options) in actual {
            let allowed = self.allowed.get(path).map_or(&[][..], Vec::as_slice);
            if !allowed.contains(&options) {
                trace::violation(format_args!(
                    "G1: the subscription of {} to {path} is {options:?}, not one of {allowed:?}",
                    self.id
                ));
            }
        }
        trace::count("checked: subscriptions", 1);
        true
    }
}
