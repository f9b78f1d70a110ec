//! Shard recovery after a start or an owner change. It fills the slot table and sends `Recover` to
//! each device's state machine. Connected sessions may have lost their gateway, so grace periods,
//! expiries and wills are rescheduled.
//!
//! No actor is started: the state machine is pure, so decisions for hundreds of devices share one
//! log entry. The commands of a client wait until its record is loaded, so there are no concurrent
//! writes. Clients with a waiting request are loaded ahead of the scan.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use tokio::sync::Semaphore;
use tracing::warn;
use umbel_core::{
    device::{self, DeviceRecord, Effect, GatewayStatus, Input, RecordChange},
    ids::{ClientId, Term},
    message::Message,
    time::Timestamp,
};
use umbel_storage::{
    crash,
    simulation::{self, Bug},
    table::{Operation, Table, Write},
};

use crate::{
    bookkeeping::{
        deduplication,
        incarnations::{self, Incarnation, Liveness},
        timers::Alarm,
        wills::WillId,
    },
    device::adopt,
    model::Refused,
    records::{self, Rows, StoredClient},
    shard::{Shard, loading::Loader, slot::Slot},
    sites,
};

pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Poll interval while this node may not publish a will.
const WILL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of rows per scan.
const PAGE: usize = 256;
/// Size at which a recovery batch is committed.
const ENTRY_BYTES: usize = 512 * 1024;

/// Statistics of one or more shard recoveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryStats {
    /// Records of devices and applications.
    pub clients: usize,
    /// Records that recovery changed, such as sessions of a dead gateway.
    pub changed: usize,
    /// Shards whose recovery failed. They reject commands until a retry succeeds.
    pub failed: usize,
}

impl std::ops::AddAssign for RecoveryStats {
    fn add_assign(&mut self, other: Self) {
        self.clients += other.clients;
        self.changed += other.changed;
        self.failed += other.failed;
    }
}

/// A decision that is not yet committed.
struct Decision {
    slot: Arc<Slot>,
    before: Arc<DeviceRecord>,
    change: RecordChange,
    is_stored: bool,
    effects: Vec<Effect>,
}

/// Decisions that become one log entry.
#[derive(Default)]
struct RecoveryBatch {
    decisions: Vec<Decision>,
    writes: Vec<Write>,
    bytes: usize,
}

/// Wills that were pending when the previous owner stopped.
type Wills = Vec<(WillId, Message)>;

/// Recovers a shard in its current term. Does nothing if this node is not the owner.
pub(crate) async fn shard(shard: &Arc<Shard>, scan_permits: &Semaphore) -> RecoveryStats {
    match try_recover(shard, scan_permits).await {
        Ok(stats) => stats,
        Err(error) => {
            warn!(shard = %shard.id, error = %error, "shard recovery failed; will retry");
            shard.retry_recovery_at(shard.common.clock.tick() + RETRY_DELAY);
            RecoveryStats {
                failed: 1,
                ..RecoveryStats::default()
            }
        },
    }
}

async fn try_recover(
    shard: &Arc<Shard>,
    scan_permits: &Semaphore,
) -> Result<RecoveryStats, Refused> {
    let Some(term) = shard.common.ledger.term(shard.id) else {
        return Ok(RecoveryStats::default());
    };
    crash::point("recovery.before");
    if shard.loading.was_started(term) {
        settle_earlier_attempt(shard, term).await?;
    }

    let old_slots = shard.begin_recovery(term);
    let marks = shard.read_rows(sites::rows::marks).await?;
    shard.sites.update(|cached| *cached = marks);
    deduplication::recover(shard, shard.common.clock.tick()).await?;

    let mut stats = RecoveryStats::default();
    let mut wills = Wills::new();
    // Simulated shards are small and load in no time, so no request would meet a running recovery.
    let is_simulated = simulation::hooks().is_some();
    let page_size = if is_simulated { 1 } else { PAGE };
    let loader = shard.loading.begin(term);
    let mut cursor = None::<ClientId>;

    loop {
        let _permit = scan_permits.acquire().await;
        let requested_clients = loader.take_wanted();
        let page = read_clients(shard, requested_clients.clone()).await?;
        stats.changed += recover_page(shard, term, &loader, page, &mut wills).await?;
        loader.advance(cursor.clone(), requested_clients);

        let page = read_page(shard, cursor.clone(), page_size).await?;
        let Some((last_client, _)) = page.last() else {
            break;
        };
        cursor = Some(last_client.clone());
        stats.clients += page.len();
        stats.changed += recover_page(shard, term, &loader, page, &mut wills).await?;
        loader.advance(cursor.clone(), BTreeSet::new());
        crash::point("recovery.page");

        if is_simulated {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    shard.end_recovery(term, old_slots);
    drop(loader);
    publish_wills(shard, term, wills);
    crash::point("recovery.after");
    Ok(stats)
}

async fn read_page(
    shard: &Shard,
    after: Option<ClientId>,
    limit: usize,
) -> Result<Vec<StoredClient>, Refused> {
    let read = move |rows: Rows<'_>| {
        let after = after.as_ref().map(|client| client.as_str().as_bytes());
        let pairs = rows.scan(Table::Device, &[], after, limit)?;
        let page = pairs.iter().map(|(key, row)| rows.scanned_device(key, row));
        page.collect()
    };
    shard.read_rows(read).await
}

async fn read_clients(
    shard: &Shard,
    clients: BTreeSet<ClientId>,
) -> Result<Vec<StoredClient>, Refused> {
    if clients.is_empty() {
        return Ok(Vec::new());
    }

    let read = move |rows: Rows<'_>| {
        let read_client = |client| rows.device(&client).map(|record| (client, record));
        clients.into_iter().map(read_client).collect()
    };
    shard.read_rows(read).await
}

