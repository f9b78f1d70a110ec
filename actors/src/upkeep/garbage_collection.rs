//! Garbage collection: each owner periodically scans its shards and deletes expired data.
//!
//! Most data expires through timers. Shadow tombstones (two days), records of unauthenticated
//! devices (weeks) and audit entries (more than a year) live too long for that. Reads and deletions
//! have a budget per tick, so a million rows take about an hour.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tracing::debug;
use umbel_core::{
    audit::AuditId,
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

/// Rows read per tick. That is 256 per second, or a few hundred microseconds of work.
const ROWS_PER_TICK: usize = 64;
/// Deletions started per tick. Each starts an actor and adds to a log entry.
const REMOVALS_PER_TICK: usize = 16;
/// Maximum number of queued deletions. The scan pauses at this limit.
const WAITING_MAX: usize = 4_096;
/// Interval between the starts of two sweeps. The data lives for days, so the delay does not
/// matter.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);
/// Ticks between checks whether the next sweep is due.
const IDLE_TICKS: u32 = 20;
/// Tables in scan order. A device is deleted after its shadow tombstones.
const TABLES: [Table; 3] = [Table::Shadow, Table::Device, Table::Audit];

/// Progress of a node's garbage collection.
pub(crate) struct Sweeper {
    pending_removals: VecDeque<(ClientId, Expired)>,
    /// Scan cursor: shard, table index and last key.
    cursor: Option<(ShardId, usize, Option<Vec<u8>>)>,
    next_round_at: Tick,
}

impl Sweeper {
    /// Delays the first sweep, because a node is busy after its start.
    pub(super) fn spawn(common: Arc<Common>, shards: Arc<[Arc<Shard>]>) -> TaskHandle {
        let mut sweeper = Self {
            pending_removals: VecDeque::new(),
            cursor: None,
            next_round_at: common.clock.tick() + SWEEP_INTERVAL,
        };

        let task = Task::new("garbage_collection").every(common.config.tick);
        task.spawn_fn(move || {
            sweeper.tick(&common, &shards);
            if sweeper.cursor.is_none() && sweeper.pending_removals.is_empty() {
                Next::After(common.config.tick * IDLE_TICKS)
            } else {
                Next::Scheduled
            }
        })
    }

    /// Runs one tick within the budget.
    fn tick(&mut self, common: &Common, shards: &[Arc<Shard>]) {
        let now = common.clock.tick();
        if self.cursor.is_none() && now >= self.next_round_at {
            self.next_round_at = now + SWEEP_INTERVAL;
            self.cursor = Some((ShardId(0), 0, None));
        }
        self.remove_expired(shards);
        if self.pending_removals.len() < WAITING_MAX {
            self.scan_shards(common, shards);
        }
        common.meters.expired_waiting(self.pending_removals.len());
    }

    /// Sends queued deletions to the actors. The next sweep finds rejected ones again.
    fn remove_expired(&mut self, shards: &[Arc<Shard>]) {
        for _ in 0..REMOVALS_PER_TICK {
            let Some((client, expired)) = self.pending_removals.pop_front() else {
                return;
            };
            let shard_count = u16::try_from(shards.len()).unwrap_or(u16::MAX);
            let shard = shards.get(usize::from(
                ShardId::for_key(client.as_str(), shard_count).0,
            ));
            let Some(shard) = shard else { continue };

            let work = Work::Expire(expired.clone());
            match shard.send(&client, CommandKind::Timer, work) {
                Ok(_reply) => {},
                Err(Refused::Overloaded) => {
                    self.pending_removals.push_front((client, expired));
                    return;
                },
                Err(error) => debug!(device = %client, error = %error, "cleanup is delayed"),
            }
        }
    }

    fn scan_shards(&mut self, common: &Common, shards: &[Arc<Shard>]) {
        let mut rows_left = ROWS_PER_TICK;
        while let Some((shard_id, table, after)) = self.cursor.take() {
            let Some(shard) = shards.get(usize::from(shard_id.0)) else {
                return;
            };
            let result = match TABLES.get(table) {
                Some(Table::Audit) if shard.term().is_ok() => {
                    prune_audit_log(common, shard, after, rows_left)
                },
                Some(table) if shard.term().is_ok() => {
                    self.scan_page(common, shard, *table, after.as_deref(), rows_left)
                },
                Some(_) | None => {
                    self.cursor = Some((ShardId(shard_id.0 + 1), 0, None));
                    continue;
                },
            };

            match result {
                Ok((scanned, Some(last_key))) if scanned >= rows_left => {
                    self.cursor = Some((shard_id, table, Some(last_key)));
                    return;
                },
                Ok((scanned, _)) => {
                    rows_left -= scanned;
                    self.cursor = Some((shard_id, table + 1, None));
                },
                Err(error) => {
                    debug!(shard = %shard_id, error = %error, "shard scan failed; will retry");
                    self.cursor = Some((ShardId(shard_id.0 + 1), 0, None));
                },
            }
        }
    }

    /// Scans one page. Returns the row count and the last key.
    fn scan_page(
        &mut self,
        common: &Common,
        shard: &Shard,
        table: Table,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<(usize, Option<Vec<u8>>), Refused> {
        let now = common.clock.shared();
        let rows = shard.rows().scan(table, &[], after, limit)?;
        let scanned = rows.len();

        let mut last_key = None;
        for (key, value) in rows {
            let expired = if table == Table::Device {
                expired_device(shard, &key, &value, now)?
            } else {
                expired_shadow(shard, &key, &value, now)?
            };
            self.pending_removals.extend(expired);
            last_key = Some(key);
        }
        Ok((scanned, last_key))
    }
}

/// Deletes expired audit entries without reading newer ones. Returns the same as [`Sweeper::scan_page`].
fn prune_audit_log(
    common: &Common,
    shard: &Shard,
    after: Option<Vec<u8>>,
    limit: usize,
) -> Result<(usize, Option<Vec<u8>>), Refused> {
    let retention = common.config.audit_retention;
    if retention.is_zero() {
        return Ok((0, None));
    }

    let now = common.clock.shared().millis();
    let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    let cutoff = AuditId {
        at: Timestamp::from_millis(now.saturating_sub(retention)),
        ..AuditId::default()
    };

    let after = after.unwrap_or_else(|| cutoff.key().to_vec());
    let expired = shard.rows().scan(Table::Audit, &[], Some(&after), limit)?;
    let scanned = expired.len();
    let last_key = expired.last().map(|(key, _)| key.clone());

    if scanned > 0 {
        let deletions = expired
            .into_iter()
            .map(|(key, _)| Write::delete(Table::Audit, key));
        // Not awaited: if the proposal fails, the next sweep finds the rows again.
        drop(
            common
                .ledger
                .propose(shard.id, shard.term()?, deletions.collect()),
        );
    }
    Ok((scanned, last_key))
}

fn expired_device(
    shard: &Shard,
    key: &[u8],
    value: &[u8],
    now: Timestamp,
) -> Result<Option<(ClientId, Expired)>, Refused> {
    let (client, record) = shard.rows().scanned_device(key, value)?;
    let Some(record) = record.filter(|record| record.unproven) else {
        return Ok(None);
    };
    let is_abandoned = record.is_abandoned(now, &shard.rules()?);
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
        return crate::search::reindex::outdated_shadow(shard, key);
    }

    if now.since(shadow.updated_at) < TOMBSTONE_TTL {
        return Ok(None);
    }
    let (client, kind) = records::parse_shadow_key(key).ok_or(Refused::Unreadable)?;
    Ok(Some((client, Expired::Shadow(kind))))
}
