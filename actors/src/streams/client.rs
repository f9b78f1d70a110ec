//! Gateway side of streams. A message is decoded on its publisher's task and offered to the sinks.
//! Its reports are queued for the shard owners ([`super::forwarding`]).

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use futures_util::future::join_all;

use umbel_core::{
    controllers::SensorTopic,
    ids::{DeviceId, NodeId},
    message::{Message, Qos},
    streams::{
        Author, Decoded, F2_SENSORS, Latest, Report, RowIds, SinkPort, Status, StreamOutput,
        parse_basic_ingest,
    },
};

use super::{
    receipt::{Receipt, Urgency, Writes},
    registry::RunningStream,
    rpc::{GetLatestValues, GetStreamStatuses, ListUnregistered},
};
use crate::{
    model::Refused,
    router::{FleetRouter, Inner},
};

/// Result of passing a message to streams and sinks.
#[derive(Default)]
pub struct TapOutcome {
    /// If set, the publisher is not told that there were no matching subscribers.
    pub is_matched: bool,
    /// The message reached a stream through basic ingest and is not delivered to subscribers.
    pub is_consumed: bool,
    /// The writes that the acknowledgment waits for.
    pub writes: Writes,
    /// The profile's commit, which the acknowledgment also waits for.
    pub committed: Option<crate::Committed>,
}

/// Status of all streams across the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamStatuses {
    /// Status by stream name, summed over the nodes that responded.
    pub streams: BTreeMap<String, Status>,
    /// Nodes that did not respond.
    pub missing_nodes: Vec<NodeId>,
}

impl FleetRouter {
    /// Attaches this node's sinks. Only the first call has an effect.
    pub fn attach_sinks(&self, sinks: Arc<dyn SinkPort>) {
        if self.0.fleet.common.sinks.set(sinks).is_err() {
            tracing::warn!("the sinks are already attached");
        }
    }

    /// Passes a message that enters the cluster on this node to streams and sinks. An unmatched
    /// message costs one comparison per stream topic.
    pub fn tap(&self, message: &Message, author: Author<'_>, urgency: Urgency) -> TapOutcome {
        // A will or a message of the cluster has no publisher that could send it again.
        let is_awaited = message.qos > Qos::AtMostOnce && !matches!(author, Author::Unverified);
        let mut writes = Writes::new(is_awaited);
        writes.urgency = urgency;
        self.tap_into(message, author, writes)
    }

    /// Queues the reports of a message again whose history write has failed. They complete the same receipt.
    pub fn retry_history(&self, message: &Message, author: Author<'_>, receipt: &Receipt) {
        if let Some(writes) = Writes::for_retry(receipt) {
            self.tap_into(message, author, writes);
        }
    }

    fn tap_into(&self, message: &Message, author: Author<'_>, writes: Writes) -> TapOutcome {
        let inner = &self.0;
        let mut outcome = TapOutcome {
            writes,
            ..TapOutcome::default()
        };

        let streams = inner.fleet.common.streams.all();
        for running_stream in streams
            .iter()
            .filter(|running_stream| !running_stream.stream.is_disabled)
        {
            if let Some(decoded) = running_stream.stream.decode_message(message, author) {
                outcome.is_matched = true;
                inner.dispatch_decoded(running_stream, message, decoded, None, &mut outcome.writes);
                inner.sample_fields(running_stream, message, |stream| {
                    stream.decode_message(message, author)
                });
            }
        }
        self.interpret(message, author, &mut outcome);
        if outcome.writes.is_retry() {
            return outcome;
        }

        if let Some(topic) = SensorTopic::parse(&message.topic)
            && let Some(running_stream) = streams
                .iter()
                .find(|running_stream| *running_stream.stream.name == *F2_SENSORS)
            && !running_stream.stream.is_disabled
        {
            outcome.is_matched = true;
            let spool =
                inner.queue_frame(running_stream, topic, message, outcome.writes.is_awaited);
            outcome.writes.spooled.extend(spool);
        }

        if let Some((rule, _)) = parse_basic_ingest(&message.topic) {
            outcome.is_consumed = streams
                .iter()
                .any(|running_stream| running_stream.stream.is_rule(rule));
        }
        let sinks = inner.fleet.common.sinks.get();
        outcome
            .writes
            .spooled
            .extend(sinks.and_then(|sinks| sinks.tap(message)));
        outcome
    }

