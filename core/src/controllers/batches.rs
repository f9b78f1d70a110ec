//! Splits a large import into batches that can be validated independently.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::{Id, Import, ImportError, Row, Table, import::ROW_NUMBER};

type RowKey = (Table, Id);

impl Import {
    /// Maximum rows per request.
    pub const ROWS_MAX: usize = 20_000;

    /// Returns JSON documents of about `batch_size` rows each. A controller is never split, and
    /// each batch includes the rows of this import that it references. Fails on errors that no
    /// single batch would reveal.
    pub fn batches(&self, batch_size: usize) -> Result<impl Iterator<Item = Value>, ImportError> {
        self.check_addresses()?;
        let mut batches = vec![BTreeSet::new()];
        for unit in self.indivisible_row_sets() {
            match batches.last_mut() {
                Some(last) if last.len() < batch_size => last.extend(unit),
                _ => batches.push(unit),
            }
        }
        Ok(batches.into_iter().map(|keys| self.document(&keys)))
    }

    /// Rows that have to stay together.
    fn indivisible_row_sets(&self) -> Vec<BTreeSet<RowKey>> {
        let mut wirings = BTreeMap::<RowKey, BTreeSet<RowKey>>::new();
        for (key, (_, row)) in &self.rows {
            let connector = row
                .integer("connectorid")
                .and_then(|id| self.row(Table::Connectors, id));
            let controller = connector.and_then(|connector| connector.integer("controllerid"));
            let unit = match (controller, row.integer("connectorid")) {
                (Some(id), _) => (Table::Devices, id),
                (None, Some(id)) => (Table::Connectors, id),
                (None, None) => continue,
            };
            let devices = controller.into_iter().chain(row.integer("deviceid"));
            let devices = devices.map(|id| (Table::Devices, id));
            wirings
                .entry(unit)
                .or_default()
                .extend(devices.chain([*key]));
        }

        let wiring_keys: BTreeSet<_> = wirings.values().flatten().copied().collect();
        let standalone_keys = self.rows.keys().filter(|key| !wiring_keys.contains(key));
        standalone_keys
            .map(|key| [*key].into())
            .chain(wirings.into_values())
            .collect()
    }

    fn check_addresses(&self) -> Result<(), ImportError> {
        let mut seen = BTreeMap::new();
        for (number, row) in self.rows.values() {
            if let Some(other) = row.mac().and_then(|mac| seen.insert(mac, row.id())) {
                return Err(duplicate_mac_error(*number, row, other));
            }
        }
        Ok(())
    }

    fn document(&self, keys: &BTreeSet<RowKey>) -> Value {
        let mut tables = Map::new();
        for table in Table::ALL {
            let keys = keys.range((table, Id::MIN)..=(table, Id::MAX));
            let rows = keys
                .filter_map(|key| self.rows.get(key))
                .map(|(number, row)| {
                    let mut fields = row.to_json_object();
                    fields.insert(ROW_NUMBER.to_owned(), (*number).into());
                    Value::Object(fields)
                });
            tables.insert(table.name().to_owned(), rows.collect());
        }
        Value::Object(tables)
    }
}

pub(super) fn duplicate_mac_error(number: usize, row: &Row, other: Id) -> ImportError {
    let detail = format!("the device {other} has the same address");
    ImportError::at(row.table, number, "macaddress", detail)
}
