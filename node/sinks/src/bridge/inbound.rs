//! Inbound direction: from the remote broker to this cluster.
//!
//! Every node uses the same persistent session, and acknowledges a message only after publishing it
//! locally. The remote broker therefore queues messages while no node is connected, and two nodes
//! that both consider themselves the receiver get no duplicates.

mod history;
mod retained;

use std::{
    convert::Infallible,
    pin::pin,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::{pending, select_all},
    stream,
};
use rumqttc::v5::mqttbytes::{
    QoS,
    v5::{Publish, RetainForwardRule, SubscribeReasonCode},
};
use tokio::{
    sync::{Mutex, Notify, mpsc, watch},
    time::sleep,
};
use umbel_core::{
    ids::{ClientId, Name, ShardId},
    message::{Message, Properties, Qos},
    sinks::{Bridge, Mapping, Target, filters::subscription_groups},
    topic::{Filter, device_scope, mix},
};

use self::{
    history::{FilterHistory, load_filters, store_filters},
    retained::{Disposition, RetainedTopics, is_stored, replays_at_each_connect},
};
use super::{
    PUBLISHER_PREFIX, VIA,
    client::{Client, ConnectError, Event, Events, Options, PACKET_BYTES_MAX},
    client_id, truncate_name,
};
use crate::{
    connection::tls_config,
    delivery::BACKOFF,
    host::{BridgePublishError, DecryptedSink},
    queue::Queue,
    stats::{Direction, LossReason},
};

/// Maximum concurrent local publishes.
const IN_FLIGHT_MAX: u16 = 64;
/// Number of devices whose requests can be in flight concurrently.
const LANES: u16 = 16;
const DELAY_REPORT_INTERVAL: Duration = Duration::from_secs(15);
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Receives messages whenever this node is the designated receiver. Never returns.
pub(crate) async fn receive(sink: &Name, queue: &Queue, seed: u64) {
    let wait_for_role = async |runs_bridges: bool| {
        while queue.host.runs_inbound_bridges() != runs_bridges {
            sleep(ROLE_POLL_INTERVAL).await;
        }
    };
    let mut failures = 0_u32;
    loop {
        if !queue.host.runs_inbound_bridges() {
            queue.stats.set_receiving(None);
        }
        wait_for_role(true).await;

        let received_before = queue.stats.status().received;
        tokio::select! {
            () = wait_for_role(false) => queue.stats.record_success(Direction::In),
            Err(reason) = Box::pin(run_session(sink, queue)) => {
                if queue.stats.status().received > received_before {
                    failures = 0;
                }
                // The devices behind the bridge go offline only if the reconnect fails too.
                let was_receiving = queue.stats.is_receiving() == Some(true);
                queue.stats.set_receiving((!was_receiving).then_some(false));
                queue.stats.record_failure(Direction::In, &reason);
                sleep(BACKOFF.delay(failures, mix(seed, failures.into()))).await;
                failures = failures.saturating_add(1);
                if !queue.host.runs_inbound_bridges() {
                    queue.stats.record_success(Direction::In);
                }
            },
        }
    }
}

/// One connection.
struct Session<'a> {
    queue: &'a Queue,
    target: &'a Bridge,
    cluster_name: &'a str,
    filters: &'a [Filter],
    added_filters: Vec<Filter>,
    /// The position of `filters` in `filter_groups`.
    connection_index: usize,
    filter_groups: &'a [Vec<Filter>],
    /// Ends with `filter_groups`.
    history: &'a FilterHistory,
    history_key: &'a str,
    /// Signaled if this connection gets the bridge's last SUBACK.
    all_subscribed: Notify,
    /// The number of the bridge's connections that wait for their SUBACK.
    pending_subacks: &'a AtomicUsize,
    /// The filters of all connections that the broker rejected.
    rejected_filters: &'a parking_lot::Mutex<Vec<Filter>>,
    first_connection: &'a FirstConnection,
    publisher: Option<ClientId>,
    client: Client,
    /// The mutexes are FIFO, which preserves the order within a lane.
    lanes: Vec<Mutex<()>>,
    /// Once set, nothing more is published, because the broker will redeliver it.
    failure: OnceLock<String>,
}

/// Detects a broker that assigns the client ID, so that a further connection replaces the first.
struct FirstConnection {
    is_confirmed: watch::Sender<bool>,
    has_siblings: AtomicBool,
    is_evicted: AtomicBool,
}

