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
        self.check_unique_macs()?;
        let mut batches = vec![BTreeSet::new()];
        for row_set in self.indivisible_row_sets() {
            match batches.last_mut() {
                Some(last_batch) if last_batch.len() < batch_size => last_batch.extend(row_set),
                _ => batches.push(row_set),
            }
        }
        Ok(batches.into_iter().map(|keys| self.document(&keys)))
    }

    /// Rows that have to stay together.
    fn indivisible_row_sets(&self) -> Vec<BTreeSet<RowKey>> {
        let mut rows_by_root = BTreeMap::<RowKey, BTreeSet<RowKey>>::new();
        for (key, (_, row)) in &self.rows {
            let connector = row
                .integer("connectorid")
                .and_then(|id| self.row(Table::Connectors, id));
            let controller = connector.and_then(|connector| connector.integer("controllerid"));
            let root_key = match (controller, row.integer("connectorid")) {
                (Some(id), _) => (Table::Devices, id),
                (None, Some(id)) => (Table::Connectors, id),
                (None, None) => continue,
            };
            let devices = controller.into_iter().chain(row.integer("deviceid"));
            let devices = devices.map(|id| (Table::Devices, id));
            rows_by_root
                .entry(root_key)
                .or_default()
                .extend(devices.chain([*key]));
        }

        let grouped_keys: BTreeSet<_> = rows_by_root.values().flatten().copied().collect();
        let standalone_keys = self.rows.keys().filter(|key| !grouped_keys.contains(key));
        standalone_keys
            .map(|key| [*key].into())
            .chain(rows_by_root.into_values())
            .collect()
    }

    fn check_unique_macs(&self) -> Result<(), ImportError> {
        let mut ids_by_mac = BTreeMap::new();
        for (row_number, row) in self.rows.values() {
            if let Some(other_id) = row.mac().and_then(|mac| ids_by_mac.insert(mac, row.id())) {
                return Err(duplicate_mac_error(*row_number, row, other_id));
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
                .map(|(row_number, row)| {
                    let mut fields = row.to_json_object();
                    fields.insert(ROW_NUMBER.to_owned(), (*row_number).into());
                    Value::Object(fields)
                });
            tables.insert(table.name().to_owned(), rows.collect());
        }
        Value::Object(tables)
    }
}

pub(super) fn duplicate_mac_error(row_number: usize, row: &Row, other_id: Id) -> ImportError {
    let detail = format!("the device {other_id} has the same address");
    ImportError::at(row.table, row_number, "macaddress", detail)
}
