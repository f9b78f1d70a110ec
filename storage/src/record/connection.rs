//! Stores a device's connection state apart from large attributes, so that a connect or a disconnect
//! does not write them again.
//!
//! The row in [`Table::Device`] always holds a whole record. While the attributes are large and
//! unchanged, later versions of the record go to [`Table::Connection`] without them. That row applies
//! only to the device row whose hash it has, because a reader can meet a half-applied commit.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{Attributes, DeviceRecord},
    ids::ShardId,
};
use xxhash_rust::xxh3::xxh3_64;

use super::{DEVICE_REGISTRATION, decode_device, encode_device};
use crate::{
    Ledger, ReadError, Table, Write,
    codec::{self, CodecError},
};

const FORMAT: u8 = 1;
/// Smaller attributes cost less to write again than a second row costs to store and read.
const LARGE_ATTRIBUTES_BYTES: usize = 192;

#[derive(Serialize, Deserialize)]
pub(crate) struct ConnectionRow {
    registration_hash: u64,
    /// The encoding of the record omits this field.
    is_unproven: bool,
    /// Without attributes.
    pub(crate) record: DeviceRecord,
}

impl ConnectionRow {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(FORMAT, bytes)
    }

    fn belongs_to(&self, row: &[u8]) -> bool {
        self.registration_hash == xxh3_64(row)
    }
}

/// The rows of one client's record.
#[derive(Clone, Copy)]
pub struct DeviceRows<'a> {
    pub ledger: &'a dyn Ledger,
    pub shard: ShardId,
    pub key: &'a [u8],
}

/// The reason why a record cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Encode(#[from] CodecError),
}

impl DeviceRows<'_> {
    pub fn read(self) -> Result<Option<DeviceRecord>, ReadError> {
        let row = self.get(Table::Device)?;
        row.map_or(Ok(None), |row| self.complete(&row))
    }

    /// Like [`Self::read`], for a device row that the caller has scanned.
    pub fn complete(self, row: &[u8]) -> Result<Option<DeviceRecord>, ReadError> {
        if !is_registration(row) {
            return merge(row, None).map(Some);
        }

        let connection = self.get(Table::Connection)?;
        let connection = connection.map(|bytes| ConnectionRow::decode(&bytes));
        let connection = connection.transpose().map_err(damaged(Table::Connection))?;
        if connection
            .as_ref()
            .is_some_and(|connection| connection.belongs_to(row))
        {
            return merge(row, connection).map(Some);
        }

        // An edit may have replaced both rows since the first read.
        let row = self.get(Table::Device)?;
        row.map(|row| merge(&row, connection)).transpose()
    }

    /// Adds the writes that replace the stored record `before`. No other write of the record may be in
    /// flight. The previous release reads only whole records.
    pub fn put(
        self,
        before: Option<&DeviceRecord>,
        record: &DeviceRecord,
        is_upgraded: bool,
        writes: &mut Vec<Write>,
    ) -> Result<(), WriteError> {
        let mut row = encode_device(record)?;
        let is_split = is_upgraded
            && row.len() >= LARGE_ATTRIBUTES_BYTES
            && codec::encode(FORMAT, &record.attributes)?.len() >= LARGE_ATTRIBUTES_BYTES;

        if is_split
            && before.is_some_and(|before| before.attributes == record.attributes)
            && let Some(registration) = self.get(Table::Device)?.filter(|row| is_registration(row))
        {
            let mut connection = ConnectionRow {
                registration_hash: xxh3_64(&registration),
                is_unproven: record.unproven,
                record: record.clone(),
            };
            connection.record.attributes = Attributes::default();
            let row = codec::encode(FORMAT, &connection)?;
            writes.push(Write::put(Table::Connection, self.key, row));
            return Ok(());
        }

        if is_split {
            row = codec::encode(DEVICE_REGISTRATION, &(record.unproven, record))?;
        }
        writes.push(Write::put(Table::Device, self.key, row));
        Ok(self.delete_connection(writes)?)
    }

    /// Adds the writes that delete the record.
    pub fn delete(self, writes: &mut Vec<Write>) -> Result<(), ReadError> {
        writes.push(Write::delete(Table::Device, self.key));
        self.delete_connection(writes)
    }

    /// Names the table only if it has the row, because the previous release does not know it.
    fn delete_connection(self, writes: &mut Vec<Write>) -> Result<(), ReadError> {
        let connection = self.get(Table::Connection)?;
        writes.extend(connection.map(|_| Write::delete(Table::Connection, self.key)));
        Ok(())
    }

    fn get(self, table: Table) -> Result<Option<Vec<u8>>, ReadError> {
        self.ledger.get(self.shard, table, self.key)
    }
}

fn is_registration(row: &[u8]) -> bool {
    row.first() == Some(&DEVICE_REGISTRATION)
}

fn merge(row: &[u8], connection: Option<ConnectionRow>) -> Result<DeviceRecord, ReadError> {
    let registration = decode_device(row).map_err(damaged(Table::Device))?;
    Ok(
        match connection.filter(|connection| connection.belongs_to(row)) {
            Some(connection) => DeviceRecord {
                attributes: registration.attributes,
                unproven: connection.is_unproven,
                ..connection.record
            },
            None => registration,
        },
    )
}

fn damaged(table: Table) -> impl Fn(CodecError) -> ReadError {
    move |error| ReadError::Damaged {
        table,
        detail: error.to_string(),
    }
}
