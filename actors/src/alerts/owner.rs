//! The owners' part of alerts: each counts its devices for rules, and that of the first shard keeps alerts and deliveries in
//! its rows.

use std::{collections::BTreeSet, sync::Arc};

use umbel_core::{
    alert::{Alerts, Groups, History, Key, Probe, Row, Verdict},
    device::{DeviceRecord, Kind, Known},
    ids::{DeviceId, ShardId, Term},
    index::Tally,
    query::Field,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use super::{LocalFleet, query};
use crate::{
    bookkeeping::alerts::HeldAlerts,
    model::Refused,
    remote::alerts::{AlertPage, Ask, Told},
    shard::Shard,
};

/// The shard whose owner evaluates rules and sends notifications.
pub(crate) const HOME: ShardId = ShardId(0);
/// Format of a row.
const FORMAT: u8 = 1;
/// Rows that are read at once.
const ROWS: usize = 256;
/// Rows that are committed together. An alert weighs 32 KiB at most, and a command may weigh 4 MiB.
const WRITES_MAX: usize = 100;
/// No row has this key.
const BARRIER: &[u8] = b"-";

/// The shard whose owner has to answer; none for what many may answer.
pub(super) fn subject(fleet: &LocalFleet, ask: &Ask) -> Option<Arc<Shard>> {
    fleet
        .numbered(HOME)
        .filter(|_| !matches!(ask, Ask::Survey(..) | Ask::Track(..)))
}

pub(super) async fn serve(fleet: &LocalFleet, ask: Ask) -> Result<Box<Told>, Refused> {
    let now = fleet.common.clock.shared();
    let told = match ask {
        Ask::Survey(shards, probe) => survey(fleet, &shards, probe, Groups::default())
            .await
            .map(Told::Groups),
        Ask::Track(shards, probe, tracked) => {
            let surveyed = survey(fleet, &shards, probe, Groups::tracking(tracked.into())).await;
            surveyed.map(|mut groups| {
                let named = std::mem::take(&mut groups.named);
                Told::Tracked(groups, named)
            })
        },
        Ask::List(listing) => {
            let page = fleet.with_alerts(|alerts| {
                let problems = alerts.problems();
                let problems = problems.map(|(rule, why)| (rule.clone(), why.to_owned()));
                AlertPage {
                    alerts: alerts.list(&listing),
                    evaluated_at: alerts.evaluated_at(listing.name.as_ref()),
                    problems: problems.collect(),
                }
            });
            page.await.map(Told::Alerts)
        },
        Ask::Deliveries(listing) => {
            let page = fleet.with_alerts(|alerts| alerts.deliveries(&listing));
            page.await.map(Told::Deliveries)
        },
        Ask::Acknowledge { alert, by, comment } => {
            let done = fleet.with_alerts(|alerts| {
                let alert = alerts.acknowledge(alert, (&by, comment.as_deref()), now);
                alert.cloned().map(Box::new)
            });
            done.await.map(Told::Acknowledged)
        },
        Ask::Record(delivery) => {
            let recorded = fleet.with_alerts(|alerts| vec![alerts.record(delivery).clone()]);
            recorded.await.map(Told::Deliveries)
        },
    };
    told.map(Box::new)
}

impl LocalFleet {
    /// Reads or changes the alerts, if this node owns them. What comes back was committed.
    pub(crate) async fn with_alerts<T>(
        &self,
        change: impl FnOnce(&mut Alerts) -> T,
    ) -> Result<T, Refused> {
        let shard = self.numbered(HOME).ok_or(Refused::NotOwner)?;
        let mut held = shard.alerts.lock().await;
        let term = shard.term()?;
        // Taken out, so that whatever ends this early leaves nothing in memory that is not stored.
        let mut alerts = match held.alerts.take() {
            Some((read_in, alerts)) if read_in == term => alerts,
            Some(_) | None => load(&shard, term, &mut held).await?,
        };
        let outcome = change(&mut alerts);
        let writes = alerts.take_changes().into_iter().map(write);
        for some in writes.collect::<Result<Vec<_>, _>>()?.chunks(WRITES_MAX) {
            commit(&shard, term, some.to_vec(), &mut held).await?;
        }
        held.alerts = Some((term, alerts));
        shard.still(term)?;
        Ok(outcome)
    }
}

async fn commit(
    shard: &Shard,
    term: Term,
    writes: Vec<Write>,
    held: &mut HeldAlerts,
) -> Result<(), Refused> {
    let was_in_doubt = std::mem::replace(&mut held.is_in_doubt, true);
    let committed = shard.common.ledger.propose(shard.id, term, writes).await;
    let committed = committed.map_err(Refused::from);
    held.is_in_doubt = committed.is_err_and(|why| was_in_doubt || why == Refused::Unknown);
    committed
}

async fn load(shard: &Shard, term: Term, held: &mut HeldAlerts) -> Result<Alerts, Refused> {
    if held.is_in_doubt {
        commit(
            shard,
            term,
            vec![Write::delete(Table::Alert, BARRIER)],
            held,
        )
        .await?;
    }
    let (stored, mut rows, mut after) = (shard.rows(), Vec::new(), None::<Vec<u8>>);
    loop {
        let pairs = stored.scan(Table::Alert, &[], after.as_deref(), ROWS)?;
        for (_, value) in &pairs {
            let row = codec::decode::<Row>(FORMAT, value);
            rows.push(row.map_err(|why| stored.unreadable(&why))?);
        }
        if pairs.len() < ROWS {
            return Ok(rows.into_iter().collect());
        }
        after = pairs.into_iter().next_back().map(|(key, _)| key);
    }
}

pub(crate) fn write((key, row): (Key, Option<Row>)) -> Result<Write, Refused> {
    let numbered = |kind: u8, id: u64| [[kind].as_slice(), &id.to_be_bytes()].concat();
    let key = match key {
        Key::Head => vec![b'h'],
        Key::Delivery(id) => numbered(b'd', id),
        Key::Alert(id) => numbered(b'a', id),
        Key::Members(id) => numbered(b'm', id),
    };
    let Some(row) = row else {
        return Ok(Write::delete(Table::Alert, key));
    };
    let value = codec::encode(FORMAT, &row).map_err(|_too_large| Refused::TooLarge)?;
    Ok(Write::put(Table::Alert, key, value))
}

async fn survey(
    fleet: &LocalFleet,
    shards: &[ShardId],
    probe: Probe,
    mut groups: Groups,
) -> Result<Groups, Refused> {
    let shards = fleet.owned(shards)?;
    // Only a node that is newer knows fields that this one does not.
    let by = probe.by.as_deref().map(Tally::field).transpose();
    let by = by.map_err(|_unknown| Refused::Unavailable)?;
    let read = move || {
        for shard in &shards {
            survey_shard(shard, &probe, by.as_ref(), &mut groups)?;
        }
        Ok(groups)
    };
    let counted = tokio::task::spawn_blocking(read).await;
    counted.unwrap_or(Err(Refused::Stopping))
}

fn survey_shard(
    shard: &Arc<Shard>,
    probe: &Probe,
    by: Option<&Field>,
    groups: &mut Groups,
) -> Result<(), Refused> {
    let (term, now) = (shard.term()?, shard.common.clock.shared());
    let listened = now.since(shard.taken_up_at());
    let tracked = groups.tracked.clone();
    let by_value = |device: &DeviceId, was_online| {
        probe.concern.metric().map_or(Verdict::Fine, |metric| {
            let latest = shard.latest.read().last_arrival(device, metric);
            // Requests from release 0.2 lack the list of devices that have crossed the limit. Any device may be one of them,
            // including a device whose value the previous owner had.
            let is_tracked = tracked.as_ref().map_or_else(
                || latest.is_some() || (was_online && listened < probe.concern.window()),
                |all| all.contains(device.as_str()),
            );
            probe.concern.judge_latest(
                latest,
                History {
                    listened,
                    is_tracked,
                    was_online,
                },
                now,
            )
        })
    };
    let doubt = shard
        .index
        .read()
        .survey(probe, (by, now), &by_value, groups);
    let mut count = |device: &DeviceId, record: &DeviceRecord, flapping| {
        let known = Known {
            id: device.as_str(),
            record,
            flapping,
        };
        probe.count(
            &known,
            (by, now),
            |was_online| by_value(device, was_online),
            groups,
        );
    };
    for device in doubt {
        if let Some(view) = query::look(shard, device.clone())? {
            count(&device, &view.record, view.flapping);
        }
    }
    if probe.concern.metric().is_some() {
        // A gateway can publish for an unregistered device.
        let blank = DeviceRecord::new(Kind::Device, now);
        for device in unregistered(shard, tracked.as_deref())
            .iter()
            .filter(|device| !shard.has_device(device))
        {
            count(device, &blank, false);
        }
    }
    shard.still(term)
}

/// The devices that may lack a record: those that reported without one, and tracked ones whose values were lost in a restart
/// or a shard move.
fn unregistered(shard: &Shard, tracked: Option<&BTreeSet<String>>) -> Vec<DeviceId> {
    let (latest, shards) = (shard.latest.read(), shard.common.ledger.shards());
    let lost = tracked
        .into_iter()
        .flatten()
        .filter(|id| ShardId::of(id.as_str(), shards) == shard.id)
        .filter_map(|id| DeviceId::parse(id).ok())
        .filter(|device| latest.is_lost(device));
    latest.unregistered().cloned().chain(lost).collect()
}