/// Makes sure that no earlier write of this term is still in flight. The slots cannot show that:
/// unloading the shard resets them, and a recovery's own commit can be in doubt too.
async fn settle_earlier_attempt(shard: &Shard, term: Term) -> Result<(), Refused> {
    if shard.in_flight.permits_in_use() > 0 {
        return Err(Refused::Overloaded);
    }

    let ledger = &shard.common.ledger;
    Ok(ledger
        .propose(shard.id, term, vec![records::barrier()])
        .await?)
}

async fn recover_page(
    shard: &Arc<Shard>,
    term: Term,
    loader: &Loader<'_>,
    page: Vec<StoredClient>,
    wills: &mut Wills,
) -> Result<usize, Refused> {
    let now = shard.common.clock.shared();
    let mut changed_count = 0;
    let earlier_will_count = wills.len();
    let mut batch = RecoveryBatch::default();
    for (client, stored) in page {
        let Some(stored) = stored.filter(|_| !loader.is_loaded(&client)) else {
            continue;
        };

        let record = newest_record(shard, &client, stored);
        let slot = shard.slot(&client);
        adopt::index_record(
            shard,
            &slot,
            &record,
            record.is_flapping(now, &shard.common.config.rules.flapping),
        );
        if record.relay_state.is_some() {
            shard.common.shadow_repairs.add(client, record.since);
        }

        changed_count += usize::from(decide(shard, slot, record, now, &mut batch)?);
        if batch.bytes >= ENTRY_BYTES {
            wills.extend(commit(shard, term, std::mem::take(&mut batch), now).await?);
        }
    }

    wills.extend(commit(shard, term, batch, now).await?);
    for ((client, _), _) in wills.iter().skip(earlier_will_count) {
        loader.mark_awaiting_will(client);
    }
    Ok(changed_count)
}

/// Prefers the in-memory record of the same connection. After a term change within one process, it
/// may be newer than the stored one.
fn newest_record(shard: &Shard, client: &ClientId, stored: DeviceRecord) -> Arc<DeviceRecord> {
    match shard.volatile_record(client) {
        Some(volatile) if volatile.epoch == stored.epoch => volatile,
        Some(_) => {
            shard.set_volatile(client, None);
            Arc::new(stored)
        },
        None => Arc::new(stored),
    }
}

/// Runs the state machine on a record. Returns true if the record changes.
fn decide(
    shard: &Arc<Shard>,
    slot: Arc<Slot>,
    record: Arc<DeviceRecord>,
    now: Timestamp,
    batch: &mut RecoveryBatch,
) -> Result<bool, Refused> {
    // Local connections survive a term change within one process.
    let gateway = gateway_status(shard, &record, now);
    let input = Input::Recover { gateway };
    let rules = &shard.rules()?;
    let change = device::handle(slot.id(), Some(&record), input, now, rules);

    let mut effects = Vec::with_capacity(change.effects.len());
    let mut is_stored = false;
    for effect in change.effects {
        if let Effect::Persist(writes) = effect {
            is_stored = true;
            let writes = records::writes(shard, slot.id(), Some(&record), writes)?;
            batch.bytes += writes.iter().map(estimated_bytes).sum::<usize>();
            batch.writes.extend(writes);
        } else {
            effects.push(effect);
        }
    }

    let is_changed = is_stored || matches!(change.record, RecordChange::Put(_));
    batch.decisions.push(Decision {
        slot,
        before: record,
        change: change.record,
        is_stored,
        effects,
    });
    Ok(is_changed)
}

