//! Owner side of streams: reports update the latest values and go to history, without waking actors
//! or committing.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::{
    device::Admission,
    ids::{ClientId, DeviceId, ShardId},
    index::Index,
    query::{Field, Value},
    streams::{HistoryPort, Latest, LatestValues, OnStored, SequencedReport, Stream},
};

use super::{
    checkpoint,
    latest::Full,
    receipt::Receipt,
    registry::DropReason,
    rpc::{Batch, ForwardedReport},
};
use crate::{fleet::LocalFleet, model::Refused, rpc::RequestId, shard::Shard};

/// The result of [`LocalFleet::ingest`].
#[derive(Default)]
pub(crate) struct IngestOutcome {
    /// The batches of shards that this node does not serve.
    pub(crate) rejected: Vec<Batch>,
    /// The other shards, each with the history write of its batch.
    pub(crate) accepted: Vec<(ShardId, Receipt)>,
}

impl LocalFleet {
    /// Replaces the running streams.
    pub fn set_streams(&self, streams: Vec<Stream>) {
        self.common.streams.replace_all(streams);
    }

    /// The profiles in force.
    pub fn profiles(&self) -> Arc<umbel_core::profiles::Profiles> {
        self.common.profiles.load_full()
    }

    /// Attaches the history recorder. Only the first call has an effect.
    pub fn attach_history(&self, history: Arc<dyn HistoryPort>) {
        if self.common.history.set(history).is_err() {
            tracing::warn!("a history recorder is already attached");
        }
    }

    /// The latest values of a device, by metric.
    pub(crate) fn latest(&self, device: &DeviceId) -> Result<BTreeMap<String, Latest>, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term_for(&client)?;

        let table = shard.latest_values.read();
        let values = table.get(device).into_iter().flat_map(LatestValues::iter);
        let mut values: BTreeMap<_, _> = values
            .map(|(name, latest)| (name.to_owned(), latest))
            .collect();

        if !table.is_loaded {
            drop(table);
            for (name, saved) in checkpoint::read(shard, device)?.metrics {
                if values
                    .get(&name)
                    .is_none_or(|existing| existing.at < saved.at)
                {
                    values.insert(name, saved);
                }
            }
            shard.ensure_term_for(&client, term)?;
        }
        Ok(values)
    }

    /// Ingests batches idempotently, with one history write for all of them. Unless `is_awaited`,
    /// history may delay the write, and the receipts do not wait for it.
    pub(crate) fn ingest(&self, batches: Vec<Batch>, is_awaited: bool) -> IngestOutcome {
        let mut ingested = IngestOutcome::default();
        let receipt = Receipt::default();
        let write = receipt.add();

        let mut history_reports =
            Vec::with_capacity(batches.iter().map(|batch| batch.reports.len()).sum());
        for batch in batches {
            match self
                .shard_by_id(batch.shard)
                .filter(|shard| shard.term().is_ok())
            {
                Some(shard) => {
                    let first_receipt =
                        self.ingest_batch(&shard, batch, &receipt, &mut history_reports);
                    let receipt = first_receipt.unwrap_or_else(|| receipt.clone());
                    ingested.accepted.push((shard.id, receipt));
                },
                None => ingested.rejected.push(batch),
            }
        }

        match self
            .common
            .history
            .get()
            .filter(|_| !history_reports.is_empty())
        {
            Some(history) if is_awaited => {
                let on_stored: OnStored = Box::new(|result| write.complete(result));
                history.append(history_reports, Some(on_stored));
            },
            Some(history) => {
                history.append(history_reports, None);
                write.complete(Ok(()));
            },
            None => write.complete(Ok(())),
        }
        ingested
    }

    /// Updates the latest values, and adds the reports for history to `history_reports`. For a retry,
    /// only returns the receipt of the first attempt.
    fn ingest_batch(
        &self,
        shard: &Shard,
        mut batch: Batch,
        receipt: &Receipt,
        history_reports: &mut Vec<SequencedReport>,
    ) -> Option<Receipt> {
        // Do this before locking the values, which is last in the lock order.
        shard.select_states(&mut batch);
        let registered = batch
            .reports
            .iter()
            .map(|forwarded| shard.has_device(&forwarded.report.device));
        let registered: Vec<_> = registered.collect();
        let is_admission_open = self.common.config.rules.admission == Admission::Open;
        let streams = &self.common.streams;

        let mut table = shard.latest_values.write();
        if let Some(first_receipt) = table.deduplicate(batch.id, receipt) {
            return Some(first_receipt);
        }
        table.changed_at = self.common.clock.shared();
        table.check_state_writes();
        let erasures = self.common.erasures.read();

        let sequences = base_sequence(batch.id)..;
        for ((forwarded, is_registered), sequence) in
            batch.reports.into_iter().zip(registered).zip(sequences)
        {
            let ForwardedReport {
                mut report,
                is_for_history,
                first_sequence,
            } = forwarded;
            if report.is_sample() || report.received_at < erasures.cutoff(report.device.as_str()) {
                continue;
            }

            let add_result = if is_registered || is_admission_open {
                table
                    .add(&report, is_registered)
                    .map_err(|Full| DropReason::TooManyUnregistered)
            } else {
                Err(DropReason::NotListed)
            };
            match add_result {
                Ok(0) => {},
                Ok(evicted_count) => streams.record_eviction(&report, evicted_count),
                Err(reason) => streams.dropped(&report, reason),
            }

            if add_result.is_ok()
                && let Some(name) = table.add_states(&mut report, receipt)
                && is_for_history
            {
                streams.record_unbounded_state(&report, &name);
            }

            if is_for_history && add_result.is_ok() {
                let sequence = first_sequence.unwrap_or(sequence);
                history_reports.push(SequencedReport { report, sequence });
            }
        }
        None
    }
}

/// Leaves 16 bits for the index of a report in its batch.
pub(super) const fn base_sequence(batch_id: RequestId) -> u64 {
    (batch_id.number << 24) | ((batch_id.gateway.0 & 0xff) << 16)
}

impl Shard {
    pub(super) fn unregistered_with_values(&self) -> Result<Vec<DeviceId>, Refused> {
        self.term()?;
        let table = self.latest_values.read();
        if !table.is_loaded {
            // The caller retries.
            return Err(Refused::NotOwner);
        }
        let with_values = table.unregistered().filter(|id| table.get(id).is_some());
        let mut ids: Vec<_> = with_values.chain(table.evicted()).cloned().collect();
        drop(table);

        ids.sort_unstable();
        ids.dedup();
        ids.retain(|id| !self.has_device(id));
        Ok(ids)
    }

    pub(crate) fn has_device(&self, device: &DeviceId) -> bool {
        let table = self.slot_table.read();
        let slot = table.get(&ClientId::from(device.clone()));
        slot.is_some_and(|slot| slot.is_stored() && slot.is_device())
    }

    /// Tests the latest value of a metric or a state, for queries.
    pub(crate) fn latest_matches(
        &self,
        index: &Index,
        device: &DeviceId,
        field: &Field,
        predicate: impl FnOnce(Value<'_>) -> bool,
    ) -> bool {
        let table = self.latest_values.read();
        if let Field::Metric(name) = field {
            let latest = table.get(device).and_then(|values| values.resolve(name));
            latest.is_some_and(|latest| predicate(Value::Number(latest.value)))
        } else if let Field::ReportedState(name) = field {
            let state = table.states(device).and_then(|states| states.get(name));
            let is_match = state.is_some_and(|state| predicate(Value::Text(state.value.as_str())));
            drop(table);
            is_match && self.declares_state(index, device, name)
        } else {
            false
        }
    }
}
