//! Validates an import or deletion and plans its changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::json;

use super::{
    CONTROLLER_TYPE, Change, Group, Id, Import, ImportError, Key, MissingKey, Record, Row,
    SENSOR_TYPE, Snapshot, Table, batches::duplicate_mac_error, import::ERRORS_MAX, sensor_device,
};
use crate::{device::DeviceRecord, ids::DeviceId, streams::READINGS_MAX};

/// Maximum rows per table in one group, because the group is read for each frame.
const ROWS_MAX: [(Table, usize); 3] = [
    (Table::Datapoints, READINGS_MAX),
    (Table::Connectors, 64),
    (Table::Pins, 256),
];
/// Maximum controllers that one device can be wired to.
const CONTROLLERS_PER_SENSOR_MAX: usize = 64;

/// A requested change to the tables.
#[derive(Clone, Copy, Debug)]
pub enum Edit<'a> {
    /// Inserts or replaces rows by ID. Other rows are unchanged.
    Import(&'a Import),
    /// Deletes a row with its data points, connectors and pins. Pins wired to a deleted device
    /// become empty.
    Delete(Table, Id),
}

/// The import statistics of one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub created: u64,
    pub updated: u64,
    pub unchanged: u64,
}

/// The registry attributes that the metadata implies for a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub device: DeviceId,
    /// The default `type`.
    pub device_type: &'static str,
    /// Free attributes. `None` removes one.
    pub attributes: BTreeMap<&'static str, Option<String>>,
}

impl Registration {
    /// Without a row, all metadata attributes are removed.
    fn new(device: DeviceId, device_type: &'static str, row: Option<&Row>) -> Self {
        let column_text = |column| Some(row?.text(column)?.to_owned());
        let attributes = BTreeMap::from([
            ("deviceid", row.map(|row| row.id().to_string())),
            ("devicename", column_text("devicename")),
            ("serialnumber", column_text("serialnumber")),
        ]);
        Self {
            device,
            device_type,
            attributes,
        }
    }

    /// The merge patch that a record needs, if it needs any.
    pub fn patch(&self, record: Option<&DeviceRecord>) -> Option<Bytes> {
        if record.is_none() && self.attributes.values().all(Option::is_none) {
            return None;
        }

        let has_type = record.is_some_and(|record| record.attributes.device_type.is_some());
        let is_up_to_date = |record: &DeviceRecord| {
            let mut attributes = self.attributes.iter();
            record.listed
                && attributes
                    .all(|(name, value)| record.attributes.free_form.get(*name) == value.as_ref())
        };
        if has_type && record.is_some_and(is_up_to_date) {
            return None;
        }

        let patch = if has_type {
            json!({ "attributes": self.attributes })
        } else {
            json!({ "attributes": self.attributes, "type": self.device_type })
        };
        Some(patch.to_string().into())
    }
}

/// The changes that carry out an edit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The stages are: widen indexes, add rows to groups, remove rows from groups, narrow indexes.
    /// Each is durable before the next starts. An interruption loses no row, and repeating the edit
    /// completes it.
    pub stages: [Vec<Change>; 4],
    pub counts: BTreeMap<Table, Counts>,
    /// Covers every device that the edit mentions, changed or not.
    pub registrations: Vec<Registration>,
    /// Warnings for the first rows that lose values.
    pub warnings: Vec<String>,
}

/// The result of planning against a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanResult {
    /// The caller must load these keys and retry.
    Missing(BTreeSet<Key>),
    Invalid(Vec<ImportError>),
    Ready(Box<Plan>),
}

/// Plans an edit.
pub fn plan(snapshot: &Snapshot, edit: Edit<'_>) -> PlanResult {
    let mut draft = Draft {
        snapshot,
        missing_keys: BTreeSet::new(),
        groups: BTreeMap::new(),
        added_index_entries: BTreeMap::new(),
        errors: Vec::new(),
        plan: Plan::default(),
    };

    match edit {
        Edit::Import(import) => draft.import(import),
        Edit::Delete(table, id) => draft.delete(table, id),
    }
    draft.build_stages();
    draft.errors.truncate(ERRORS_MAX);

    if !draft.missing_keys.is_empty() {
        PlanResult::Missing(draft.missing_keys)
    } else if !draft.errors.is_empty() {
        PlanResult::Invalid(draft.errors)
    } else {
        PlanResult::Ready(Box::new(draft.plan))
    }
}

