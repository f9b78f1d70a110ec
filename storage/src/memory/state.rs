//! In-memory state store.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use umbel_core::ids::ShardId;

use super::rows::Rows;
use crate::{
    digest,
    snapshot::{self, Snapshot},
    state::{AppliedMark, Digest, Health, State, StateError},
    table::{Pairs, ReadError, Table, Write},
};

/// A [`State`] in memory. Clones share one content; [`MemoryState::crash_copy`] is what a restart would find.
#[derive(Clone, Debug, Default)]
pub struct MemoryState(Arc<Mutex<Inner>>);

#[derive(Clone, Debug, Default)]
struct Inner {
    shards: BTreeMap<ShardId, Shard>,
    durable_shards: BTreeMap<ShardId, Shard>,
    snapshots: BTreeMap<ShardId, Snapshot>,
    incoming: BTreeMap<ShardId, (u64, Vec<u8>)>,
}

#[derive(Clone, Debug, Default)]
struct Shard {
    rows: Rows,
    index: u64,
    meta: Vec<u8>,
    damage: Option<String>,
}

impl Shard {
    fn mark(&self) -> AppliedMark {
        let digest = self
            .rows
            .iter()
            .fold(Digest::default(), |sum, (table, key, value)| {
                sum.plus(digest::hash_row(table as u8, key, value))
            });
        AppliedMark {
            index: self.index,
            digest,
            meta: self.meta.clone(),
        }
    }
}

impl MemoryState {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the state after a simulated power cut: the last checkpoint and the snapshots.
    #[must_use]
    pub fn crash_copy(&self) -> Self {
        let inner = self.0.lock();
        Self(Arc::new(Mutex::new(Inner {
            shards: inner.durable_shards.clone(),
            durable_shards: inner.durable_shards.clone(),
            snapshots: inner.snapshots.clone(),
            incoming: BTreeMap::new(),
        })))
    }

    fn with_intact_shard<T>(
        &self,
        shard: ShardId,
        f: impl FnOnce(&mut Shard) -> T,
    ) -> Result<T, StateError> {
        let mut inner = self.0.lock();
        let state = inner.shards.entry(shard).or_default();
        match &state.damage {
            Some(detail) => Err(StateError::Damaged {
                shard,
                detail: detail.clone(),
            }),
            None => Ok(f(state)),
        }
    }

    fn with_rows<T: Default>(
        &self,
        shard: ShardId,
        table: Table,
        f: impl FnOnce(&Rows) -> T,
    ) -> Result<T, ReadError> {
        match self.0.lock().shards.get(&shard) {
            Some(Shard {
                damage: Some(detail),
                ..
            }) => Err(ReadError::Damaged {
                table,
                detail: detail.clone(),
            }),
            Some(shard) => Ok(f(&shard.rows)),
            None => Ok(T::default()),
        }
    }
}

