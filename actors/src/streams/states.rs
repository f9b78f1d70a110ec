//! The states of devices, and samples of the fields that could be states but are not stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use umbel_core::{
    ids::{ClientId, DeviceId},
    index::Index,
    message::Message,
    streams::{Decoded, LatestState, StateValue, Stream, UnstoredField},
    time::Timestamp,
};

use super::{
    checkpoint,
    registry::{RunningStream, Streams},
    rpc::{Batch, GetLatestStates, ListUnstoredFields},
};
use crate::{
    fleet::LocalFleet,
    model::Refused,
    router::{FleetRouter, Inner},
    shard::Shard,
};

/// A gateway decodes one message of each stream a second time in this period.
const SAMPLE_PERIOD_MILLIS: u64 = 100;
/// A larger message is not sampled.
const SAMPLE_BYTES_MAX: usize = 16 << 10;
/// Per stream and node. Beyond this, the field that was seen least recently is forgotten.
const UNSTORED_FIELDS_MAX: usize = 256;

/// The sampling state of one stream.
#[derive(Default)]
pub(super) struct FieldSamples {
    /// The period of the gateway's last sample.
    last_period: AtomicU64,
    /// The fields that this node has seen as a shard owner.
    seen_at: Mutex<BTreeMap<UnstoredField, Timestamp>>,
}

impl FieldSamples {
    fn is_due(&self, now: Timestamp) -> bool {
        let period = now.millis() / SAMPLE_PERIOD_MILLIS;
        self.last_period.load(Relaxed) != period && self.last_period.swap(period, Relaxed) != period
    }

    fn add(&self, field: UnstoredField, now: Timestamp) {
        let mut seen_at = self.seen_at.lock();
        seen_at.insert(field, now);
        if seen_at.len() > UNSTORED_FIELDS_MAX
            && let Some((oldest, _)) = seen_at.iter().min_by_key(|(_, at)| **at)
        {
            let oldest = oldest.clone();
            seen_at.remove(&oldest);
        }
    }
}

impl Inner {
    /// Sends a sample to the device's owner, which knows its type.
    pub(super) fn sample_fields(
        &self,
        running_stream: &RunningStream,
        message: &Message,
        decode: impl FnOnce(&Stream) -> Option<Decoded>,
    ) {
        if message.payload.len() <= SAMPLE_BYTES_MAX
            && running_stream.meter.samples.is_due(message.received_at)
            && self.nodes.is_upgraded()
            && let Some(sample) = running_stream.sampler.sample(decode)
        {
            self.enqueue(sample, false, None);
        }
    }
}

impl Shard {
    /// Whether a stream or the device's type declares a state. Readers ignore the latest value of any
    /// other state, because no report can change it. The caller must not hold the latest values.
    pub(crate) fn declares_state(&self, index: &Index, device: &DeviceId, name: &str) -> bool {
        let device_type = index.device_type(device.as_str());
        let streams = self.common.streams.all();
        streams
            .iter()
            .any(|running| running.stream.states.stores(name, device_type))
    }

    /// Removes the states that neither the stream nor the device's type declares, and notes the fields of samples.
    pub(super) fn select_states(&self, batch: &mut Batch) {
        let streams = self.common.streams.all();
        for report in batch
            .reports
            .iter_mut()
            .map(|forwarded| &mut forwarded.report)
        {
            let Some(states) = &mut report.states else {
                continue;
            };
            let running_stream = streams
                .iter()
                .find(|running| running.stream.name == report.stream);
            let index = self.index.read();
            let device_type = index.device_type(report.device.as_str());

            if !states.is_sample {
                match running_stream {
                    Some(running) => running.stream.states.apply(states, device_type),
                    None => states.values.clear(),
                }
                report.states.take_if(|states| states.values.is_empty());
            } else if let Some(running_stream) = running_stream {
                for (name, value) in states.values.drain(..) {
                    let field = UnstoredField {
                        device_type: device_type.map(str::to_owned),
                        name,
                        is_boolean: matches!(value, StateValue::Boolean(_)),
                    };
                    running_stream.meter.samples.add(field, report.received_at);
                }
            }
        }
    }
}

impl Streams {
    /// Omits the sampled fields that are stored, or have been declared since.
    pub(super) fn unstored_fields(&self) -> Vec<(String, UnstoredField)> {
        let mut fields = Vec::new();
        for RunningStream { stream, meter, .. } in self.all().iter() {
            let seen_at = meter.samples.seen_at.lock();
            let unstored = seen_at.keys().filter(|field| {
                !stream
                    .states
                    .stores(&field.name, field.device_type.as_deref())
            });
            fields.extend(unstored.map(|field| (stream.name.as_ref().to_owned(), field.clone())));
        }
        fields
    }
}

impl LocalFleet {
    pub(super) fn latest_states(&self, device: &DeviceId) -> Result<Vec<LatestState>, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term_for(&client)?;

        let table = shard.latest_values.read();
        let mut states = table.states(device).cloned().unwrap_or_default();
        let is_loaded = table.is_loaded;
        drop(table);
        if !is_loaded {
            states.restore(&checkpoint::read(shard, device)?.states.unwrap_or_default());
            shard.ensure_term_for(&client, term)?;
        }

        let index = shard.index.read();
        let declared = states
            .iter()
            .filter(|state| shard.declares_state(&index, device, &state.name));
        Ok(declared.cloned().collect())
    }
}

impl FleetRouter {
    /// Returns the latest value of each state that the device's owner has received.
    pub async fn latest_states(&self, device: &DeviceId) -> Result<Vec<LatestState>, Refused> {
        let inner = &self.0;
        let streams = &inner.fleet.common.streams;
        // This also covers an upgrade, during which nothing can declare a state.
        if streams
            .all()
            .iter()
            .all(|running| running.stream.states.is_empty())
        {
            return Ok(Vec::new());
        }
        let device = device.clone();
        Box::pin(inner.call(GetLatestStates { device })).await
    }

    /// Collects the unstored fields of each stream from the nodes that respond.
    pub async fn unstored_fields(&self) -> BTreeMap<String, BTreeSet<UnstoredField>> {
        let inner = &self.0;
        let timeout = inner.timing.request_timeout;
        let peers = inner.nodes.peers();
        let calls = peers
            .iter()
            .map(|peer| inner.call_node(peer.node, ListUnstoredFields, timeout));
        let replies = join_all(calls).await.into_iter().flatten().flatten();

        let mut by_stream = BTreeMap::<_, BTreeSet<_>>::new();
        for (stream, field) in replies
            .flatten()
            .chain(inner.fleet.common.streams.unstored_fields())
        {
            by_stream.entry(stream).or_default().insert(field);
        }
        by_stream
    }
}
