//! Garbage collection: each owner looks through its shards now and then for what has expired, and has it removed.
//!
//! Most things have a timer. Markers of deleted shadows (two days) and records of devices that never proved who they are
//! (weeks), and entries of the audit log (more than a year) would need one for far too long, so they are looked for. Reading and removing have a budget for each turn of the
//! clockwork: a million rows are looked through in about an hour, beside everything else.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tracing::debug;
use umbel_core::{
    audit::Stamp,
    ids::{ClientId, ShardId},
    shadow::TOMBSTONE_TTL,
    time::{Tick, Timestamp},
};
use umbel_storage::table::{Table, Write};

use crate::{
    device::{Expired, Work},
    metrics::CommandKind,
    model::Refused,
    records,
    shard::{Shard, common::Common},
    tasks::{Next, Task, TaskHandle},
};

/// Rows read in a turn. Four turns a second make 256, a few hundred microseconds of work.
const ROWS: usize = 64;
/// Removals begun in a turn: each wakes an actor and is part of a log entry.
const REMOVALS: usize = 16;
/// Expired things that wait for their removal; reading waits while there are as many.
const WAITING_MAX: usize = 4_096;
/// A round begins so long after the one before. What expires has stood for days.
const ROUND_EVERY: Duration = Duration::from_hours(1);
/// What is looked through, in this order: a device goes after the markers of its shadows.
const TABLES: [Table; 3] = [Table::Shadow, Table::Device, Table::Audit];

/// How far the sweeper of a node came.
pub(crate) struct Sweeper {
    waiting: VecDeque<(ClientId, Expired)>,
    /// Which table of which shard is next, and after which key.
    place: Option<(ShardId, usize, Option<Vec<u8>>)>,
    next_round: Tick,
}

impl Sweeper {
    /// Begins its first round a while after the start, when there is more to do.
    pub(super) fn spawn(common: Arc<Common>, shards: Arc<[Arc<Shard>]>) -> TaskHandle {
        let mut sweeper = Self {
            waiting: VecDeque::new(),
            place: None,
            next_round: common.clock.tick() + ROUND_EVERY,
        };
        let task = Task::new("garbage_collection").every(common.config.tick);
        task.spawn_fn(move || {
            sweeper.turn(&common, &shards);
            Next::Scheduled
        })
    }

    /// One turn, within its budget.
    fn turn(&mut self, common: &Common, shards: &[Arc<Shard>]) {
        let now = common.clock.tick();
        if self.place.is_none() && now >= self.next_round {
            self.next_round = now + ROUND_EVERY;
            self.place = Some((ShardId(0), 0, None));
        }
        self.remove(shards);
        if self.waiting.len() < WAITING_MAX {
            self.read(common, shards);
        }
        common.meters.expired_waiting(self.waiting.len());
    }

    /// Hands what was found to its actors. What one refuses is found again in the next round.
    fn remove(&mut self, shards: &[Arc<Shard>]) {
        for _ in 0..REMOVALS {
            let Some((client, expired)) = self.waiting.pop_front() else {
                return;
            };
            let count = u16::try_from(shards.len()).unwrap_or(u16::MAX);
            let shard = shards.get(usize::from(ShardId::of(client.as_str(), count).0));
            let Some(shard) = shard else { continue };
            let work = Work::Expire(expired.clone());
            match shard.send(&client, CommandKind::Timer, work) {
                Ok(_nobody_waits) => {},
                Err(Refused::Overloaded) => {
                    self.waiting.push_front((client, expired));
                    return;
                },
                Err(why) => debug!(device = %client, error = %why, "cleanup is delayed"),
            }
        }
    }

