//! Owner side of controller metadata: reads and compare-and-swap writes of records that the caller
//! interprets.

use std::sync::Arc;

use umbel_core::{
    controllers::{Change, Group, Key, Record},
    ids::ShardId,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use super::rpc::ScanGroups;
use crate::{fleet::LocalFleet, model::Refused, records::Rows, shard::Shard};

const FORMAT: u8 = 1;

pub(super) async fn read(
    fleet: &LocalFleet,
    shards: &[ShardId],
    keys: Vec<Key>,
) -> Result<Vec<(Key, Option<Record>)>, Refused> {
    let task_fleet = fleet.clone();
    let read = move |_: &[Arc<Shard>]| {
        let read_key = |key: Key| Ok((key, get(task_fleet.shard_of_key(&key.text()).rows(), key)?));
        keys.into_iter().map(read_key).collect()
    };
    fleet.read_all(shards, read).await
}

pub(super) fn scan(shards: &[Arc<Shard>], request: &ScanGroups) -> Result<Vec<Group>, Refused> {
    let rows = shards.first().ok_or(Refused::NotOwner)?.rows();
    let table = request.table;
    let limit = request.limit as usize;
    let after = request
        .after
        .map(|id| Key::Row(table, id).text().into_bytes());
    let prefix = Key::prefix(table);
    let mut groups = Vec::new();

    for (_, value) in rows.scan(
        Table::Controller,
        prefix.as_bytes(),
        after.as_deref(),
        limit,
    )? {
        if let Record::Group(group) = decode(rows, &value)? {
            groups.push(group);
        }
    }
    Ok(groups)
}

pub(super) async fn write(shard: &Shard, changes: &[Change]) -> Result<bool, Refused> {
    let mut guard = shard.controllers.lock(shard).await?;
    let mut writes = Vec::new();
    for Change { key, before, after } in changes {
        let stored = get(shard.rows(), *key)?;
        if stored == *after {
            continue;
        }
        if stored != *before {
            return guard.ensure_term().map(|()| false);
        }

        writes.push(match after {
            Some(record) => {
                let value = codec::encode(FORMAT, record).map_err(|_large| Refused::TooLarge)?;
                Write::put(Table::Controller, key.text(), value)
            },
            None => Write::delete(Table::Controller, key.text()),
        });
    }

    guard.commit(writes).await?;
    Ok(true)
}

fn get(rows: Rows<'_>, key: Key) -> Result<Option<Record>, Refused> {
    let value = rows.get(Table::Controller, key.text().as_bytes())?;
    value.map(|value| decode(rows, &value)).transpose()
}

fn decode(rows: Rows<'_>, value: &[u8]) -> Result<Record, Refused> {
    codec::decode(FORMAT, value).map_err(|error| rows.unreadable(&error))
}
