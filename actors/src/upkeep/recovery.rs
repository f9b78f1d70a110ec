//! After a start, or a change of owner: fills a shard's table, and tells each device's machine that its owner
//! is new. Sessions that were connected lost their gateway; graces, expiries and wills are scheduled anew.
//!
//! No actor is woken: the machine is pure, so its decisions for hundreds of devices become one log entry.
//! Until a shard is recovered it refuses every command, so nothing else writes its records meanwhile.

use std::{collections::HashSet, sync::Arc, time::Duration};

use tracing::warn;
use umbel_core::{
    device::{self, DeviceRecord, Effect, Gateway, Input, RecordChange},
    ids::{ClientId, Term},
    message::Message,
    time::Timestamp,
};
use umbel_storage::{
    crash,
    table::{Operation, Pairs, Table, Write},
};

use crate::{
    bookkeeping::{
        deduplication,
        incarnations::{self, Life, Verdict},
        timers::Alarm,
        wills::WillId,
    },
    device::adopt,
    model::Refused,
    records,
    shard::{Shard, slot::Slot},
    sites,
};

/// A shard that could not be recovered is tried again after this.
pub(crate) const RETRY: Duration = Duration::from_secs(5);
/// Before it is looked again whether this node may publish.
const PAUSE: Duration = Duration::from_millis(100);
/// Rows read at once.
const PAGE: usize = 1_000;
/// A log entry of recovery is closed when its values reach this.
const ENTRY_BYTES: usize = 512 * 1024;

/// What recovery found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Records of devices and applications.
    pub clients: usize,
    /// How many of them were decided anew, such as sessions whose gateway is gone.
    pub changed: usize,
    /// Shards that could not be recovered. They refuse commands, and are tried again.
    pub failed: usize,
}

impl std::ops::AddAssign for Recovered {
    fn add_assign(&mut self, other: Self) {
        self.clients += other.clients;
        self.changed += other.changed;
        self.failed += other.failed;
    }
}

/// A decision that waits to be durable.
struct Decision {
    slot: Arc<Slot>,
    before: Arc<DeviceRecord>,
    change: RecordChange,
    is_stored: bool,
    effects: Vec<Effect>,
}

/// Decisions that become one log entry.
#[derive(Default)]
struct Entry {
    decisions: Vec<Decision>,
    writes: Vec<Write>,
    bytes: usize,
}

/// Wills that were about to go out when the owner before stopped.
type Wills = Vec<(WillId, Message)>;

/// Recovers one shard in the term it is owned in now. Nothing to do when it is not owned here.
pub(crate) async fn shard(shard: &Arc<Shard>) -> Recovered {
    match try_shard(shard).await {
        Ok(recovered) => recovered,
        Err(why) => {
            warn!(shard = %shard.id, error = %why, "shard recovery failed; will retry");
            shard.retry_recovery_at(shard.common.clock.tick() + RETRY);
            Recovered {
                failed: 1,
                ..Recovered::default()
            }
        },
    }
}

async fn try_shard(shard: &Arc<Shard>) -> Result<Recovered, Refused> {
    let Some(term) = shard.common.ledger.term(shard.id) else {
        return Ok(Recovered::default());
    };
    crash::point("recovery.before");
    let before = shard.begin_recovery(term);
    let marks = sites::rows::marks(shard.rows())?;
    shard.sites.change(|all| *all = marks);
    deduplication::recover(shard.rows(), &shard.applied, shard.common.clock.tick()).await?;
    let mut recovered = Recovered::default();
    let mut wills = Wills::new();
    let mut after: Option<Vec<u8>> = None;
    loop {
        let pairs = shard
            .rows()
            .scan(Table::Device, &[], after.as_deref(), PAGE)?;
        let Some((last, _)) = pairs.last() else { break };
        after = Some(last.clone());
        recovered.clients += pairs.len();
        recovered.changed += page(shard, term, pairs, &mut wills).await?;
        crash::point("recovery.page");
        // A node has a hundred thousand of these and two workers.
        tokio::task::yield_now().await;
    }
    shard.end_recovery(term, before);
    publish(shard, term, wills);
    crash::point("recovery.after");
    Ok(recovered)
}

async fn page(
    shard: &Arc<Shard>,
    term: Term,
    pairs: Pairs,
    wills: &mut Wills,
) -> Result<usize, Refused> {
    let now = shard.common.clock.shared();
    let mut changed = 0;
    let mut entry = Entry::default();
    for (key, value) in pairs {
        let Some(client) = records::client_of(&key) else {
            warn!(shard = %shard.id, "the key of a stored record is not a valid client ID");
            return Err(Refused::Unreadable);
        };
        let stored = shard.rows().decode_device(&value)?;
        let record = newest(shard, &client, stored);
        let slot = shard.slot(&client);
        adopt::settle(
            shard,
            &slot,
            &record,
            record.is_flapping(now, &shard.common.config.rules.flapping),
        );
        changed += usize::from(decide(shard, slot, record, now, &mut entry)?);
        if entry.bytes >= ENTRY_BYTES {
            wills.extend(commit(shard, term, std::mem::take(&mut entry), now).await?);
        }
    }
    wills.extend(commit(shard, term, entry, now).await?);
    Ok(changed)
}

/// After a change of term in one process memory may know more than the store about the same connection.
fn newest(shard: &Shard, client: &ClientId, stored: DeviceRecord) -> Arc<DeviceRecord> {
    match shard.volatile(client) {
        Some(volatile) if volatile.epoch == stored.epoch => volatile,
        Some(_) => {
            shard.set_volatile(client, None);
            Arc::new(stored)
        },
        None => Arc::new(stored),
    }
}

