//! The gateway's part of streams: a message is decoded on its publisher's task, offered to the sinks, and its reports are queued
//! for the owners of their devices ([`super::forwarding`]).

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::join_all;
use metrics::counter;
use umbel_core::{
    controllers::SensorTopic,
    ids::{DeviceId, NodeId},
    message::{Message, Qos},
    streams::{
        Author, Decoded, F2_SENSORS, Latest, Offer, RowIds, SinkPort, Spooled, Status, basic_ingest,
    },
};

use super::{
    registry::RunningStream,
    rpc::{ForwardReports, GetLatestValues, GetStreamStatuses},
};
use crate::{
    metrics::STREAM_UNKNOWN_RULE,
    model::Refused,
    router::{FleetRouter, Inner},
};

/// What streams and sinks did with a message.
#[derive(Default)]
pub struct Tapped {
    /// Whether its publisher is not to hear that nobody wanted it.
    pub is_taken: bool,
    /// Whether it came by basic ingest for a stream, and is for no subscriber.
    pub is_consumed: bool,
    /// What its acknowledgement waits for.
    pub spooled: Vec<Spooled>,
    /// And what a profile makes of it.
    pub committed: Option<crate::Committed>,
}

/// How streams are doing in the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamStatuses {
    /// By name, summed over the nodes that answered.
    pub streams: BTreeMap<String, Status>,
    /// The nodes that did not.
    pub missing: Vec<NodeId>,
}

impl FleetRouter {
    /// Says where the sinks of this node are. Only the first call counts.
    pub fn deliver_to(&self, sinks: Arc<dyn SinkPort>) {
        let events = crate::events::sink_observer::ToSinks(Arc::clone(&sinks));
        self.0.fleet.observe_events(Arc::new(events));
        if self.0.sinks.set(sinks).is_err() {
            tracing::warn!("the sinks are already attached");
        }
    }

    /// Shows streams and sinks a message that enters the cluster here. One that nobody wants costs a comparison for each topic
    /// of a stream.
    pub fn tap(&self, message: &Message, author: Author<'_>) -> Tapped {
        let inner = &self.0;
        let mut tapped = Tapped::default();
        let streams = inner.fleet.common.streams.all();
        for running in streams.iter().filter(|one| !one.stream.is_disabled) {
            if let Some(decoded) = running.stream.take(message, author) {
                tapped.is_taken = true;
                tapped
                    .spooled
                    .extend(inner.pass_on(running, message, decoded, None));
            }
        }
        self.interpret(message, author, &mut tapped);
        if let Some(topic) = SensorTopic::parse(&message.topic)
            && let Some(running) = streams.iter().find(|one| *one.stream.name == *F2_SENSORS)
            && !running.stream.is_disabled
        {
            tapped.is_taken = true;
            tapped
                .spooled
                .extend(inner.queue_frame(running, topic, message));
        }
        if let Some((rule, _)) = basic_ingest(&message.topic) {
            if !tapped.is_taken {
                counter!(STREAM_UNKNOWN_RULE).increment(1);
            }
            // As on AWS, where no client learns which rules there are.
            tapped.is_taken = true;
            tapped.is_consumed = streams.iter().any(|one| one.stream.is_rule(rule));
        }
        let sinks = inner.sinks.get();
        tapped
            .spooled
            .extend(sinks.and_then(|sinks| sinks.tap(message)));
        tapped
    }

    /// The latest values of a device by metric, as far as its owner has heard.
    pub async fn latest(&self, device: &DeviceId) -> Result<BTreeMap<String, Latest>, Refused> {
        let inner = &self.0;
        match inner.fleet.latest(device) {
            Err(Refused::NotOwner) if inner.do_all_know_streams() => {},
            Err(Refused::NotOwner) => return Ok(BTreeMap::new()),
            read => return read,
        }
        let device = device.clone();
        inner.call(GetLatestValues { device }).await
    }

    /// Asks every node how the streams are doing.
    pub async fn stream_statuses(&self) -> StreamStatuses {
        let inner = &self.0;
        let peers = inner.nodes.peers();
        let asked = join_all(peers.iter().map(|peer| inner.statuses_of(peer.node))).await;
        let mut all = StreamStatuses {
            streams: inner.fleet.common.streams.statuses(),
            missing: Vec::new(),
        };
        for (peer, theirs) in peers.iter().zip(asked) {
            let Some(mut theirs) = theirs else {
                all.missing.push(peer.node);
                continue;
            };
            for (name, status) in &mut all.streams {
                *status += theirs.remove(name).unwrap_or_default();
            }
        }
        all
    }
}

impl Inner {
    pub(crate) fn do_all_know_streams(&self) -> bool {
        self.supports::<ForwardReports>()
    }

    /// Shows streams what a device said with a heartbeat, as a message of its own topic.
    pub(crate) fn tap_heartbeat(&self, device: &DeviceId, said: Option<String>) -> Vec<Spooled> {
        let common = &self.fleet.common;
        let topic = format!("umbel/devices/{device}/heartbeat");
        let payload = said.map_or_else(|| "{}".into(), Into::into);
        let message =
            Message::from_cluster(topic, payload, Qos::AtLeastOnce, common.clock.shared());
        let streams = common.streams.all();
        let wanting = streams
            .iter()
            .filter(|one| one.stream.takes_heartbeats() && !one.stream.is_disabled);
        wanting
            .filter_map(|one| {
                self.pass_on(
                    one,
                    &message,
                    one.stream.take_heartbeat(device, &message),
                    None,
                )
            })
            .collect()
    }

    pub(crate) fn pass_on(
        &self,
        running: &RunningStream,
        message: &Message,
        decoded: Decoded,
        ids: Option<&RowIds>,
    ) -> Option<Spooled> {
        running.meter.took(message, &decoded);
        let offer = Offer {
            stream: &running.stream.name,
            sinks: &running.stream.sinks,
            message,
            device: decoded.device.as_ref(),
            reports: &decoded.reports,
            ids,
        };
        let spooled = self.sinks.get().and_then(|sinks| sinks.offer(offer));
        for report in decoded.reports {
            self.enqueue(report, running.stream.keeps_history);
        }
        spooled
    }

    async fn statuses_of(&self, node: NodeId) -> Option<BTreeMap<String, Status>> {
        let reply = self.call_node(node, GetStreamStatuses, self.timing.deadline);
        reply.await.ok()?.ok()
    }
}
