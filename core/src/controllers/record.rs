//! Storage of the tables as small records spread over all shards. Records are also sent between
//! nodes, so only append variants and fields.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Id, Mac, Row, Table};

/// The key of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    /// For a [root](Table::root) table, the row's group. For other tables, the index of the groups
    /// that may hold the row.
    Row(Table, Id),
    /// The index of the devices that may have an address.
    Mac(Mac),
    /// The index of the controllers that may have a device at a pin.
    Sensor(Id),
    /// The certificate that the certificate service issued for a MAC address.
    Certificate(Mac),
}

impl Key {
    /// Returns the storage key, which also determines the shard. The keys of a table sort by ID.
    pub fn text(self) -> String {
        match self {
            Self::Row(table, id) => format!("{}{id:010}", Self::prefix(table)),
            Self::Mac(mac) => format!("m{mac}"),
            Self::Sensor(id) => format!("s{id}"),
            Self::Certificate(mac) => format!("c{mac}"),
        }
    }

    /// Returns the key prefix of a table.
    pub fn prefix(table: Table) -> String {
        format!("r{}", table as u8)
    }
}

/// The value stored under a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// Rows that change together.
    Group(Group),
    /// Group IDs. An index is widened before groups change and narrowed afterward, so it may list
    /// too many groups but never too few.
    Index(BTreeSet<Id>),
    /// See [`Key::Certificate`].
    Certificate(IssuedCertificate),
}

/// A controller with its connectors and pins, a sensor, a template with its data points, or a type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The id of the root row. A template may have data points and no row.
    pub id: Id,
    pub(super) rows: BTreeMap<(Table, Id), Row>,
}

impl Group {
    pub fn get(&self, table: Table, id: Id) -> Option<&Row> {
        self.rows.get(&(table, id))
    }

    /// The rows of a table, in the order of their ids.
    pub fn rows(&self, table: Table) -> impl Iterator<Item = &Row> {
        let rows = self.rows.range((table, Id::MIN)..=(table, Id::MAX));
        rows.map(|(_, row)| row)
    }

    /// Returns the group's root device row.
    pub fn device(&self) -> Option<&Row> {
        self.get(Table::Devices, self.id)
    }

    /// The pins of one of its connectors.
    pub fn pins(&self, connector: Id) -> impl Iterator<Item = &Row> {
        let pins = self.rows(Table::Pins);
        pins.filter(move |pin| pin.integer("connectorid") == Some(connector))
    }

    /// Returns the keys of the indexes that must list this group.
    pub(super) fn index_keys(&self) -> BTreeSet<Key> {
        let children = self.rows.keys().filter(|(table, _)| table.root() != *table);
        let sensors = self
            .rows(Table::Pins)
            .filter_map(|pin| pin.integer("deviceid"));
        children
            .map(|(table, id)| Key::Row(*table, *id))
            .chain(sensors.map(Key::Sensor))
            .chain(self.device().and_then(Row::mac).map(Key::Mac))
            .collect()
    }
}

/// A certificate and its key, stored so that they can be returned again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// In PEM.
    pub certificate: String,
    /// Encrypted with the cluster key.
    #[serde(rename = "sealed_key")]
    pub encrypted_key: String,
    /// The issuer's certificate in DER format.
    pub issuer: Vec<u8>,
}

/// A compare-and-swap of one record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub key: Key,
    /// The expected current value.
    pub before: Option<Record>,
    pub after: Option<Record>,
}

/// The records that were read; `None` where there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot(pub BTreeMap<Key, Option<Record>>);

/// A key that has to be read first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingKey(pub Key);

impl Snapshot {
    /// The group of a root row.
    pub fn group(&self, table: Table, id: Id) -> Result<Option<&Group>, MissingKey> {
        Ok(match self.record(Key::Row(table, id))? {
            Some(Record::Group(group)) => Some(group),
            Some(Record::Index(_) | Record::Certificate(_)) | None => None,
        })
    }

    /// One row of any table.
    pub fn row(&self, table: Table, id: Id) -> Result<Option<&Row>, MissingKey> {
        let groups = if table.root() == table {
            [id].into()
        } else {
            self.index(Key::Row(table, id))?
        };

        for group in groups {
            let group = self.group(table.root(), group)?;
            if let Some(row) = group.and_then(|group| group.get(table, id)) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// The device that has an address, with its wiring.
    pub fn controller(&self, mac: Mac) -> Result<Option<&Group>, MissingKey> {
        for id in self.index(Key::Mac(mac))? {
            let group = self.group(Table::Devices, id)?;
            if group.and_then(Group::device).and_then(Row::mac) == Some(mac) {
                return Ok(group);
            }
        }
        Ok(None)
    }

    /// The template of a device, with its data points.
    pub fn template(&self, device: &Row) -> Result<Option<&Group>, MissingKey> {
        let id = device.integer("devicetemplateid");
        id.map_or(Ok(None), |id| self.group(Table::DeviceTemplates, id))
    }

    pub(super) fn index(&self, key: Key) -> Result<BTreeSet<Id>, MissingKey> {
        Ok(match self.record(key)? {
            Some(Record::Index(ids)) => ids.clone(),
            Some(Record::Group(_) | Record::Certificate(_)) | None => BTreeSet::new(),
        })
    }

    fn record(&self, key: Key) -> Result<Option<&Record>, MissingKey> {
        self.0.get(&key).map(Option::as_ref).ok_or(MissingKey(key))
    }
}