    fn read(&mut self, common: &Common, shards: &[Arc<Shard>]) {
        let mut budget = ROWS;
        while let Some((id, table, after)) = self.place.take() {
            let Some(shard) = shards.get(usize::from(id.0)) else {
                return;
            };
            let next = match TABLES.get(table) {
                Some(Table::Audit) if shard.term().is_ok() => {
                    old_entries(common, shard, after, budget)
                },
                Some(table) if shard.term().is_ok() => {
                    self.page(common, shard, *table, after.as_deref(), budget)
                },
                Some(_) | None => {
                    self.place = Some((ShardId(id.0 + 1), 0, None));
                    continue;
                },
            };
            match next {
                Ok((read, Some(last))) if read >= budget => {
                    self.place = Some((id, table, Some(last)));
                    return;
                },
                Ok((read, _)) => {
                    budget -= read;
                    self.place = Some((id, table + 1, None));
                },
                Err(why) => {
                    debug!(shard = %id, error = %why, "shard scan failed; will retry");
                    self.place = Some((ShardId(id.0 + 1), 0, None));
                },
            }
        }
    }

    /// Looks at some rows; gives back how many there were, and the last key.
    fn page(
        &mut self,
        common: &Common,
        shard: &Shard,
        table: Table,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<(usize, Option<Vec<u8>>), Refused> {
        let now = common.clock.shared();
        let rows = shard.rows().scan(table, &[], after, limit)?;
        let read = rows.len();
        let mut last = None;
        for (key, value) in rows {
            let expired = if table == Table::Device {
                expired_device(shard, &key, &value, now)?
            } else {
                expired_shadow(shard, &key, &value, now)?
            };
            self.waiting.extend(expired);
            last = Some(key);
        }
        Ok((read, last))
    }
}

/// Removes entries of the audit log that are too old; nothing else is read. Gives back what [`Sweeper::page`] does.
fn old_entries(
    common: &Common,
    shard: &Shard,
    after: Option<Vec<u8>>,
    limit: usize,
) -> Result<(usize, Option<Vec<u8>>), Refused> {
    let kept = common.config.audit_kept;
    if kept.is_zero() {
        return Ok((0, None));
    }
    let now = common.clock.shared().millis();
    let kept = u64::try_from(kept.as_millis()).unwrap_or(u64::MAX);
    let oldest = Stamp {
        at: Timestamp::from_millis(now.saturating_sub(kept)),
        ..Stamp::default()
    };
    let after = after.unwrap_or_else(|| oldest.key().to_vec());
    let old = shard.rows().scan(Table::Audit, &[], Some(&after), limit)?;
    let (read, last) = (old.len(), old.last().map(|(key, _)| key.clone()));
    if read > 0 {
        let gone = old
            .into_iter()
            .map(|(key, _)| Write::delete(Table::Audit, key));
        // Nobody waits: what is refused is found again in the next round.
        drop(
            common
                .ledger
                .propose(shard.id, shard.term()?, gone.collect()),
        );
    }
    Ok((read, last))
}

fn expired_device(
    shard: &Shard,
    key: &[u8],
    value: &[u8],
    now: Timestamp,
) -> Result<Option<(ClientId, Expired)>, Refused> {
    let record = shard.rows().decode_device(value)?;
    let client = records::client_of(key).ok_or(Refused::Unreadable)?;
    let is_abandoned = record.is_abandoned(now, &shard.common.config.rules);
    Ok(is_abandoned.then_some((client, Expired::Device)))
}

fn expired_shadow(
    shard: &Shard,
    key: &[u8],
    value: &[u8],
    now: Timestamp,
) -> Result<Option<(ClientId, Expired)>, Refused> {
    let shadow = shard.rows().decode_shadow(value)?;
    if shadow.document.is_some() {
        // A shadow may be older than the record of its device.
        return crate::search::reindex::outdated(shard, key);
    }
    if now.since(shadow.updated_at) < TOMBSTONE_TTL {
        return Ok(None);
    }
    let (client, kind) = records::shadow_of(key).ok_or(Refused::Unreadable)?;
    Ok(Some((client, Expired::Shadow(kind))))
}