/// The groups after the edit. A record that is not loaded counts as empty and is added to
/// `missing_keys`.
struct Draft<'a> {
    snapshot: &'a Snapshot,
    missing_keys: BTreeSet<Key>,
    groups: BTreeMap<(Table, Id), Group>,
    /// The index entries that this edit adds.
    added_index_entries: BTreeMap<Key, BTreeSet<Id>>,
    errors: Vec<ImportError>,
    plan: Plan,
}

impl Draft<'_> {
    fn import(&mut self, import: &Import) {
        let mut inserted_rows = Vec::new();
        for (row_number, row) in import.rows.values() {
            match self.put_row(row) {
                Ok(group_id) => inserted_rows.push((*row_number, row, group_id)),
                Err((column, detail)) => {
                    self.errors
                        .push(ImportError::at(row.table, *row_number, column, detail));
                },
            }
        }

        // Validate after placing all rows, because two rows may swap unique values.
        let mut devices = BTreeSet::new();
        for (row_number, row, group_id) in inserted_rows {
            let error = self.check(row_number, row, group_id);
            self.errors.extend(error);
            devices.extend(row.integer("deviceid"));
        }
        for device in devices {
            self.register(device);
        }
    }

    /// Places a row and returns its group.
    fn put_row(&mut self, row: &Row) -> Result<Id, (&'static str, String)> {
        let table = row.table;
        let id = row.id();
        let group_id = self.group_for_row(row)?;
        let removed = self.take_rows(table, id);

        let counts = self.plan.counts.entry(table).or_default();
        match removed.first() {
            None => counts.created += 1,
            Some(previous) if previous == row => counts.unchanged += 1,
            Some(previous) => {
                counts.updated += 1;
                if self.plan.warnings.len() < ERRORS_MAX {
                    self.plan
                        .warnings
                        .extend(lost_values_warning(previous, row));
                }
            },
        }

        // A connector's pins move with it.
        let pins = removed
            .into_iter()
            .filter(|removed_row| removed_row.table != table);
        for row in pins.chain([row.clone()]) {
            let sensor = row.integer("deviceid").filter(|_| row.table == Table::Pins);
            let keys = [
                Some(Key::Row(row.table, row.id())),
                row.mac().map(Key::Mac),
                sensor.map(Key::Sensor),
            ];
            for key in keys.into_iter().flatten() {
                self.added_index_entries
                    .entry(key)
                    .or_default()
                    .insert(group_id);
            }
            self.group(table, group_id)
                .rows
                .insert((row.table, row.id()), row);
        }
        Ok(group_id)
    }

    fn group_for_row(&mut self, row: &Row) -> Result<Id, (&'static str, String)> {
        let (column, parent_table) = match row.table {
            Table::DeviceTypes | Table::DeviceTemplates | Table::Devices => return Ok(row.id()),
            Table::Datapoints => return Ok(row.integer("devicetemplateid").unwrap_or_default()),
            Table::Connectors => ("controllerid", Table::Devices),
            Table::Pins => ("connectorid", Table::Connectors),
        };
        let id = row.integer(column).unwrap_or_default();
        self.containing_group(parent_table, id)
            .ok_or_else(|| (column, missing_row_message(parent_table, id)))
    }

    fn check(&mut self, row_number: usize, row: &Row, group: Id) -> Option<ImportError> {
        let table = row.table;
        let id = row.id();
        let error_at = |column, detail| Some(ImportError::at(table, row_number, column, detail));

        if let Some(mac) = row.mac() {
            let mut others = self
                .index(Key::Mac(mac))
                .into_iter()
                .filter(|other| *other != id);
            let other = others
                .find(|other| self.group(table, *other).device().and_then(Row::mac) == Some(mac));
            return other.map(|other| duplicate_mac_error(row_number, row, other));
        }

        if let Some(sensor) = row.integer("deviceid").filter(|_| table == Table::Pins) {
            if self.containing_group(Table::Devices, sensor).is_none() {
                return error_at("deviceid", missing_row_message(Table::Devices, sensor));
            }
            if self.index(Key::Sensor(sensor)).len() > CONTROLLERS_PER_SENSOR_MAX {
                return error_at(
                    "deviceid",
                    format!(
                        "a device can be wired to at most {CONTROLLERS_PER_SENSOR_MAX} controllers"
                    ),
                );
            }
        }

        let (_, limit) = ROWS_MAX
            .into_iter()
            .find(|(limited_table, _)| *limited_table == table)?;
        let group = self.group(table, group);
        if group.rows(table).nth(limit).is_some() {
            let detail = format!("a controller or template can have at most {limit} {table}");
            return error_at(table.key_column(), detail);
        }

        let (parent_column, column) = match table {
            Table::Connectors => ("controllerid", "connectornumber"),
            Table::Pins => ("connectorid", "position"),
            Table::DeviceTypes | Table::DeviceTemplates | Table::Datapoints | Table::Devices => {
                return None;
            },
        };
        let position = |row: &Row| (row.integer(parent_column), row.integer(column));
        let other = group
            .rows(table)
            .find(|other| other.id() != id && position(other) == position(row))?;
        error_at(
            column,
            format!(
                "the row with {} {} has the same position",
                table.key_column(),
                other.id()
            ),
        )
    }

    fn register(&mut self, id: Id) {
        let group = self.group(Table::Devices, id);
        let has_connectors = group.rows(Table::Connectors).next().is_some();
        let Some(row) = group.device().cloned() else {
            return;
        };

        let is_wired = !self.index(Key::Sensor(id)).is_empty();
        let controller_mac = row.mac().filter(|_| has_connectors || !is_wired);
        let is_sensor = is_wired || (controller_mac.is_none() && !has_connectors);

        let typed_devices = [
            controller_mac.map(|mac| (mac.device(), CONTROLLER_TYPE)),
            is_sensor.then(|| (sensor_device(id), SENSOR_TYPE)),
        ];
        for (device, device_type) in typed_devices.into_iter().flatten() {
            self.plan
                .registrations
                .push(Registration::new(device, device_type, Some(&row)));
        }
    }

    fn delete(&mut self, table: Table, id: Id) {
        if table.root() == table {
            self.group(table, id).rows.clear();
        } else {
            self.take_rows(table, id);
        }

        if table != Table::Devices {
            return;
        }
        for controller in self.index(Key::Sensor(id)) {
            let rows = self.group(table, controller).rows.values_mut();
            for pin in
                rows.filter(|row| row.table == Table::Pins && row.integer("deviceid") == Some(id))
            {
                pin.clear("deviceid");
            }
        }
    }

    /// Removes a row from its group. Returns the row, followed by a connector's pins.
    fn take_rows(&mut self, table: Table, id: Id) -> Vec<Row> {
        let mut removed = Vec::new();
        for group_id in self.candidate_groups(table, id) {
            let rows = &mut self.group(table, group_id).rows;
            removed.extend(rows.remove(&(table, id)));
            if table == Table::Connectors {
                let pins = rows.extract_if(.., |_, row| row.integer("connectorid") == Some(id));
                removed.extend(pins.map(|(_, pin)| pin));
            }
        }
        removed
    }

    /// The group that has a row.
    fn containing_group(&mut self, table: Table, id: Id) -> Option<Id> {
        let mut group_ids = self.candidate_groups(table, id).into_iter();
        group_ids.find(|group_id| self.group(table, *group_id).get(table, id).is_some())
    }

    fn candidate_groups(&mut self, table: Table, id: Id) -> BTreeSet<Id> {
        if table.root() == table {
            [id].into()
        } else {
            self.index(Key::Row(table, id))
        }
    }

    fn index(&mut self, key: Key) -> BTreeSet<Id> {
        let mut ids = self.unwrap_or_mark_missing(self.snapshot.index(key));
        ids.extend(self.added_index_entries.get(&key).into_iter().flatten());
        ids
    }

    fn group(&mut self, table: Table, id: Id) -> &mut Group {
        let stored = self.unwrap_or_mark_missing(self.snapshot.group(table.root(), id));
        let rows = BTreeMap::new();
        let entry = self.groups.entry((table.root(), id));
        entry.or_insert_with(|| stored.cloned().unwrap_or(Group { id, rows }))
    }

    fn unwrap_or_mark_missing<T: Default>(&mut self, result: Result<T, MissingKey>) -> T {
        result.unwrap_or_else(|MissingKey(key)| {
            self.missing_keys.insert(key);
            T::default()
        })
    }

    /// Turns the groups into changes.
    fn build_stages(&mut self) {
        let [
            mut widen_indexes,
            mut add_rows,
            mut remove_rows,
            mut narrow_indexes,
        ] = <[Vec<Change>; 4]>::default();

        // For each index: the IDs to keep and the IDs to remove.
        let mut indexes = BTreeMap::<Key, [BTreeSet<Id>; 2]>::new();
        for ((table, id), group) in std::mem::take(&mut self.groups) {
            let before = self.unwrap_or_mark_missing(self.snapshot.group(table, id));
            let old_keys = before.map_or_default(Group::index_keys);
            let new_keys = group.index_keys();
            for key in old_keys.union(&new_keys) {
                let [kept_ids, removed_ids] = indexes.entry(*key).or_default();
                if new_keys.contains(key) {
                    kept_ids
                } else {
                    removed_ids
                }
                .insert(id);
            }

            // A group may gain some rows and lose others, which their new group must have first.
            let mut superset = before.cloned().unwrap_or_else(|| group.clone());
            superset.rows.extend(group.rows.clone());
            add_rows.extend(group_change(Key::Row(table, id), before, &superset));
            remove_rows.extend(group_change(Key::Row(table, id), Some(&superset), &group));
        }

        for (key, [kept_ids, removed_ids]) in indexes {
            if let (Key::Mac(mac), true) = (key, kept_ids.is_empty()) {
                self.plan.registrations.push(Registration::new(
                    mac.device(),
                    CONTROLLER_TYPE,
                    None,
                ));
            }
            let before = self.unwrap_or_mark_missing(self.snapshot.index(key));
            let superset = &before | &kept_ids;
            widen_indexes.extend(index_change(key, &before, &superset));
            narrow_indexes.extend(index_change(key, &superset, &(&superset - &removed_ids)));
        }

        self.plan.stages = [widen_indexes, add_rows, remove_rows, narrow_indexes];
    }
}

