//! Compares registry IDs with the IDs that a profile assigns.

use super::{Profile, Profiles};
use crate::{
    device::{Attributes, PROFILE_ATTRIBUTE},
    ids::DeviceId,
};

impl Profile {
    fn check_id(&self, device: &DeviceId) -> Result<(), String> {
        let name = &self.name;
        match self.naming_rule.intended_id(device) {
            Ok(id) if id == *device => Ok(()),
            Ok(id) => Err(format!(
                "the profile `{name}` identifies this device as `{id}`: use that ID instead of `{device}`"
            )),
            Err(reason) => Err(format!("profile `{name}`: {reason}")),
        }
    }
}

impl Profiles {
    /// Returns the other device that receives the commands to this ID, if the ID is an alias.
    pub fn alias_target(&self, device: &DeviceId, attributes: &Attributes) -> Option<DeviceId> {
        let profile = self.for_device(attributes)?;
        let owner = profile.naming_rule.topic_owner(device).ok()?;
        (owner != *device && !profile.commands.is_empty()).then_some(owner)
    }

    /// Rejects a CSV row that assigns a profile to an ID that it cannot produce, or that replaces a
    /// profile with an unknown one.
    pub fn check_import(
        &self,
        device: &DeviceId,
        before: &Attributes,
        next: &Attributes,
    ) -> Result<(), String> {
        let previous = self.for_device(before);
        if let Some(profile) = self.for_device(next) {
            if previous.is_some_and(|previous| previous.name == profile.name) {
                return Ok(());
            }
            return profile.check_id(device);
        }

        let implied = || match &next.device_type {
            Some(name) => self.iter().find(|profile| profile.device_type == *name),
            None => self.by_device_name(device),
        };
        if let Some(value) = next.free_form.get(PROFILE_ATTRIBUTE)
            && before.free_form.get(PROFILE_ATTRIBUTE) != Some(value)
            && let Some(profile) = previous.or_else(implied)
        {
            return Err(format!(
                "the column `profile` would replace the device's profile `{}` with `{value}`, which does not exist: rename the column",
                profile.name
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::profiles::tests::device;

    const MAC: &str = "02005e1000a1";

    fn profiles() -> Profiles {
        let names = ["f2", "hive-cam", "zigbee2mqtt"].into_iter();
        names.map(|name| Profile::shipped(name).unwrap()).collect()
    }

    fn attributes(patch: &Value) -> Attributes {
        Attributes::default()
            .patched(&patch.to_string().into())
            .unwrap()
    }

    #[test]
    fn a_misspelled_id_is_rejected_with_the_correct_one() {
        let profiles = profiles();
        let empty = Attributes::default();
        for (device_type, id, correct) in [
            ("f2", "02:00:5E:10:00:A1", MAC),
            ("f2", "02-00-5e-10-00-a1", MAC),
            ("f2", "02005E1000A1", MAC),
            ("hive-cam", "cam1", "CAM1"),
        ] {
            let next = attributes(&json!({"type": device_type}));
            let id = device(id);
            let error = profiles.check_import(&id, &empty, &next).unwrap_err();
            assert!(error.contains(correct), "{error}");

            assert_eq!(profiles.check_import(&id, &next, &next), Ok(()));
            assert_eq!(
                profiles.check_import(&device(correct), &empty, &next),
                Ok(())
            );
        }
    }

    #[test]
    fn an_alias_resolves_to_the_device_that_gets_its_commands() {
        let profiles = profiles();
        for (device_type, id, target) in [
            ("f2", MAC, None),
            ("f2", "02:00:5e:10:00:a1", Some(MAC)),
            ("f2", "02005E1000A1", Some(MAC)),
            ("f2", "door-7", None),
            ("hive-cam", "cam1", Some("CAM1")),
            ("zigbee2mqtt", "plug", Some("zb-plug")),
        ] {
            let next = attributes(&json!({"type": device_type}));
            assert_eq!(
                profiles.alias_target(&device(id), &next),
                target.map(device)
            );
        }
    }

    #[test]
    fn an_import_rejects_an_unrelated_id() {
        let profiles = profiles();
        for device_type in ["f2", "zigbee2mqtt"] {
            let next = attributes(&json!({"type": device_type}));
            let id = device("door-7");
            profiles
                .check_import(&id, &Attributes::default(), &next)
                .unwrap_err();
        }
    }

    #[test]
    fn a_profile_column_is_an_ordinary_attribute_only_without_a_profile() {
        for (before, device_type, is_accepted) in [
            (
                json!({"attributes": {"profile": "f2"}}),
                Some("door"),
                false,
            ),
            (json!({}), Some("f2"), false),
            (json!({}), None, false),
            (json!({}), Some("door"), true),
        ] {
            let next = json!({"type": device_type, "attributes": {"profile": "office"}});
            let result =
                profiles().check_import(&device(MAC), &attributes(&before), &attributes(&next));
            assert_eq!(result.is_ok(), is_accepted, "{before} to {next}");
        }
    }
}