/// Lets the machine look at a record; true when it wants to change it.
fn decide(
    shard: &Arc<Shard>,
    slot: Arc<Slot>,
    record: Arc<DeviceRecord>,
    now: Timestamp,
    entry: &mut Entry,
) -> Result<bool, Refused> {
    // After a change of term in one process the connections of this node are still there.
    let gateway = gateway_of(shard, &record, now);
    let input = Input::Recover { gateway };
    let rules = &shard.common.config.rules;
    let change = device::handle(slot.id(), Some(&record), input, now, rules);
    let mut effects = Vec::with_capacity(change.effects.len());
    let mut is_stored = false;
    for effect in change.effects {
        if let Effect::Persist(writes) = effect {
            is_stored = true;
            let writes = records::writes(slot.id(), writes, shard.common.oldest_release())?;
            entry.bytes += writes.iter().map(weight).sum::<usize>();
            entry.writes.extend(writes);
        } else {
            effects.push(effect);
        }
    }
    let is_changed = is_stored || matches!(change.record, RecordChange::Put(_));
    entry.decisions.push(Decision {
        slot,
        before: record,
        change: change.record,
        is_stored,
        effects,
    });
    Ok(is_changed)
}

/// What became of the node that holds a record's connection.
fn gateway_of(shard: &Shard, record: &DeviceRecord, now: Timestamp) -> Gateway {
    let Some(life) = Life::of_record(record).filter(|life| life.is_known()) else {
        // No connection, or one of a release that did not write gateways down, because it knew of no other node.
        return if shard.has_served() {
            Gateway::Here
        } else {
            Gateway::Gone { since: now }
        };
    };
    if incarnations::judge(life, shard.common.nodes.as_ref()) == Verdict::Gone {
        shard.rolls.met_gone(life);
        let since = gone_since(shard, life, now);
        return Gateway::Gone { since };
    }
    shard.rolls.met(life);
    // A stranger may be a node that this one has not heard of yet.
    let until = shard.common.clock.tick() + shard.common.config.resync_within;
    shard.rolls.open(life, until);
    Gateway::Asked
}

/// Since when the clients of a gateway could have come back through another one.
fn gone_since(shard: &Shard, life: Life, now: Timestamp) -> Timestamp {
    let common = &shard.common;
    let tick = common.clock.tick();
    let gone = common.departures.since(life, common.nodes.as_ref(), tick);
    let since = tick - gone.max(shard.served.since(tick));
    let ago = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.millis().saturating_sub(ago))
}

fn weight(write: &Write) -> usize {
    let value = match &write.operation {
        Operation::Put(value) => value.len(),
        Operation::Delete | Operation::DeletePrefix => 0,
    };
    64 + write.key.len() + value
}

/// Makes the decisions durable, adopts them, and only then tells. Gives back the wills that are to be published.
async fn commit(
    shard: &Arc<Shard>,
    term: Term,
    entry: Entry,
    now: Timestamp,
) -> Result<Wills, Refused> {
    if !entry.writes.is_empty() {
        shard
            .common
            .ledger
            .propose(shard.id, term, entry.writes)
            .await?;
    }
    let mut wills = Wills::new();
    for decision in entry.decisions {
        let Decision {
            slot,
            before,
            change,
            is_stored,
            effects,
        } = decision;
        adopt::record(shard, &slot, Some(&before), (&change, is_stored), now);
        for effect in effects {
            match effect {
                Effect::PublishWill { epoch, message } => {
                    wills.push(((slot.id().clone(), epoch), message));
                },
                // Recovery answers nobody, and tells watchers nothing.
                Effect::Persist(_) | Effect::Reply(_) | Effect::Publish(_) => {},
                Effect::EndSession { .. } | Effect::Evict { .. } | Effect::Schedule { .. } => {
                    adopt::carry_out(shard, &slot, &effect);
                },
            }
        }
    }
    Ok(wills)
}

/// Publishes wills that may not have gone out. Not waited for: they may go to sessions in shards that are recovered
/// after this one.
fn publish(shard: &Arc<Shard>, term: Term, wills: Wills) {
    if wills.is_empty() {
        return;
    }
    let shard = Arc::clone(shard);
    tokio::spawn(async move {
        let ids: Vec<_> = wills.iter().map(|(id, _)| id.clone()).collect();
        let mut published = HashSet::new();
        published.extend(shard.common.wills.which_went_out(ids.clone()).await);
        if let Some(gateways) = shard.common.gateways() {
            published.extend(gateways.published_elsewhere(ids).await);
        }
        for (id, message) in wills {
            if !published.contains(&id) && !publish_one(&shard, term, &id, message).await {
                return;
            }
            let (client, epoch) = id;
            shard.alarm(&client, Duration::ZERO, Alarm::WillPublished(epoch));
        }
    });
}

/// Publishes a will while this node owns the shard; false if it is the next recovery's to publish.
async fn publish_one(shard: &Shard, term: Term, id: &WillId, message: Message) -> bool {
    let common = &shard.common;
    loop {
        // Begun first, then looked: the next owner asks when this one's lease is over, and hears of it.
        if let Some(publication) = common.wills.begin(id.clone())
            && common.ledger.term(shard.id) == Some(term)
        {
            common.outbox.publish_will(id.1, Arc::new(message)).await;
            publication.done();
            common.meters.wills.increment(1);
            common.wills.unconfirmed(id.clone());
            return true;
        }
        if common.is_stopping() || shard.shown() != Some(term) {
            return false;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