fn group_change(key: Key, before: Option<&Group>, after: &Group) -> Option<Change> {
    let has_rows = |group: &&Group| !group.rows.is_empty();
    let before = before.filter(has_rows);
    let after = Some(after).filter(has_rows);
    (before != after).then(|| Change {
        key,
        before: before.cloned().map(Record::Group),
        after: after.cloned().map(Record::Group),
    })
}

fn index_change(key: Key, before: &BTreeSet<Id>, after: &BTreeSet<Id>) -> Option<Change> {
    let to_record = |ids: &BTreeSet<Id>| (!ids.is_empty()).then(|| Record::Index(ids.clone()));
    (before != after).then(|| Change {
        key,
        before: to_record(before),
        after: to_record(after),
    })
}

/// Warns if a replaced row loses values, which is rarely intended when a file omits columns.
fn lost_values_warning(before: &Row, after: &Row) -> Option<String> {
    let old_fields = before.to_json_object();
    let new_fields = after.to_json_object();
    let names = after.table.columns().iter().map(|column| column.name);
    let lost_columns: Vec<_> = names
        .filter(|name| old_fields.contains_key(*name) && !new_fields.contains_key(*name))
        .collect();

    (!lost_columns.is_empty()).then(|| {
        format!(
            "table {}: the row with the id {} loses its {}, since a row is replaced as a whole",
            after.table,
            after.id(),
            lost_columns.join(", ")
        )
    })
}

fn missing_row_message(table: Table, id: Id) -> String {
    format!("{table} has no row with the id {id}, in this import or an earlier one")
}