async fn run_session(name: &Name, queue: &Queue) -> Result<Infallible, String> {
    let first_connection = FirstConnection {
        is_confirmed: watch::channel(false).0,
        has_siblings: AtomicBool::new(false),
        is_evicted: AtomicBool::new(false),
    };
    let Err(error) = Box::pin(run_connections(name, queue, &first_connection)).await;
    if !first_connection.is_evicted.load(Ordering::Relaxed) {
        return Err(error);
    }
    report_shared_connection(queue, &error);
    Box::pin(run_connections(name, queue, &first_connection)).await
}

fn report_shared_connection(queue: &Queue, reason: &str) {
    queue.stats.record_error(&format!(
        "overlapping `in` filters share a connection, which can cause duplicates: {reason}"
    ));
}

/// Returns the filters of each connection. An empty group drains a session that earlier filters needed.
fn plan_connections(
    target: &Bridge,
    history: &FilterHistory,
    first_connection: &FirstConnection,
) -> Vec<Vec<Filter>> {
    let mut groups = subscription_groups(&target.inbound);
    if first_connection.is_evicted.load(Ordering::Relaxed) {
        return vec![groups.concat()];
    }
    let previous_count = history.connections();
    groups.resize(groups.len().max(previous_count), Vec::new());
    groups
}

async fn run_connections(
    name: &Name,
    queue: &Queue,
    first_connection: &FirstConnection,
) -> Result<Infallible, String> {
    let DecryptedSink { sink, cluster_name } = queue.host.open(name.clone()).await?;
    let Target::Mqtt(target) = sink.target else {
        return Err("the sink is no longer a bridge".to_owned());
    };
    let tls = tls_config(sink.tls.as_ref()).await?;
    let connect = |role: String| {
        let options = Options {
            target: &target,
            tls: tls.clone(),
            client_id: client_id(name, &target, &cluster_name, &role),
            in_flight_max: IN_FLIGHT_MAX,
            is_inbound: true,
        };
        Box::pin(options.connect())
    };

    if target.inbound.is_empty() {
        return Err("the bridge no longer has `in`".to_owned());
    }
    let history_key = format!("bridge/{name}");
    let mut history = load_filters(queue, &history_key).await;
    let mut filter_groups = plan_connections(&target, &history, first_connection);

    let link = connect("in".to_owned()).await?;
    let mut links = vec![link];
    while links.len() < filter_groups.len() {
        let role = format!("in-{}", links.len() + 1);
        match connect(role).await {
            Ok(link) => links.push(link),
            Err(ConnectError::Unreachable(reason)) => return Err(reason),
            // The broker may allow only one client ID. Duplicates are better than no messages.
            Err(ConnectError::Rejected(reason)) => {
                report_shared_connection(queue, &reason);
                let shared_filters = filter_groups.split_off(links.len() - 1).concat();
                filter_groups.push(shared_filters);
            },
        }
    }
    first_connection
        .has_siblings
        .store(links.len() > 1, Ordering::Relaxed);
    let added_filters = history.added_filters(&filter_groups);
    history.push(filter_groups.clone());

    let pending_subacks = AtomicUsize::new(
        filter_groups
            .iter()
            .filter(|group| !group.is_empty())
            .count(),
    );
    let rejected_filters = parking_lot::Mutex::default();
    let mut sessions = Vec::new();
    for (connection_index, (link, filters)) in links.into_iter().zip(&filter_groups).enumerate() {
        let session = Session {
            queue,
            target: &target,
            cluster_name: &cluster_name,
            filters,
            added_filters: added_filters
                .get(connection_index)
                .cloned()
                .unwrap_or_default(),
            connection_index,
            filter_groups: &filter_groups,
            history: &history,
            history_key: &history_key,
            all_subscribed: Notify::new(),
            pending_subacks: &pending_subacks,
            rejected_filters: &rejected_filters,
            first_connection,
            publisher: ClientId::parse(&format!("{PUBLISHER_PREFIX}{}", truncate_name(name))).ok(),
            client: link.client,
            lanes: (0..LANES).map(|_| Mutex::default()).collect(),
            failure: OnceLock::new(),
        };
        sessions.push(Box::pin(session.run(link.events)));
    }
    select_all(sessions).await.0
}

