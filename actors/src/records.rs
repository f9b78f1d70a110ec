//! Maps `core` values to and from shard rows.

use umbel_core::{
    device::{DeviceRecord, RecordWrite},
    ids::{ClientId, ShadowName, ShardId},
    shadow::{Shadow, ShadowKind, StoredShadow},
};
use umbel_storage::{
    ledger::Ledger,
    record::{self, DeviceRows, WriteError},
    table::{Pairs, Table, Write},
    versions,
};

use crate::{model::Refused, shard::Shard};

/// Separates the client ID from the rest of a key. It never occurs in an ID.
const SEPARATOR: u8 = 0;

/// The prefix of all rows of a client in the tables that have several per client.
pub(crate) fn client_prefix(client: &ClientId) -> Vec<u8> {
    let mut key = client.as_str().as_bytes().to_vec();
    key.push(SEPARATOR);
    key
}

/// The key of a shadow.
pub(crate) fn shadow_key(client: &ClientId, kind: &ShadowKind) -> Vec<u8> {
    let mut key = client_prefix(client);
    key.extend_from_slice(kind.name().unwrap_or_default().as_bytes());
    key
}

/// A write that changes nothing: no row has this key.
pub(crate) fn barrier() -> Write {
    Write::delete(Table::Device, vec![SEPARATOR])
}

/// Encodes a decision's writes. `before` is the record that the decision was based on.
pub(crate) fn writes(
    shard: &Shard,
    client: &ClientId,
    before: Option<&DeviceRecord>,
    writes: Vec<RecordWrite>,
) -> Result<Vec<Write>, Refused> {
    let device_rows = shard.rows().device_rows(client);
    let mut rows = Vec::with_capacity(writes.len() + 2);
    for write in writes {
        match write {
            RecordWrite::Record(record) => {
                let is_upgraded = shard.common.nodes.is_upgraded();
                let result = device_rows.put(before, &record, is_upgraded, &mut rows);
                result.map_err(|error| match error {
                    WriteError::Read(error) => shard.rows().unreadable(&error),
                    WriteError::Encode(error) => unencodable(client, &error),
                })?;
            },
            RecordWrite::RemoveRecord => {
                let result = device_rows.delete(&mut rows);
                result.map_err(|error| shard.rows().unreadable(&error))?;
            },
            RecordWrite::Shadow { kind, stored } => {
                let value =
                    record::encode_shadow(&stored).map_err(|error| unencodable(client, &error))?;
                rows.push(Write::put(Table::Shadow, shadow_key(client, &kind), value));
            },
            RecordWrite::RemoveShadow { kind } => {
                rows.push(Write::delete(Table::Shadow, shadow_key(client, &kind)));
            },
            RecordWrite::DropSessionRows => {
                // The broker deletes the queue, because it redistributes this client's
                // unacknowledged messages to other members of shared subscriptions.
                rows.extend(
                    [Table::Subscription, Table::Inbound]
                        .map(|table| Write::delete_prefix(table, client_prefix(client))),
                );
            },
        }
    }
    Ok(rows)
}

fn unencodable(client: &ClientId, error: &dyn std::error::Error) -> Refused {
    tracing::error!(device = %client, error = %error, "cannot encode a device record");
    Refused::TooLarge
}

/// Parses a shadow key.
pub(crate) fn parse_shadow_key(key: &[u8]) -> Option<(ClientId, ShadowKind)> {
    let separator = key.iter().position(|byte| *byte == SEPARATOR)?;
    let (client, name) = key.split_at_checked(separator)?;
    let client = parse_client_key(client)?;
    let kind = match std::str::from_utf8(name.get(1..)?).ok()? {
        "" => ShadowKind::Classic,
        name => ShadowKind::Named(ShadowName::parse(name).ok()?),
    };
    Some((client, kind))
}

/// Parses a record key.
pub(crate) fn parse_client_key(key: &[u8]) -> Option<ClientId> {
    ClientId::parse(std::str::from_utf8(key).ok()?).ok()
}

pub(crate) type StoredClient = (ClientId, Option<DeviceRecord>);

/// The committed rows of a shard, read as core's values.
#[derive(Clone, Copy)]
pub(crate) struct Rows<'a> {
    ledger: &'a dyn Ledger,
    shard: ShardId,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(ledger: &'a dyn Ledger, shard: ShardId) -> Self {
        Self { ledger, shard }
    }

    pub(crate) fn get(self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Refused> {
        let value = self.ledger.get(self.shard, table, key);
        value.map_err(|error| self.unreadable(&error))
    }

    /// Up to `limit` rows with this prefix, after a key.
    pub(crate) fn scan(
        self,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, Refused> {
        let rows = self.ledger.scan(self.shard, table, prefix, after, limit);
        rows.map_err(|error| self.unreadable(&error))
    }

    /// The record of a client.
    pub(crate) fn device(self, client: &ClientId) -> Result<Option<DeviceRecord>, Refused> {
        let record = self.device_rows(client).read();
        record.map_err(|error| self.unreadable(&error))
    }

    /// Returns the client of a scanned row of [`Table::Device`], and its record unless it was deleted
    /// since the scan.
    pub(crate) fn scanned_device(self, key: &[u8], row: &[u8]) -> Result<StoredClient, Refused> {
        let Some(client) = parse_client_key(key) else {
            tracing::warn!(shard = %self.shard, "the key of a stored record is not a valid client ID");
            return Err(Refused::Unreadable);
        };
        let record = self.device_rows(&client).complete(row);
        Ok((client, record.map_err(|error| self.unreadable(&error))?))
    }

    fn device_rows(self, client: &'a ClientId) -> DeviceRows<'a> {
        DeviceRows {
            ledger: self.ledger,
            shard: self.shard,
            key: client.as_str().as_bytes(),
        }
    }

    /// Reads a shadow. Returns a never-created shadow if there is no row.
    pub(crate) fn shadow(self, client: &ClientId, kind: &ShadowKind) -> Result<Shadow, Refused> {
        let row = self.get(Table::Shadow, &shadow_key(client, kind))?;
        let stored = row.map(|row| self.decode_shadow(&row)).transpose()?;
        let shadow = Shadow::from_stored(&stored.unwrap_or_default());
        let shadow = shadow.map_err(|error| self.unreadable(&error))?;
        if shadow.exists() {
            return Ok(shadow);
        }
        // A tombstone needs the floor too, because its own version expires.
        Ok(shadow.with_version_floor(self.version_floor()?))
    }

    /// The floor of the shard's last restore, recovery or repair, or 0. Each of them raises it.
    pub(crate) fn version_floor(self) -> Result<u64, Refused> {
        let row = self.get(Table::Shadow, record::DEFAULT_SHADOW_TOMBSTONE_KEY)?;
        versions::decode_floor(row.as_deref()).map_err(|error| self.unreadable(&error))
    }

    /// Returns `true` if the device has shadows or shadow tombstones.
    pub(crate) fn has_shadows(self, client: &ClientId) -> Result<bool, Refused> {
        let first_row = self.scan(Table::Shadow, &client_prefix(client), None, 1)?;
        Ok(!first_row.is_empty())
    }

    pub(crate) fn decode_shadow(self, value: &[u8]) -> Result<StoredShadow, Refused> {
        record::decode_shadow(value).map_err(|error| self.unreadable(&error))
    }

    /// Logs a failed read. The storage layer quarantines a damaged shard.
    pub(crate) fn unreadable(self, error: &dyn std::error::Error) -> Refused {
        tracing::error!(shard = %self.shard, error = %error, "cannot read a stored record");
        Refused::Unreadable
    }
}
