//! Owner side of alerts. Each owner counts its matching devices, and the owner of the first shard
//! stores alerts and deliveries.

use std::{collections::BTreeSet, sync::Arc};

use umbel_core::{
    alerts::{Alerts, DeviceVerdict, GroupCounts, Key, MetricContext, Probe, Row},
    device::{DeviceRecord, Kind},
    ids::{DeviceId, ShardId},
    index::Index,
    query::{Field, QueryableDevice},
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use crate::{fleet::LocalFleet, model::Refused, search::query, shard::Shard};

/// The shard whose owner evaluates rules and sends notifications.
pub(crate) const ALERT_SHARD: ShardId = ShardId(0);
/// Format of a row.
const FORMAT: u8 = 1;
/// Rows per read.
const ROWS_PER_READ: usize = 256;
/// Rows per commit. An alert is at most 32 KiB, and a command may be up to 4 MiB.
const WRITES_MAX: usize = 100;

/// The stored alerts, and what the evaluations of this term have added. `None` before the first read and after a failed commit.
pub(crate) type AlertCache = Option<Alerts>;

impl LocalFleet {
    /// Reads or changes the alerts on their owner. Changes are committed before this returns.
    pub(super) async fn with_alerts<T>(
        &self,
        change: impl FnOnce(&mut Alerts) -> T,
    ) -> Result<T, Refused> {
        let shard = self.shard_by_id(ALERT_SHARD).ok_or(Refused::NotOwner)?;
        let mut guard = shard.alerts.lock(&shard).await?;
        // Take the cache, so that an early return leaves no uncommitted state in memory.
        let mut alerts = match guard.cache().take() {
            Some(alerts) => alerts,
            None => load_alerts(&shard)?,
        };

        alerts.keeps_past_examples = self.common.nodes.is_upgraded();
        let outcome = change(&mut alerts);
        let writes = alerts.take_changes().into_iter().map(write);
        for batch in writes.collect::<Result<Vec<_>, _>>()?.chunks(WRITES_MAX) {
            guard.commit(batch.to_vec()).await?;
        }

        *guard.cache() = Some(alerts);
        guard.ensure_term()?;
        Ok(outcome)
    }
}

fn load_alerts(shard: &Shard) -> Result<Alerts, Refused> {
    let shard_rows = shard.rows();
    let mut rows = Vec::new();
    let mut after = None::<Vec<u8>>;
    loop {
        let pairs = shard_rows.scan(Table::Alert, &[], after.as_deref(), ROWS_PER_READ)?;
        for (_, value) in &pairs {
            let row = codec::decode::<Row>(FORMAT, value);
            rows.push(row.map_err(|error| shard_rows.unreadable(&error))?);
        }

        if pairs.len() < ROWS_PER_READ {
            return Ok(rows.into_iter().collect());
        }
        after = pairs.into_iter().next_back().map(|(key, _)| key);
    }
}

pub(crate) fn write((key, row): (Key, Option<Row>)) -> Result<Write, Refused> {
    let key_with_id = |kind: u8, id: u64| [[kind].as_slice(), &id.to_be_bytes()].concat();
    let key = match key {
        Key::Head => vec![b'h'],
        Key::Delivery(id) => key_with_id(b'd', id),
        Key::Alert(id) => key_with_id(b'a', id),
        Key::Members(id) => key_with_id(b'm', id),
    };

    let Some(row) = row else {
        return Ok(Write::delete(Table::Alert, key));
    };
    let value = codec::encode(FORMAT, &row).map_err(|_too_large| Refused::TooLarge)?;
    Ok(Write::put(Table::Alert, key, value))
}

pub(super) async fn survey(
    fleet: &LocalFleet,
    shards: &[ShardId],
    probe: Probe,
    mut groups: GroupCounts,
) -> Result<GroupCounts, Refused> {
    let shards = fleet.require_owned_shards(shards)?;
    // An unknown field can only come from a node with a newer release.
    let group_by = probe
        .group_by
        .as_deref()
        .map(Field::parse_grouping)
        .transpose();
    let group_by = group_by.map_err(|_unknown| Refused::Unavailable)?;

    let survey_shards = move || {
        for shard in &shards {
            survey_shard(shard, &probe, group_by.as_ref(), &mut groups)?;
        }
        Ok(groups)
    };
    let result = umbel_storage::spawn_blocking(survey_shards).await;
    result.unwrap_or(Err(Refused::Stopping))
}

fn survey_shard(
    shard: &Arc<Shard>,
    probe: &Probe,
    group_by: Option<&Field>,
    groups: &mut GroupCounts,
) -> Result<(), Refused> {
    let term = shard.term()?;
    let now = shard.common.clock.shared();
    let observed_for = now.since(shard.owned_since());
    let tracked_devices = groups.tracked.clone();

    let evaluate_metric = |index: &Index, device: &DeviceId, was_online| {
        probe
            .condition
            .metric()
            .map_or(DeviceVerdict::Healthy, |metric| {
                let latest_values = shard.latest_values.read();
                let states = latest_values.states(device);
                if let Some(state) = states.and_then(|states| states.get(metric))
                    && let Some(verdict) = probe.condition.evaluate_state(&state.value)
                {
                    drop(latest_values);
                    let is_declared = shard.declares_state(index, device, metric);
                    return if is_declared {
                        verdict
                    } else {
                        DeviceVerdict::Uncounted
                    };
                }

                let last_arrival = latest_values.last_arrival(device, metric);
                // Without a value since its deletion, a device can only be tracked as the earlier device with the same ID.
                let is_new = last_arrival.is_none() && latest_values.was_deleted(device);

                // Requests from release 0.2 lack the list of devices that have crossed the limit. Any device may be one of them,
                // including a device whose value the previous owner had.
                let is_tracked = !is_new
                    && tracked_devices.as_ref().map_or_else(
                        || {
                            last_arrival.is_some()
                                || (was_online && observed_for < probe.condition.window())
                        },
                        |ids| ids.contains(device.as_str()),
                    );

                probe.condition.evaluate_latest(
                    last_arrival,
                    MetricContext {
                        observed_for,
                        is_tracked,
                        was_online,
                    },
                    now,
                )
            })
    };

    let undecided = {
        let index = shard.index.read();
        let evaluate = |device: &DeviceId, was_online| evaluate_metric(&index, device, was_online);
        index.evaluate_probe(probe, group_by, now, &evaluate, groups)
    };

    let mut count_device = |device: &DeviceId, record: &DeviceRecord, flapping| {
        let queryable = QueryableDevice {
            id: device.as_str(),
            record,
            flapping,
        };
        probe.count(
            &queryable,
            group_by,
            now,
            |was_online| evaluate_metric(&shard.index.read(), device, was_online),
            groups,
        );
    };
    for device in undecided {
        if let Some(view) = query::read_device(shard, device.clone())? {
            count_device(&device, &view.record, view.flapping);
        }
    }

    if probe.condition.metric().is_some() {
        // A gateway can publish for an unregistered device.
        let blank_record = DeviceRecord::new(Kind::Device, now);
        for device in unregistered_devices(shard, tracked_devices.as_deref())
            .iter()
            .filter(|device| !shard.has_device(device))
        {
            count_device(device, &blank_record, false);
        }
    }

    shard.ensure_term(term)
}

/// The devices that may lack a record: those that reported without one, and tracked ones whose values were lost in a restart
/// or a shard move.
fn unregistered_devices(
    shard: &Shard,
    tracked_devices: Option<&BTreeSet<String>>,
) -> Vec<DeviceId> {
    let latest_values = shard.latest_values.read();
    let shard_count = shard.common.ledger.shards();
    let lost_devices = tracked_devices
        .into_iter()
        .flatten()
        .filter(|id| ShardId::for_key(id.as_str(), shard_count) == shard.id)
        .filter_map(|id| DeviceId::parse(id).ok())
        .filter(|device| latest_values.is_lost(device));
    latest_values
        .unregistered()
        .cloned()
        .chain(lost_devices)
        .collect()
}
