//! Rows of the catalog as bytes: the key is a byte for the kind of row and a name, the value a format byte and a record.
//!
//! As with the map, what this release does not know stops the node by name: it would be believed without.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use umbel_core::{
    catalog::{Kind, Outcome, Resource},
    cluster::RequestId,
    ids::{Name, ShardId},
    time::Timestamp,
};
use umbel_storage::{Ledger, Table, Write, codec};

use super::super::rows::RowError;

/// Format of the value of each kind of row. A new one gets a new number and a reader of the old.
const FORMAT: u8 = 1;
/// Rows read at once; each may have 64 KiB.
const PAGE: usize = 64;

/// The first byte of a key. Never reused.
mod row {
    pub(super) const HEAD: u8 = 1;
    pub(super) const RESOURCE: u8 = 2;
    pub(super) const NOTE: u8 = 3;
    pub(super) const OLDER: u8 = 4;
    pub(super) const LAST_USE: u8 = 5;
}

/// What holds for all resources together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The number of the last change.
    pub(super) revision: u64,
    /// How many resources there are: a copy that has another number is not whole.
    pub(super) resources: u64,
    /// Bytes of the older revisions that are kept.
    pub(super) older_bytes: u64,
}

/// A resource as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Current {
    pub(super) resource: Resource,
    /// The changes that ended its older revisions, in order. They may be forgotten already.
    pub(super) older: Vec<u64>,
}

/// A change that was made, for those who follow and for those who ask again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) request: RequestId,
    pub(super) kind: Kind,
    pub(super) name: Name,
    pub(super) outcome: Outcome,
}

/// A resource as it was before a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Older {
    pub(super) kind: Kind,
    pub(super) name: Name,
    pub(super) resource: Resource,
}

pub(super) fn put_head(head: &Head) -> Result<Write, RowError> {
    put(vec![row::HEAD], head)
}

pub(super) fn put_current(kind: Kind, name: &Name, current: &Current) -> Result<Write, RowError> {
    put(resource_key(kind, name), current)
}

pub(super) fn delete_current(kind: Kind, name: &Name) -> Write {
    Write::delete(Table::Catalog, resource_key(kind, name))
}

pub(super) fn put_note(revision: u64, note: &Note) -> Result<Write, RowError> {
    put(numbered(row::NOTE, revision), note)
}

pub(super) fn delete_note(revision: u64) -> Write {
    Write::delete(Table::Catalog, numbered(row::NOTE, revision))
}

/// Forgets every change that is remembered.
pub(super) fn delete_notes() -> Write {
    Write::delete_prefix(Table::Catalog, [row::NOTE])
}

pub(super) fn put_older(revision: u64, older: &Older) -> Result<Write, RowError> {
    put(numbered(row::OLDER, revision), older)
}

pub(super) fn delete_older(revision: u64) -> Write {
    Write::delete(Table::Catalog, numbered(row::OLDER, revision))
}

pub(super) fn put_last_use(token: &Name, at: Timestamp) -> Result<Write, RowError> {
    put(last_use_key(token), &at)
}

pub(super) fn delete_last_use(token: &Name) -> Write {
    Write::delete(Table::Catalog, last_use_key(token))
}

/// Bytes of a row's value.
pub(super) fn weight(write: &Write) -> u64 {
    match &write.operation {
        umbel_storage::Operation::Put(value) => value.len() as u64,
        umbel_storage::Operation::Delete | umbel_storage::Operation::DeletePrefix => 0,
    }
}

fn resource_key(kind: Kind, name: &Name) -> Vec<u8> {
    let mut key = vec![row::RESOURCE, kind.number()];
    key.extend_from_slice(name.as_str().as_bytes());
    key
}

fn last_use_key(token: &Name) -> Vec<u8> {
    [&[row::LAST_USE], token.as_str().as_bytes()].concat()
}

fn numbered(row: u8, revision: u64) -> Vec<u8> {
    let mut key = vec![row];
    key.extend_from_slice(&revision.to_be_bytes());
    key
}

fn put<T: Serialize>(key: Vec<u8>, value: &T) -> Result<Write, RowError> {
    let kind = key.first().copied().unwrap_or_default();
    let value =
        codec::encode(FORMAT, value).map_err(|source| RowError::Catalog { kind, source })?;
    Ok(Write::put(Table::Catalog, key, value))
}

fn decode<T: DeserializeOwned>(kind: u8, value: &[u8]) -> Result<T, RowError> {
    codec::decode(FORMAT, value).map_err(|source| RowError::Catalog { kind, source })
}