/// Determines the state of the gateway that holds a record's connection.
fn gateway_status(shard: &Shard, record: &DeviceRecord, now: Timestamp) -> GatewayStatus {
    let Some(incarnation) =
        Incarnation::from_record(record).filter(|incarnation| incarnation.is_known())
    else {
        // There is no connection, or the record is from a single-node release that did not store
        // gateways.
        return if shard.has_served() {
            GatewayStatus::Confirmed
        } else {
            GatewayStatus::Gone { since: now }
        };
    };

    if incarnations::check_liveness(incarnation, shard.common.nodes.as_ref()) == Liveness::Gone {
        shard.sweeps.track_gone(incarnation);
        let since = gone_since(shard, incarnation, now);
        return GatewayStatus::Gone { since };
    }

    shard.sweeps.track(incarnation);
    // An unknown gateway may be a node that this node has not discovered yet.
    let deadline = shard.common.clock.tick() + shard.common.config.resync_timeout;
    shard.sweeps.open(incarnation, deadline);
    GatewayStatus::Unconfirmed
}

/// Returns the time from which the clients of a dead gateway could have reconnected elsewhere.
fn gone_since(shard: &Shard, incarnation: Incarnation, now: Timestamp) -> Timestamp {
    let common = &shard.common;
    let tick = common.clock.tick();
    let gone_at = common
        .departures
        .since(incarnation, common.nodes.as_ref(), tick);
    let elapsed = tick - gone_at.max(shard.uptime.since(tick));
    let elapsed_millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.millis().saturating_sub(elapsed_millis))
}

fn estimated_bytes(write: &Write) -> usize {
    let value_bytes = match &write.operation {
        Operation::Put(value_bytes) => value_bytes.len(),
        Operation::Delete | Operation::DeletePrefix => 0,
    };
    64 + write.key.len() + value_bytes
}

/// Commits the decisions, applies them in memory, and then runs their effects. Returns the wills to
/// publish.
async fn commit(
    shard: &Arc<Shard>,
    term: Term,
    batch: RecoveryBatch,
    now: Timestamp,
) -> Result<Wills, Refused> {
    if !batch.writes.is_empty() {
        shard
            .common
            .ledger
            .propose(shard.id, term, batch.writes)
            .await?;
    }

    let mut wills = Wills::new();
    for decision in batch.decisions {
        let Decision {
            slot,
            before,
            change,
            is_stored,
            effects,
        } = decision;
        let events = adopt::record(shard, &slot, Some(&before), &change, is_stored, now);
        shard.common.feed.publish_all(now, slot.id(), events, None);

        for effect in effects {
            match effect {
                Effect::PublishWill { .. } if Bug::LostWill.is_planted() => {},
                Effect::PublishWill { epoch, message } => {
                    wills.push(((slot.id().clone(), epoch), message));
                },
                Effect::Schedule { after, timer } if Bug::LateTimers.is_planted() => {
                    shard.set_alarm(slot.id(), after * 3, Alarm::Timer(timer));
                },
                // Recovery sends no replies and publishes no events.
                Effect::Persist(_) | Effect::Reply(_) | Effect::Publish(_) => {},
                Effect::EndSession { .. } | Effect::Evict { .. } | Effect::Schedule { .. } => {
                    adopt::apply_effect(shard, &slot, &effect);
                },
            }
        }
    }
    Ok(wills)
}

/// A will can wait a minute for the shard of one subscriber, which must not delay the other wills.
const WILL_CONCURRENCY: usize = 256;

/// Publishes wills that may still be unpublished. Runs in the background, because their subscribers
/// may be in shards that are recovered later.
fn publish_wills(shard: &Arc<Shard>, term: Term, wills: Wills) {
    if wills.is_empty() {
        return;
    }

    let shard = Arc::clone(shard);
    tokio::spawn(async move {
        let ids: Vec<_> = wills.iter().map(|(id, _)| id.clone()).collect();
        let mut published = HashSet::new();
        published.extend(shard.common.wills.filter_published(ids.clone()).await);
        if let Some(gateways) = shard.common.gateways() {
            published.extend(gateways.published_elsewhere(ids).await);
        }

        let shard = &shard;
        let published = &published;
        let publish = |(id, message): (WillId, Message)| async move {
            if published.contains(&id) || publish_will(shard, term, &id, message).await {
                let (client, epoch) = id;
                shard.set_alarm(&client, Duration::ZERO, Alarm::WillPublished(epoch));
            }
        };
        stream::iter(wills)
            .for_each_concurrent(WILL_CONCURRENCY, publish)
            .await;
    });
}

/// Publishes a will while this node owns the shard. Returns false if the next recovery must publish
/// it.
async fn publish_will(shard: &Shard, term: Term, id: &WillId, message: Message) -> bool {
    let common = &shard.common;
    loop {
        // Register the publication before checking the term. The next owner queries only after this
        // lease expires, so it sees the registration.
        if let Some(publication) = common.wills.begin(id.clone())
            && common.ledger.term(shard.id) == Some(term)
        {
            common.outbox.publish_will(id.1, Arc::new(message)).await;
            publication.mark_published();
            common.meters.wills.increment(1);
            common.wills.unconfirmed(id.clone());
            return true;
        }

        if common.is_stopping() || shard.recovered_term() != Some(term) {
            return false;
        }
        tokio::time::sleep(WILL_POLL_INTERVAL).await;
    }
}
