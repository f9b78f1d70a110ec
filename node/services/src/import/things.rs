//! Merges things with their earlier copies.

use std::collections::BTreeMap;

use serde_json::json;
use umbel_actors::EditError;
use umbel_core::{
    device::Attributes,
    ids::DeviceId,
    import::{Fields, Key, Thing, names_in},
};

use super::run::{Importer, ItemError, ItemResult, invalid, merge, retry};
use crate::{
    devices::{as_patch, is_race, validate_attributes},
    error::ServiceError,
};

impl Importer<'_> {
    pub(super) async fn copy_thing(&self, key: &Key, thing: &Thing) -> ItemResult {
        let id = DeviceId::parse(&key.name).map_err(invalid)?;
        let patch = json!({"type": thing.type_name, "attributes": thing.attributes, "groups": thing.groups});
        let remote = Attributes::default().patched(&patch.to_string().into());
        let remote = fields(&remote.map_err(invalid)?);

        let devices = self.services.devices.without_events();
        let mut loaded_baseline = self.load_baseline(key).await?;
        let record = devices.get(&id).await?.map(|device| device.record);
        let before = record
            .as_ref()
            .map_or_default(|record| record.attributes.clone());
        // A deleted device that connects again gets a record that is not listed.
        let is_listed = record.as_ref().is_some_and(|record| record.listed);
        let local = fields(&before);
        let local = (is_listed || !local.is_empty()).then_some(local);

        self.claim(&mut loaded_baseline, local.as_ref(), &remote)?;
        let mut report = merge(&mut loaded_baseline, local.as_ref(), &remote);
        if loaded_baseline.baseline.is_shared() {
            report.problems.push("another source has a thing with this name, and Umbel treats both as one device: rename one if they are two".to_owned());
        }

        let patch = patch_to(&before, &report.fields).into();
        let after = before.patched(&patch).map_err(invalid)?;
        // The thing got its type before the source deprecated that type.
        let before_with_type = Attributes {
            device_type: after.device_type.clone(),
            ..before
        };
        validate_attributes(self.services, &before_with_type, &after)?;
        if self.run.dry_run {
            return Ok(report);
        }

        if let Some(record) = record.filter(|_| report.has_changed) {
            devices
                .patch(&id, patch, Some(record.revision))
                .await
                .map_err(edit_error)?;
        }
        if !is_listed {
            match devices
                .create(&id, as_patch(&after).to_string().into())
                .await
            {
                Ok(_) | Err(EditError::Exists) => {},
                Err(error) => return Err(edit_error(error)),
            }
        }
        self.save_baseline(loaded_baseline).await?;
        Ok(report)
    }

    pub(super) async fn thing_fields(&self, key: &Key) -> ItemResult<Option<Fields>> {
        let id = DeviceId::parse(&key.name).map_err(invalid)?;
        let device = self.services.devices.get(&id).await?;
        Ok(device.map(|device| fields(&device.record.attributes)))
    }

    pub(super) async fn has_connected(&self, thing: &str) -> ItemResult<bool> {
        let id = DeviceId::parse(thing).map_err(invalid)?;
        let device = self.services.devices.get(&id).await?;
        Ok(device.is_some_and(|device| device.record.is_in_service()))
    }

    pub(super) async fn delete_thing(&self, key: &Key) -> ItemResult<()> {
        let id = DeviceId::parse(&key.name).map_err(invalid)?;
        let devices = self.services.devices.without_events();
        match devices.delete(&id, None).await {
            Ok(()) | Err(EditError::NotFound) => Ok(()),
            Err(error) => Err(edit_error(error)),
        }
    }
}

fn fields(attributes: &Attributes) -> Fields {
    let mut fields = Fields::new();
    if let Some(name) = &attributes.device_type {
        fields.insert("type".to_owned(), name.clone());
    }
    for (name, value) in attributes.thing_attributes() {
        fields.insert(format!("attribute {name}"), value.clone());
    }
    for group in &attributes.groups {
        fields.insert(format!("group {group}"), String::new());
    }
    fields
}

fn patch_to(before: &Attributes, fields: &Fields) -> String {
    let mut attributes: BTreeMap<&str, Option<&str>> = before
        .thing_attributes()
        .map(|(name, _)| (name.as_str(), None))
        .collect();
    attributes.extend(names_in(fields, "attribute").map(|(name, value)| (name, Some(value))));
    let groups: Vec<_> = names_in(fields, "group").map(|(name, _)| name).collect();
    json!({"type": fields.get("type"), "attributes": attributes, "groups": groups}).to_string()
}

fn edit_error(error: EditError) -> ItemError {
    if is_race(&error) {
        return retry("another request has changed the device");
    }
    ServiceError::from(error).into()
}