    /// Returns the latest value of each metric that the device's owner has received.
    pub async fn latest(&self, device: &DeviceId) -> Result<BTreeMap<String, Latest>, Refused> {
        let inner = &self.0;
        match inner.fleet.latest(device) {
            Err(Refused::NotOwner) => {},
            result => return result,
        }
        let device = device.clone();
        inner.call(GetLatestValues { device }).await
    }

    /// Returns the IDs that have reported but have no record, with one result per shard.
    pub async fn unregistered_ids(&self) -> Vec<Result<Vec<DeviceId>, Refused>> {
        let inner = &self.0;
        let shards = inner.fleet.shards.iter();
        let calls = shards.map(|shard| inner.call(ListUnregistered { shard: shard.id }));
        join_all(calls).await
    }

    /// Collects the stream statuses from every node.
    pub async fn stream_statuses(&self) -> StreamStatuses {
        let inner = &self.0;
        let peers = inner.nodes.peers();
        let replies = join_all(peers.iter().map(|peer| inner.fetch_statuses(peer.node))).await;

        let mut statuses = StreamStatuses {
            streams: inner.fleet.common.streams.statuses(),
            missing_nodes: Vec::new(),
        };
        for (peer, peer_statuses) in peers.iter().zip(replies) {
            let Some(mut peer_statuses) = peer_statuses else {
                statuses.missing_nodes.push(peer.node);
                continue;
            };
            for (name, status) in &mut statuses.streams {
                *status += peer_statuses.remove(name).unwrap_or_default();
            }
        }
        statuses
    }
}

impl Inner {
    /// Passes a heartbeat payload to streams as a message on the device's heartbeat topic.
    pub(crate) fn tap_heartbeat(&self, device: &DeviceId, body: Option<String>) -> Writes {
        let common = &self.fleet.common;
        let topic = format!("umbel/devices/{device}/heartbeat");
        let payload = body.map_or_else(|| "{}".into(), Into::into);
        let message =
            Message::from_cluster(topic, payload, Qos::AtLeastOnce, common.clock.shared());

        let streams = common.streams.all();
        let heartbeat_streams = streams.iter().filter(|running_stream| {
            running_stream.stream.accepts_heartbeats() && !running_stream.stream.is_disabled
        });
        let mut writes = Writes::new(true);
        for running_stream in heartbeat_streams {
            let decoded = running_stream.stream.decode_heartbeat(device, &message);
            self.dispatch_decoded(running_stream, &message, decoded, None, &mut writes);
            self.sample_fields(running_stream, &message, |stream| {
                Some(stream.decode_heartbeat(device, &message))
            });
        }
        writes
    }

    pub(crate) fn dispatch_decoded(
        &self,
        running_stream: &RunningStream,
        message: &Message,
        decoded: Decoded,
        ids: Option<&RowIds>,
        writes: &mut Writes,
    ) {
        let is_for_history = running_stream.stream.keeps_history;
        if writes.is_retry() {
            return self.enqueue_all(decoded.reports, is_for_history, writes);
        }

        running_stream.meter.record_message(message, &decoded);
        // Sinks get no states. They do get a heartbeat without metrics.
        let is_for_sinks = |report: &Report| {
            !report.has_only_states() || running_stream.stream.accepts_heartbeats()
        };
        let mut reports = Cow::Borrowed(decoded.reports.as_slice());
        if !reports.iter().all(is_for_sinks) {
            reports.to_mut().retain(is_for_sinks);
        }
        let output = StreamOutput {
            stream: &running_stream.stream.name,
            sinks: &running_stream.stream.sinks,
            message,
            device: decoded.device.as_ref(),
            reports: &reports,
            ids,
        };
        let spooled = self
            .fleet
            .common
            .sinks
            .get()
            .and_then(|sinks| sinks.offer(output));
        writes.spooled.extend(spooled);
        self.enqueue_all(decoded.reports, is_for_history, writes);
    }

    pub(crate) fn enqueue_all(
        &self,
        reports: Vec<Report>,
        is_for_history: bool,
        writes: &mut Writes,
    ) {
        for report in reports {
            let write = is_for_history.then(|| writes.add_history_write()).flatten();
            if write.is_some() || !writes.is_retry() {
                self.enqueue(report, is_for_history, write);
            }
        }
    }

    async fn fetch_statuses(&self, node: NodeId) -> Option<BTreeMap<String, Status>> {
        let reply = self.call_node(node, GetStreamStatuses, self.timing.request_timeout);
        reply.await.ok()?.ok()
    }
}