fn get<T: DeserializeOwned>(ledger: &dyn Ledger, key: &[u8]) -> Result<Option<T>, RowError> {
    let found = ledger
        .get(ShardId::META, Table::Catalog, key)
        .map_err(RowError::Read)?;
    let kind = key.first().copied().unwrap_or_default();
    found.map(|value| decode(kind, &value)).transpose()
}

/// What holds for all; of a catalog that nobody ever changed, nothing.
pub(super) fn head(ledger: &dyn Ledger) -> Result<Head, RowError> {
    Ok(get(ledger, &[row::HEAD])?.unwrap_or_default())
}

pub(super) fn current(
    ledger: &dyn Ledger,
    kind: Kind,
    name: &Name,
) -> Result<Option<Current>, RowError> {
    get(ledger, &resource_key(kind, name))
}

pub(super) fn note(ledger: &dyn Ledger, revision: u64) -> Result<Option<Note>, RowError> {
    get(ledger, &numbered(row::NOTE, revision))
}

/// When a token was used last, as far as somebody noted it.
pub(super) fn last_use(ledger: &dyn Ledger, token: &Name) -> Result<Option<Timestamp>, RowError> {
    get(ledger, &last_use_key(token))
}

pub(super) fn older(ledger: &dyn Ledger, revision: u64) -> Result<Option<Older>, RowError> {
    get(ledger, &numbered(row::OLDER, revision))
}

/// Bytes of an older revision, if it is kept.
pub(super) fn older_bytes(ledger: &dyn Ledger, revision: u64) -> Result<Option<u64>, RowError> {
    let key = numbered(row::OLDER, revision);
    let found = ledger.get(ShardId::META, Table::Catalog, &key);
    let found = found.map_err(RowError::Read)?;
    Ok(found.map(|value| value.len() as u64))
}

/// The oldest of all older revisions and their bytes, after one of them.
pub(super) fn oldest(ledger: &dyn Ledger, after: u64) -> Result<Vec<(u64, u64)>, RowError> {
    let after = numbered(row::OLDER, after);
    let page = ledger
        .scan(
            ShardId::META,
            Table::Catalog,
            &[row::OLDER],
            Some(&after),
            PAGE,
        )
        .map_err(RowError::Read)?;
    page.into_iter()
        .map(|(key, value)| Ok((number(&key)?, value.len() as u64)))
        .collect()
}

fn number(key: &[u8]) -> Result<u64, RowError> {
    let (kind, rest) = key.split_first().ok_or(RowError::Name(0))?;
    let rest = rest.try_into().map_err(|_length| RowError::Name(*kind))?;
    Ok(u64::from_be_bytes(rest))
}

/// Every resource.
pub(super) fn each_current(
    ledger: &dyn Ledger,
    mut each: impl FnMut(Kind, Name, Current),
) -> Result<(), RowError> {
    each_row(ledger, row::RESOURCE, |key, value| {
        let unknown = |kind: &u8| RowError::CatalogKind(*kind);
        let (kind, name) = match key {
            [_, kind, name @ ..] => (Kind::from_number(*kind).ok_or_else(|| unknown(kind))?, name),
            _ => return Err(RowError::Name(row::RESOURCE)),
        };
        let name = std::str::from_utf8(name)
            .ok()
            .and_then(|name| Name::parse(name).ok());
        let name = name.ok_or(RowError::Name(row::RESOURCE))?;
        each(kind, name, decode(row::RESOURCE, value)?);
        Ok(())
    })
}

/// Every change that is remembered.
pub(super) fn each_note(
    ledger: &dyn Ledger,
    mut each: impl FnMut(u64, Note),
) -> Result<(), RowError> {
    each_row(ledger, row::NOTE, |key, value| {
        each(number(key)?, decode(row::NOTE, value)?);
        Ok(())
    })
}

fn each_row(
    ledger: &dyn Ledger,
    kind: u8,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), RowError>,
) -> Result<(), RowError> {
    let mut after: Option<Vec<u8>> = None;
    loop {
        let page = ledger
            .scan(
                ShardId::META,
                Table::Catalog,
                &[kind],
                after.as_deref(),
                PAGE,
            )
            .map_err(RowError::Read)?;
        let is_full = page.len() == PAGE;
        for (key, value) in &page {
            each(key, value)?;
        }
        match page.into_iter().next_back() {
            Some((key, _)) if is_full => after = Some(key),
            _ => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