impl Session<'_> {
    fn update_subscriptions(&self) -> Result<(), String> {
        let retain_rule = if replays_at_each_connect(self.target) {
            RetainForwardRule::OnEverySubscribe
        } else {
            RetainForwardRule::OnNewSubscribe
        };
        // Subscribe first, so that an edited filter leaves no gap.
        if !self.filters.is_empty() {
            self.client
                .subscribe(self.filters.iter().map(Filter::as_str), &retain_rule)?;
        }

        let mut known_filters = self.history.filters(self.connection_index);
        known_filters.extend(self.target.inbound.iter().map(|mapping| &mapping.filter));
        for filter in known_filters {
            // The persistent session may still have it.
            if !self.filters.contains(filter) {
                self.client.unsubscribe(filter.as_str())?;
            }
        }
        Ok(())
    }

    async fn run(self, events: Events) -> Result<Infallible, String> {
        // Until the first SUBACK, this connection may have taken over the first one's session.
        if self.connection_index > 0 {
            let mut confirmed = self.first_connection.is_confirmed.subscribe();
            confirmed
                .wait_for(|is_confirmed| *is_confirmed)
                .await
                .map(drop)
                .map_err(|error| error.to_string())?;
        }
        self.update_subscriptions()?;

        // Use two loops, so that a completed publish does not cancel the event loop in the middle of a
        // packet.
        let (sender, receiver) = mpsc::channel(IN_FLIGHT_MAX.into());
        tokio::select! {
            ended = Box::pin(self.read(events, sender)) => ended,
            ended = Box::pin(self.publish_all(receiver)) => ended,
            ended = Box::pin(self.store_history()) => ended,
        }
    }

    async fn store_history(&self) -> Result<Infallible, String> {
        self.all_subscribed.notified().await;
        store_filters(self.queue, self.history_key, self.granted_filters()).await;
        pending().await
    }

    async fn read(
        &self,
        mut events: Events,
        sender: mpsc::Sender<Publish>,
    ) -> Result<Infallible, String> {
        let mut retained = RetainedTopics::new(self.target);
        retained.added_filters.clone_from(&self.added_filters);
        loop {
            let event = events.poll().await.inspect_err(|_| {
                let first_connection = self.first_connection;
                if first_connection.has_siblings.load(Ordering::Relaxed)
                    && !*first_connection.is_confirmed.borrow()
                {
                    first_connection.is_evicted.store(true, Ordering::Relaxed);
                }
            })?;

            if let Event::Received(mut packet) = event {
                self.discard_if_too_large(&mut packet);
                let is_repeated = match retained.classify(&mut packet) {
                    Disposition::Publish => false,
                    Disposition::Skip => true,
                    Disposition::SkipIfStored => {
                        is_stored(self.queue.host.as_ref(), self.message(&packet)).await
                    },
                };
                if is_repeated {
                    packet.topic = Bytes::new();
                    self.queue.stats.skipped(1);
                }
                sender
                    .send(*packet)
                    .await
                    .map_err(|error| error.to_string())?;
            } else if let Event::Subscribed(codes) = event {
                self.first_connection.is_confirmed.send_replace(true);
                self.on_suback(&codes);
                retained.is_subscribed = true;
                if self.pending_subacks.load(Ordering::Relaxed) == 0 {
                    self.all_subscribed.notify_one();
                }
            }
        }
    }

    /// Frees the content at once. The packet, without a topic, still waits for its turn to be acknowledged.
    fn discard_if_too_large(&self, packet: &mut Publish) {
        if packet.payload.len() > PACKET_BYTES_MAX as usize {
            packet.topic = Bytes::new();
            packet.payload = Bytes::new();
            self.queue.stats.record_lost(LossReason::InboundRefused, 1);
            self.queue
                .stats
                .record_error("an inbound message is larger than 1 MiB");
        }
    }

    fn is_duplicate(&self, packet: &Publish) -> bool {
        let topic = str::from_utf8(&packet.topic).unwrap_or_default();
        self.history
            .is_duplicate(self.connection_index, topic, &self.rejected_filters.lock())
    }

    fn granted_filters(&self) -> Vec<Vec<Filter>> {
        let mut groups = self.filter_groups.to_vec();
        for group in &mut groups {
            group.retain(|filter| !self.rejected_filters.lock().contains(filter));
        }
        groups
    }

    /// Handles the SUBACK. Granted filters keep working if another one is rejected.
    fn on_suback(&self, codes: &[SubscribeReasonCode]) {
        let address = &self.target.address;
        let mut rejected_filters = self.rejected_filters.lock();
        for (filter, code) in self.filters.iter().zip(codes) {
            if !matches!(code, SubscribeReasonCode::Success(_))
                && !rejected_filters.contains(filter)
            {
                rejected_filters.push(filter.clone());
                let filter = filter.as_str();
                let reason = format!("{address} refuses the subscription to `{filter}`: {code:?}");
                self.queue.stats.record_failure(Direction::In, &reason);
            }
        }

        let is_last_suback = self.pending_subacks.fetch_sub(1, Ordering::Relaxed) == 1;
        if self
            .filters
            .iter()
            .any(|filter| !rejected_filters.contains(filter))
        {
            self.queue.stats.set_receiving(Some(true));
        } else if is_last_suback && self.queue.stats.is_receiving().is_none() {
            self.queue.stats.set_receiving(Some(false));
        }
        if is_last_suback && rejected_filters.is_empty() {
            self.queue.stats.record_success(Direction::In);
        }
    }

    async fn publish_all(
        &self,
        mut packets: mpsc::Receiver<Publish>,
    ) -> Result<Infallible, String> {
        let packets = stream::poll_fn(|context| packets.poll_recv(context));
        let published = packets.map(|packet| self.publish(packet));
        let mut published = pin!(published.buffered(IN_FLIGHT_MAX.into()));
        while let Some(packet) = published.next().await {
            if !self.client.acknowledge(&packet?) {
                return Err("the broker sent more unacknowledged messages than allowed".to_owned());
            }
        }
        Err("the connection ended".to_owned())
    }

    /// Publishes a message, and returns the packet once it can be acknowledged.
    async fn publish(&self, packet: Publish) -> Result<Publish, String> {
        if packet.topic.is_empty() {
            return Ok(packet);
        }
        let stats = &self.queue.stats;
        let Some(message) = self
            .message(&packet)
            .filter(|_| !self.is_duplicate(&packet))
        else {
            stats.skipped(1);
            return Ok(packet);
        };

        // Shadow requests queue at the shard owner. Many concurrent ones would time out, be applied
        // anyway, and be redelivered.
        let device = device_scope(&message.topic).filter(|_| message.topic.starts_with('$'));
        let lane = device.and_then(|device| {
            self.lanes
                .get(usize::from(ShardId::for_key(device.as_str(), LANES).0))
        });
        let _guard = match lane {
            Some(lane) => Some(lane.lock().await),
            None => None,
        };
        if let Some(reason) = self.failure.get() {
            return Err(reason.clone());
        }

        let mut publishing = self.queue.host.publish(message);
        let result = loop {
            match tokio::time::timeout(DELAY_REPORT_INTERVAL, &mut publishing).await {
                Ok(result) => break result,
                Err(_elapsed) => stats.record_error(
                    "an inbound message is delayed: a shard or a disk does not accept it yet",
                ),
            }
        };

        match result {
            Ok(()) => stats.received(),
            Err(BridgePublishError::Refused(reason) | BridgePublishError::Busy(reason)) => {
                stats.record_lost(LossReason::InboundRefused, 1);
                stats.record_error(&format!("an inbound message was rejected: {reason}"));
            },
            Err(BridgePublishError::Unavailable(reason)) => {
                let reason = || format!("an inbound message is delayed: {reason}");
                return Err(self.failure.get_or_init(reason).clone());
            },
        }
        Ok(packet)
    }

    /// Converts a packet. Returns `None` if it has already passed through this cluster or matches
    /// no mapping.
    fn message(&self, packet: &Publish) -> Option<Message> {
        let topic = Mapping::apply(&self.target.inbound, str::from_utf8(&packet.topic).ok()?)?;
        let packet_properties = packet.properties.clone().unwrap_or_default();
        let is_via_this_cluster =
            |(name, value): &(String, String)| name == VIA && value == self.cluster_name;
        if packet_properties
            .user_properties
            .iter()
            .any(is_via_this_cluster)
        {
            return None;
        }

        let now = self.queue.host.now();
        let ttl = packet_properties.message_expiry_interval.map(u64::from);
        let properties = Properties {
            payload_is_utf8: packet_properties
                .payload_format_indicator
                .map(|format| format == 1),
            content_type: packet_properties.content_type,
            response_topic: packet_properties.response_topic,
            correlation_data: packet_properties.correlation_data,
            user: packet_properties.user_properties,
        };

        let qos = if packet.qos == QoS::AtMostOnce {
            Qos::AtMostOnce
        } else {
            Qos::AtLeastOnce
        };
        Some(Message {
            retain: packet.retain && !topic.starts_with('$'),
            publisher: self.publisher.clone(),
            expires_at: ttl.map(|seconds| now + Duration::from_secs(seconds)),
            properties: (properties != Properties::default()).then(|| Box::new(properties)),
            ..Message::from_cluster(topic, packet.payload.clone(), qos, now)
        })
    }
}

#[cfg(test)]
mod tests;