impl State for MemoryState {
    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.with_rows(shard, table, |rows| rows.get(table, key))
    }

    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        self.with_rows(shard, table, |rows| rows.scan(table, prefix, after, limit))
    }

    fn apply(
        &self,
        shard: ShardId,
        index: u64,
        meta: &[u8],
        writes: &[Write],
    ) -> Result<(), StateError> {
        self.with_intact_shard(shard, |shard| {
            shard.rows.apply(writes);
            shard.index = index;
            shard.meta = meta.to_vec();
        })
    }

    fn applied(&self, shard: ShardId) -> Result<AppliedMark, StateError> {
        self.with_intact_shard(shard, |shard| shard.mark())
    }

    fn checkpoint(&self, shard: ShardId) -> Result<AppliedMark, StateError> {
        let mark = self.applied(shard)?;
        let mut inner = self.0.lock();
        inner.durable_shards = inner.shards.clone();
        Ok(mark)
    }

    fn snapshot(&self, shard: ShardId) -> Result<Snapshot, StateError> {
        let io_error = |error: std::io::Error| StateError::Io(error.to_string());
        let latest = self.latest_snapshot(shard)?.map(|latest| latest.mark.index);
        if latest > Some(self.applied(shard)?.index) {
            let detail = "a newer snapshot is waiting to be installed".to_owned();
            return Err(StateError::Snapshot { shard, detail });
        }

        let bytes = self.with_intact_shard(shard, |state| {
            let mut writer = snapshot::Writer::begin(Vec::new(), shard, &state.mark())?;
            for (table, key, value) in state.rows.iter() {
                writer.write_row(table as u8, key, value)?;
            }
            writer.finish().map(|(bytes, _)| bytes)
        })?;
        self.receive_snapshot(shard, &bytes.map_err(io_error)?)
    }

    fn latest_snapshot(&self, shard: ShardId) -> Result<Option<Snapshot>, StateError> {
        Ok(self.0.lock().snapshots.get(&shard).cloned())
    }

    fn begin_receive(&self, shard: ShardId, transfer_id: u64) -> Result<u64, StateError> {
        let mut inner = self.0.lock();
        let transfer = inner.incoming.entry(shard).or_default();
        if transfer.0 != transfer_id {
            *transfer = (transfer_id, Vec::new());
        }
        Ok(transfer.1.len() as u64)
    }

    fn receive(
        &self,
        shard: ShardId,
        transfer_id: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, StateError> {
        let received_bytes = self.begin_receive(shard, transfer_id)?;
        if received_bytes != offset {
            return Ok(received_bytes);
        }
        let mut inner = self.0.lock();
        let buffer = &mut inner.incoming.entry(shard).or_default().1;
        buffer.extend_from_slice(bytes);
        Ok(buffer.len() as u64)
    }

    fn finish_receive(&self, shard: ShardId, transfer_id: u64) -> Result<Snapshot, StateError> {
        self.begin_receive(shard, transfer_id)?;
        let bytes = self.0.lock().incoming.remove(&shard).unwrap_or_default().1;
        let mark = snapshot::read(&mut bytes.as_slice(), shard, |_, _, _| Ok(()))?;
        Ok(Snapshot::in_memory(shard, mark, bytes.into()))
    }

    fn adopt(&self, received: &Snapshot) -> Result<Snapshot, StateError> {
        let snapshot = received.clone();
        self.0
            .lock()
            .snapshots
            .insert(snapshot.shard, snapshot.clone());
        Ok(snapshot)
    }

    fn restore(&self, snapshot: &Snapshot) -> Result<(), StateError> {
        let mut writes = Vec::new();
        let mut input = snapshot
            .open()
            .map_err(|error| StateError::Io(error.to_string()))?;
        let mark = snapshot::read(&mut input, snapshot.shard, |table, key, value| {
            let table = Table::from_number(table).ok_or_else(|| StateError::Snapshot {
                shard: snapshot.shard,
                detail: format!("unknown table {table}"),
            })?;
            writes.push(Write::put(table, key, value.to_vec()));
            Ok(())
        })?;

        let mut rows = Rows::default();
        rows.apply(&writes);
        let shard = Shard {
            rows,
            index: mark.index,
            meta: mark.meta,
            damage: None,
        };
        self.0.lock().shards.insert(snapshot.shard, shard);
        Ok(())
    }

    fn drop_shard(&self, shard: ShardId) -> Result<(), StateError> {
        self.0.lock().shards.remove(&shard);
        Ok(())
    }

    fn erase(&self, shard: ShardId) -> Result<(), StateError> {
        let mut inner = self.0.lock();
        inner.shards.remove(&shard);
        inner.durable_shards.remove(&shard);
        inner.snapshots.remove(&shard);
        Ok(())
    }

    fn health(&self, shard: ShardId) -> Health {
        let damage = self
            .0
            .lock()
            .shards
            .get(&shard)
            .and_then(|shard| shard.damage.clone());
        match damage {
            Some(detail) => Health::Damaged(detail),
            None => Health::Intact,
        }
    }

    fn damaged(&self) -> Vec<ShardId> {
        let inner = self.0.lock();
        let damaged = inner
            .shards
            .iter()
            .filter(|(_, shard)| shard.damage.is_some());
        damaged.map(|(id, _)| *id).collect()
    }

    fn quarantine(&self, shard: ShardId, detail: &str) {
        self.0.lock().shards.entry(shard).or_default().damage = Some(detail.to_owned());
    }

    fn scrub(&self, _rows_max: usize) -> bool {
        true
    }

    fn size_bytes(&self) -> u64 {
        let inner = self.0.lock();
        let rows = inner.shards.values().flat_map(|shard| shard.rows.iter());
        rows.map(|(_, key, value)| (key.len() + value.len()) as u64)
            .sum()
    }
}
