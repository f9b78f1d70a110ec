//! Row encoding of the cluster map. A key is a kind byte and a name. A value is a format byte and a
//! record.
//!
//! An unknown kind or format is a fatal error, because the node would otherwise trust an incomplete
//! map.

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;
use umbel_core::{
    cluster::{ClusterMap, Counters, Row, Secret},
    ids::{NodeId, ShardId},
};
use umbel_storage::{
    Ledger, ReadError, Table, Write,
    codec::{self, CodecError},
};

/// Value format of each row kind. A new format needs a new number, and a decoder for the old one.
const FORMAT: u8 = 1;
/// Rows read at once.
const PAGE: usize = 256;

/// The first byte of a key. Never reused.
mod kind {
    /// Never stored. See [`super::barrier`].
    pub(super) const NOTHING: u8 = 0;
    pub(super) const IDENTITY: u8 = 1;
    pub(super) const COUNTERS: u8 = 2;
    pub(super) const SETTINGS: u8 = 3;
    pub(super) const AUTHORITY: u8 = 4;
    pub(super) const NODE: u8 = 5;
    pub(super) const SHARD: u8 = 6;
    pub(super) const TOKEN: u8 = 7;
    pub(super) const GOSSIP_KEY: u8 = 8;
    pub(super) const REQUEST: u8 = 9;
    /// Encryption key for catalog secrets. Not part of the map. Since 0.2.0.
    pub(super) const ENCRYPTION_KEY: u8 = 10;
    /// Since 0.3.0.
    pub(super) const NAME: u8 = 11;
    /// Since 0.3.0.
    pub(super) const DEPARTURE: u8 = 12;
    /// Since 0.4.0.
    pub(super) const REPLICAS: u8 = 13;
    /// Since 0.4.0.
    pub(super) const REPAIRS: u8 = 14;
}

