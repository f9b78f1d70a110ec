//! The rows of [`Table::Execution`]. Keys are text, so that they serve as cursors:
//!
//! | key | value |
//! | --- | --- |
//! | `p`, rollout | its [`Progress`] in this shard |
//! | `r`, rollout, device | an [`Execution`] of it |
//! | `c`, device, 0, execution id | the [`Execution`] of a command to one device |

use std::{collections::BTreeMap, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};
use umbel_core::{
    certificates::CertificateId,
    device::{DeviceRecord, Kind},
    ids::{ClientId, ShardId},
    query::Query,
    rollouts::execution::{
        Changes, Execution, Key, Progress, RowReadError, Source, Status, Store, Tracker,
    },
    shadow::{Shadow, ShadowKind},
    sites::{SyncItem, SyncSide},
    time::Timestamp,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use crate::{model::Refused, records, search::query, shard::Shard, sites};

const FORMAT: u8 = 1;
/// Rows read at once.
pub(super) const ROWS_PER_READ: usize = 256;
pub(super) const COMMANDS: &str = "c";
const PROGRESS: &str = "p";

pub(super) fn rollout_prefix(rollout_id: u64) -> String {
    format!("r{rollout_id:016x}")
}

pub(super) fn command_prefix(device: &ClientId) -> String {
    format!("{COMMANDS}{device}\0")
}

pub(super) fn key(key: &Key) -> String {
    match &key.source {
        Source::Rollout(rollout) => rollout_prefix(*rollout) + key.device.as_str(),
        Source::Command(id) => command_prefix(&key.device) + id.as_str(),
    }
}

fn progress_key(rollout_id: u64) -> String {
    format!("{PROGRESS}{rollout_id:016x}")
}

/// Encodes the changes of a batch.
pub(crate) fn writes(changes: &Changes) -> Result<Vec<Write>, Refused> {
    fn write(key: String, value: Option<&impl Serialize>) -> Result<Write, Refused> {
        match value.map(|value| codec::encode(FORMAT, value)) {
            None => Ok(Write::delete(Table::Execution, key)),
            Some(Ok(value)) => Ok(Write::put(Table::Execution, key, value)),
            Some(Err(_)) => Err(Refused::TooLarge),
        }
    }

    let executions = changes
        .executions
        .iter()
        .map(|(id, value)| write(key(id), value.as_ref()));
    let purged = changes
        .purged_rollouts
        .iter()
        .map(|id| Ok(Write::delete_prefix(Table::Execution, rollout_prefix(*id))));
    let progress = changes
        .progress
        .iter()
        .map(|(id, value)| write(progress_key(*id), value.as_ref()));
    executions.chain(purged).chain(progress).collect()
}

/// Decodes a row if it is a command to one device. For programs that read rows without running a shard.
pub fn decode_command(key: &[u8], value: &[u8]) -> Result<Option<Execution>, codec::CodecError> {
    let is_command = key.starts_with(COMMANDS.as_bytes());
    is_command.then(|| codec::decode(FORMAT, value)).transpose()
}

fn decode<T: DeserializeOwned>(shard: &Shard, value: &[u8]) -> Result<T, Refused> {
    codec::decode(FORMAT, value).map_err(|error| shard.rows().unreadable(&error))
}

pub(super) fn get<T: DeserializeOwned>(shard: &Shard, key: &str) -> Result<Option<T>, Refused> {
    let value = shard.rows().get(Table::Execution, key.as_bytes())?;
    value.map(|value| decode(shard, &value)).transpose()
}

pub(super) fn progress(shard: &Shard, rollout_id: u64) -> Result<Progress, Refused> {
    Ok(get(shard, &progress_key(rollout_id))?.unwrap_or_default())
}

/// Needs no pagination, because the number of rollouts is limited.
pub(super) fn all_progress(shard: &Shard) -> Result<BTreeMap<u64, Progress>, Refused> {
    let rows = shard
        .rows()
        .scan(Table::Execution, PROGRESS.as_bytes(), None, usize::MAX)?;
    let rows = rows.iter().map(|(key, value)| {
        let id = std::str::from_utf8(key)
            .ok()
            .and_then(|key| key.strip_prefix(PROGRESS));
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        Ok((id.ok_or(Refused::Unreadable)?, decode(shard, value)?))
    });
    rows.collect()
}

pub(super) fn scan(
    shard: &Shard,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Vec<Execution>, Refused> {
    let after = after.map(str::as_bytes);
    let rows = shard
        .rows()
        .scan(Table::Execution, prefix.as_bytes(), after, limit)?;
    rows.iter().map(|(_, value)| decode(shard, value)).collect()
}

fn for_each_execution(
    shard: &Shard,
    prefix: &str,
    mut visit: impl FnMut(&Execution),
) -> Result<(), Refused> {
    let mut after = None;
    loop {
        let page = scan(shard, prefix, after.as_deref(), ROWS_PER_READ)?;
        page.iter().for_each(&mut visit);
        match page.get(ROWS_PER_READ - 1) {
            Some(last) => after = Some(key(&last.key)),
            None => return Ok(()),
        }
    }
}

/// Loads the unfinished executions. A finished rollout costs one row.
pub(super) fn load(shard: &Shard) -> Result<Tracker, Refused> {
    let progress = all_progress(shard)?;
    let now = shard.common.clock.shared();
    let unfinished = progress
        .iter()
        .filter(|(_, progress)| progress.counts.open() + progress.counts.get(Status::Waiting) > 0);
    let mut prefixes: Vec<_> = unfinished.map(|(id, _)| rollout_prefix(*id)).collect();
    prefixes.push(COMMANDS.to_owned());
    let mut tracker = Tracker::new(progress);
    for prefix in prefixes {
        for_each_execution(shard, &prefix, |execution| tracker.recover(execution, now))?;
    }
    Ok(tracker)
}

/// The cause has already been logged.
impl From<Refused> for RowReadError {
    fn from(_: Refused) -> Self {
        Self
    }
}

impl From<RowReadError> for Refused {
    fn from(_: RowReadError) -> Self {
        Self::Unreadable
    }
}

impl Store for Shard {
    fn execution(&self, execution_key: &Key) -> Result<Option<Execution>, RowReadError> {
        Ok(get(self, &key(execution_key))?)
    }

    fn devices_of(&self, rollout_id: u64) -> Result<Vec<ClientId>, RowReadError> {
        let mut devices = Vec::new();
        for_each_execution(self, &rollout_prefix(rollout_id), |execution| {
            devices.push(execution.key.device.clone());
        })?;
        Ok(devices)
    }

    fn owns(&self, device: &ClientId) -> bool {
        ShardId::for_key(device.as_str(), self.common.ledger.shards()) == self.id
    }

    fn candidates(&self, query: &Query) -> Vec<ClientId> {
        let devices = self.index.read().find(query).page(None, usize::MAX);
        devices.into_iter().map(ClientId::from).collect()
    }

    fn matches(&self, query: &Query, device: &ClientId) -> Result<bool, RowReadError> {
        let view = device
            .as_device()
            .map(|device| query::read_device(self, device));
        let view = view.transpose()?.flatten();
        Ok(view.is_some_and(|view| view.record.kind == Kind::Device && query.matches(&view)))
    }

    fn record(&self, device: &ClientId) -> Result<Option<Arc<DeviceRecord>>, RowReadError> {
        Ok(self
            .load_device(device)?
            .filter(|record| record.kind == Kind::Device))
    }

    fn shadow(&self, device: &ClientId, kind: &ShadowKind) -> Result<Shadow, RowReadError> {
        Ok(self.rows().shadow(device, kind)?)
    }

    fn profile(&self, record: &DeviceRecord) -> Option<Arc<umbel_core::profiles::Profile>> {
        self.common
            .profiles
            .load()
            .for_device(&record.attributes)
            .cloned()
    }

    fn contract(&self, record: &DeviceRecord) -> Option<Arc<umbel_core::contracts::Contract>> {
        self.common
            .contracts
            .load()
            .get(record, &ShadowKind::Classic)
    }

    fn is_unsynced(
        &self,
        device: &ClientId,
        record: &DeviceRecord,
        shadow: Option<&ShadowKind>,
    ) -> Result<bool, RowReadError> {
        let link = self.sites.linked_site(record.attributes.site.as_deref());
        let link = link.filter(|link| link.side == SyncSide::Cloud);
        let (Some(link), Some(device)) = (link, device.as_device()) else {
            return Ok(false);
        };

        let site_writes =
            sites::rows::SiteWrites::new(self.rows(), &link, self.common.clock.shared());
        let shadow = shadow.map(|kind| SyncItem::Shadow(device.clone(), kind.clone()));
        for item in shadow.into_iter().chain([SyncItem::Device(device)]) {
            if site_writes.is_queued(&site_writes.load(&item)?)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn replaced_at(&self, device: &ClientId) -> Result<Option<Timestamp>, RowReadError> {
        let binding = crate::device::binding::read(self.rows(), device)?;
        // The first generation only records the hardware that an earlier release already served.
        let binding = binding.filter(|binding| binding.generation > 0);
        Ok(binding.and_then(|binding| binding.holder?.since))
    }

    fn certificates(&self, device: &ClientId) -> Result<Vec<String>, RowReadError> {
        let rows = self.rows().scan(
            Table::CertificateOf,
            &records::client_prefix(device),
            None,
            ROWS_PER_READ,
        )?;
        let ids = rows.iter().filter_map(|(key, _)| key.last_chunk().copied());
        Ok(ids.map(|id| CertificateId::new(id).to_string()).collect())
    }
}
