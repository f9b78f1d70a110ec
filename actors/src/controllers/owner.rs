//! The owner's part of the metadata of controllers: records that are read, and replaced if they are as expected. What they mean
//! is known to whoever asks.

use std::{slice, sync::Arc};

use umbel_core::controller::{Change, Key, Record};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use super::LocalFleet;
use crate::{
    model::Refused,
    records::Rows,
    remote::controllers::{Ask, Told},
    shard::Shard,
};

const FORMAT: u8 = 1;

/// The shard whose owner has to answer; none for what several answer.
pub(super) fn subject(fleet: &LocalFleet, ask: &Ask) -> Option<Arc<Shard>> {
    match ask {
        Ask::Write(shard, _) | Ask::Scan { shard, .. } => fleet.numbered(*shard),
        Ask::Read(..) => None,
    }
}

/// Answers for the shards of this node.
pub(super) async fn serve(fleet: &LocalFleet, ask: Ask) -> Result<Box<Told>, Refused> {
    let told = match ask {
        Ask::Read(shards, keys) => {
            let owner = fleet.clone();
            let read = move |_: &[Arc<Shard>]| {
                let one = |key: Key| Ok((key, get(owner.shard_of_key(&key.text()).rows(), key)?));
                keys.into_iter().map(one).collect()
            };
            Told::Records(fleet.read_all(&shards, read).await?)
        },
        Ask::Write(shard, changes) => {
            let shard = fleet.numbered(shard).ok_or(Refused::NotOwner)?;
            // A task of its own: the next one must not compare while a commit is under way whose asker has gone.
            let written = tokio::spawn(async move { write(&shard, &changes).await });
            Told::Written(written.await.unwrap_or(Err(Refused::Unknown))?)
        },
        Ask::Scan {
            shard,
            table,
            after,
            limit,
        } => {
            let after = after.map(|id| Key::Row(table, id).text().into_bytes());
            let scan = move |shards: &[Arc<Shard>]| {
                let rows = shards.first().ok_or(Refused::NotOwner)?.rows();
                let prefix = Key::prefix(table);
                let mut groups = Vec::new();
                for (_, value) in rows.scan(
                    Table::Controller,
                    prefix.as_bytes(),
                    after.as_deref(),
                    limit as usize,
                )? {
                    if let Record::Group(group) = decode(rows, &value)? {
                        groups.push(group);
                    }
                }
                Ok(groups)
            };
            Told::Groups(fleet.read_all(slice::from_ref(&shard), scan).await?)
        },
    };
    Ok(Box::new(told))
}

async fn write(shard: &Shard, changes: &[Change]) -> Result<bool, Refused> {
    let _turn = shard.controllers.lock().await;
    let term = shard.term()?;
    let mut writes = Vec::new();
    for Change { key, before, after } in changes {
        let stored = get(shard.rows(), *key)?;
        if stored == *after {
            continue;
        }
        if stored != *before {
            return shard.still(term).map(|()| false);
        }
        writes.push(match after {
            Some(record) => {
                let value = codec::encode(FORMAT, record).map_err(|_large| Refused::TooLarge)?;
                Write::put(Table::Controller, key.text(), value)
            },
            None => Write::delete(Table::Controller, key.text()),
        });
    }
    if writes.is_empty() {
        shard.still(term)?;
    } else {
        shard.common.ledger.propose(shard.id, term, writes).await?;
    }
    Ok(true)
}

fn get(rows: Rows<'_>, key: Key) -> Result<Option<Record>, Refused> {
    let value = rows.get(Table::Controller, key.text().as_bytes())?;
    value.map(|value| decode(rows, &value)).transpose()
}

fn decode(rows: Rows<'_>, value: &[u8]) -> Result<Record, Refused> {
    codec::decode(FORMAT, value).map_err(|why| rows.unreadable(&why))
}