/// A failure to read or decode rows of the meta group.
#[derive(Debug, Error)]
pub enum RowError {
    #[error("read the cluster map")]
    Read(#[source] ReadError),
    /// A row of a kind this release does not know.
    #[error("the cluster map has a row of kind {0}, which this release does not know")]
    Kind(u8),
    /// A malformed key.
    #[error("the cluster map has a row of kind {0} without a name")]
    Name(u8),
    /// A malformed value in the cluster map.
    #[error("a row of kind {kind} of the cluster map: {source}")]
    Value { kind: u8, source: CodecError },
    /// A resource of a kind this release does not know.
    #[error("the catalog has a resource of kind {0}, which this release does not know")]
    CatalogKind(u8),
    /// A malformed value in the revocation list.
    #[error("a row of kind {kind} of the revocation list: {source}")]
    Revocation { kind: u8, source: CodecError },
    /// A malformed value in the catalog.
    #[error("a row of kind {kind} of the catalog: {source}")]
    Catalog { kind: u8, source: CodecError },
}

/// The write that stores a row.
pub(super) fn write(row: &Row) -> Result<Write, RowError> {
    match row {
        Row::Identity(value) => put(kind::IDENTITY, &[], Some(value)),
        Row::Counters(value) => put(kind::COUNTERS, &[], Some(value)),
        Row::Settings(value) => put(kind::SETTINGS, &[], Some(value)),
        Row::Authority(value) => put(kind::AUTHORITY, &[], Some(value)),
        Row::Replicas(value) => put(kind::REPLICAS, &[], Some(value)),
        Row::Repairs(value) => put(kind::REPAIRS, &[], Some(value)),
        Row::Node(id, value) => put(kind::NODE, &id.0.to_be_bytes(), Some(value)),
        Row::Shard(id, value) => put(kind::SHARD, &id.0.to_be_bytes(), Some(value)),
        Row::Token(hash, value) => put(kind::TOKEN, hash, value.as_ref()),
        Row::GossipKey(id, value) => put(kind::GOSSIP_KEY, &id.to_be_bytes(), value.as_ref()),
        Row::Request(index, value) => put(kind::REQUEST, &index.to_be_bytes(), value.as_ref()),
        Row::Name(name, value) => put(kind::NAME, name.as_bytes(), value.as_ref()),
        Row::Departure(id, value) => put(kind::DEPARTURE, &id.0.to_be_bytes(), Some(value)),
    }
}

/// Builds the write that stores the encryption key for catalog secrets.
pub(super) fn put_encryption_key(key: &Secret) -> Result<Write, RowError> {
    put(kind::ENCRYPTION_KEY, &[], Some(key))
}

/// Reads the encryption key for catalog secrets, if it exists.
pub(super) fn read_encryption_key(ledger: &dyn Ledger) -> Result<Option<Secret>, RowError> {
    let kind = kind::ENCRYPTION_KEY;
    let stored = ledger.get(ShardId::META, Table::Cluster, &[kind]);
    let stored = stored.map_err(RowError::Read)?;
    stored.map(|value| decode(kind, &value)).transpose()
}

/// A write that changes nothing: when it is committed, so is everything that was proposed before.
pub(super) fn barrier() -> Write {
    Write::delete(Table::Cluster, vec![kind::NOTHING])
}

fn put<T: Serialize>(kind: u8, name: &[u8], value: Option<&T>) -> Result<Write, RowError> {
    let mut key = Vec::with_capacity(1 + name.len());
    key.push(kind);
    key.extend_from_slice(name);
    let Some(value) = value else {
        return Ok(Write::delete(Table::Cluster, key));
    };
    let value = codec::encode(FORMAT, value).map_err(|source| RowError::Value { kind, source })?;
    Ok(Write::put(Table::Cluster, key, value))
}

/// Decodes a row.
fn row(key: &[u8], value: &[u8]) -> Result<Row, RowError> {
    let (kind, name) = key.split_first().ok_or(RowError::Name(0))?;
    let kind = *kind;

    Ok(match kind {
        kind::IDENTITY => Row::Identity(decode(kind, value)?),
        kind::COUNTERS => Row::Counters(decode(kind, value)?),
        kind::SETTINGS => Row::Settings(decode(kind, value)?),
        kind::AUTHORITY => Row::Authority(decode(kind, value)?),
        kind::REPLICAS => Row::Replicas(decode(kind, value)?),
        kind::REPAIRS => Row::Repairs(decode(kind, value)?),
        kind::NODE => {
            let id = NodeId(u64::from_be_bytes(fixed_size_key(kind, name)?));
            Row::Node(id, decode(kind, value)?)
        },
        kind::SHARD => {
            let id = ShardId(u16::from_be_bytes(fixed_size_key(kind, name)?));
            Row::Shard(id, decode(kind, value)?)
        },
        kind::TOKEN => Row::Token(fixed_size_key(kind, name)?, Some(decode(kind, value)?)),
        kind::GOSSIP_KEY => {
            let id = u32::from_be_bytes(fixed_size_key(kind, name)?);
            Row::GossipKey(id, Some(decode(kind, value)?))
        },
        kind::REQUEST => {
            let index = u64::from_be_bytes(fixed_size_key(kind, name)?);
            Row::Request(index, Some(decode(kind, value)?))
        },
        kind::NAME => {
            let name = str::from_utf8(name).map_err(|_not_text| RowError::Name(kind))?;
            Row::Name(name.to_owned(), Some(decode(kind, value)?))
        },
        kind::DEPARTURE => {
            let id = NodeId(u64::from_be_bytes(fixed_size_key(kind, name)?));
            Row::Departure(id, decode(kind, value)?)
        },
        other => return Err(RowError::Kind(other)),
    })
}

fn fixed_size_key<const N: usize>(kind: u8, name: &[u8]) -> Result<[u8; N], RowError> {
    name.try_into()
        .map_err(|_wrong_length| RowError::Name(kind))
}

fn decode<T: DeserializeOwned>(kind: u8, value: &[u8]) -> Result<T, RowError> {
    let (format, body) =
        codec::split_format(value).map_err(|source| RowError::Value { kind, source })?;
    let value = match format {
        FORMAT => codec::decode_body(body),
        other => Err(CodecError::Format(other)),
    };
    value.map_err(|source| RowError::Value { kind, source })
}

/// Reads the map from the locally applied rows.
///
/// Each page is atomic, but several pages can mix two decisions. Use [`read_consistent`] if
/// writes can be concurrent.
pub(super) fn read(ledger: &dyn Ledger) -> Result<ClusterMap, RowError> {
    let mut map = ClusterMap::default();
    let mut after: Option<Vec<u8>> = None;
    loop {
        let page = ledger
            .scan(ShardId::META, Table::Cluster, &[], after.as_deref(), PAGE)
            .map_err(RowError::Read)?;
        let is_page_full = page.len() == PAGE;
        let is_map_row = |(key, _): &&(Vec<u8>, _)| key.first() != Some(&kind::ENCRYPTION_KEY);
        for (key, value) in page.iter().filter(is_map_row) {
            map.apply(row(key, value)?);
        }

        match page.into_iter().next_back() {
            Some((key, _)) if is_page_full => after = Some(key),
            _ => return Ok(map),
        }
    }
}

/// Reads only the map's revision, as a cheap staleness check.
pub(super) fn revision(ledger: &dyn Ledger) -> Result<u64, RowError> {
    let key = [kind::COUNTERS];
    let stored = ledger
        .get(ShardId::META, Table::Cluster, &key)
        .map_err(RowError::Read)?;
    let Some(value) = stored else { return Ok(0) };
    let counters: Counters = decode(kind::COUNTERS, &value)?;
    Ok(counters.revision)
}

/// Reads a consistent map, retrying a few times if the rows change meanwhile.
pub(super) fn read_consistent(ledger: &dyn Ledger) -> Result<ClusterMap, RowError> {
    let mut map = read(ledger)?;
    for _ in 0..8 {
        let unchanged = revision(ledger)? == map.counters.revision;
        if unchanged {
            return Ok(map);
        }
        map = read(ledger)?;
    }
    Ok(map)
}

#[cfg(test)]
mod tests;
