//! Retention: deletes expired events and files, and the events of deleted devices. Age counts from
//! arrival, because device clocks are unreliable.

use std::time::Duration;

use umbel_core::{events::MediaLocation, ids::DeviceId};
use umbel_storage::table::Table;

use super::{
    rows::{
        Batch, DELETED, EVENT, GARBAGE, HELD, HOUR_MILLIS, LAST, PURGE, garbage_prefix,
        numbered_key, parse_file_id,
    },
    writer::{REMOVALS_MAX, Writer},
};
use crate::{fleet::LocalFleet, model::Refused, shard::Shard};

/// Time after expiry at which a file's garbage marker is dropped. A running node has deleted the
/// file by then, and a removed node never confirms.
const GARBAGE_RETENTION: Duration = Duration::from_hours(48);

/// Retention periods of events and their files.
#[derive(Clone, Copy)]
struct Retention {
    events: Duration,
    files: Duration,
}

impl LocalFleet {
    /// Removes a batch of expired events and files from this node's shards. Returns whether more
    /// may remain.
    ///
    /// A shard that never had an event costs one read. A shard's error is returned only once the
    /// other shards have no more work.
    pub async fn expire_events(
        &self,
        event_retention: Duration,
        file_retention: Duration,
    ) -> Result<bool, Refused> {
        let mut has_more = false;
        let mut last_error = None;
        for shard in self.shards.iter().filter(|shard| shard.term().is_ok()) {
            match Box::pin(expire(
                shard,
                Retention {
                    events: event_retention,
                    files: file_retention,
                },
            ))
            .await
            {
                Ok(shard_has_more) => has_more |= shard_has_more,
                Err(error) => last_error = Some(error),
            }
        }
        last_error.filter(|_| !has_more).map_or(Ok(has_more), Err)
    }
}

async fn expire(shard: &Shard, retention: Retention) -> Result<bool, Refused> {
    let rows = shard.rows();
    if rows.get(Table::Event, &[LAST])?.is_none() {
        return Ok(false);
    }

    let mut writer = Writer::acquire(shard).await?;
    let now = shard.common.clock.shared();
    let has_purged = purge_one(&mut writer).await?;

    let event_numbers = scan_expired(&writer.batch, Table::Event, EVENT, |batch, _, value| {
        let event: umbel_core::events::Event = batch.decode(value)?;
        Ok((now.since(event.received_at) >= retention.events).then_some(event.number))
    })?;
    let expired_count = event_numbers.len();
    writer.delete(event_numbers).await?;

    let files = scan_expired(&writer.batch, Table::Media, HELD, |batch, key, value| {
        let (file, number): (_, u64) = (parse_file_id(key)?, batch.decode(value)?);
        Ok((now.since(file.at) >= retention.files).then_some((file, number)))
    })?;
    for (file, number) in &files {
        let before = writer.batch.event(*number)?;
        let after = before.clone().map(|event| event.without_file(*file));
        writer.batch.replace(before.as_ref(), after.as_ref())?;
        writer.commit_if_full().await?;
    }

    let bucket_prefix = garbage_prefix(MediaLocation::Bucket);
    let unclaimed_keys = scan_expired(&writer.batch, Table::Media, GARBAGE, |_, key, _| {
        let is_expired =
            now.since(parse_file_id(key)?.at) >= retention.files.saturating_add(GARBAGE_RETENTION);
        Ok((is_expired && !key.starts_with(&bucket_prefix)).then(|| key.to_vec()))
    })?;
    for key in unclaimed_keys {
        writer.batch.delete(Table::Media, key);
    }

    let previous_hour_key = numbered_key(DELETED, (now.millis() / HOUR_MILLIS).saturating_sub(1));
    let tombstones = scan_expired(&writer.batch, Table::Event, DELETED, |_, key, _| {
        Ok((key < previous_hour_key.as_slice()).then(|| key.to_vec()))
    })?;
    for key in tombstones {
        writer.batch.delete(Table::Event, key);
    }

    writer.commit().await?;
    Ok(has_purged || expired_count.max(files.len()) >= REMOVALS_MAX)
}

/// Purges events of one deleted device. Returns `false` if there is none.
async fn purge_one(writer: &mut Writer<'_>) -> Result<bool, Refused> {
    let markers = writer.batch.rows.scan(Table::Event, &[PURGE], None, 1)?;
    let Some((key, _)) = markers.first() else {
        return Ok(false);
    };
    let name = key
        .strip_prefix(&[PURGE])
        .and_then(|key| key.strip_suffix(&[0]));
    let device = name.and_then(|name| DeviceId::parse(str::from_utf8(name).ok()?).ok());
    writer.purge(&device.ok_or(Refused::Unreadable)?).await?;
    Ok(true)
}

/// Collects the leading expired rows of a kind. Usually there are none, which costs one read.
fn scan_expired<T>(
    batch: &Batch<'_>,
    table: Table,
    key_prefix: u8,
    select_expired: impl Fn(&Batch<'_>, &[u8], &[u8]) -> Result<Option<T>, Refused>,
) -> Result<Vec<T>, Refused> {
    let mut expired = Vec::new();
    let mut after = None::<Vec<u8>>;
    while expired.len() < REMOVALS_MAX {
        let mut next_row = batch.rows.scan(table, &[key_prefix], after.as_deref(), 1)?;
        let Some((key, value)) = next_row.pop() else {
            break;
        };
        let Some(item) = select_expired(batch, &key, &value)? else {
            break;
        };

        expired.push(item);
        after = Some(key);
    }
    Ok(expired)
}
