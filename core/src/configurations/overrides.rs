//! Per-device overrides, stored in reserved attributes.

use super::{
    EffectiveConfigError, Origin, RESERVED, spec::Configuration, staged::STAGED_ATTRIBUTE,
};
use crate::{
    device::{Attributes, Version},
    ids::Name,
    json::{self, JsonObject},
};

/// The attribute with a device's own patch: a JSON object, merged last.
pub const PATCH_ATTRIBUTE: &str = "config-patch";
/// The attribute that pins versions: `v2.3`, or `cameras/v2.3 doors/v1.0`.
pub const PIN_ATTRIBUTE: &str = "config-pin";
/// The attribute that excludes a device: `*`, or configuration names.
pub const EXCLUDE_ATTRIBUTE: &str = "config-exclude";

/// Returns whether the device's configuration depends only on its type and site.
pub fn has_no_overrides(attributes: &Attributes) -> bool {
    [
        PATCH_ATTRIBUTE,
        PIN_ATTRIBUTE,
        EXCLUDE_ATTRIBUTE,
        STAGED_ATTRIBUTE,
    ]
    .iter()
    .all(|name| !attributes.free_form.contains_key(*name))
}

/// Splits at spaces and commas.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let list_items = text.split([' ', ',']);
    list_items.filter(|item| !item.is_empty())
}

pub(super) fn is_excluded(attributes: &Attributes, name: &Name) -> bool {
    let excluded = attributes
        .free_form
        .get(EXCLUDE_ATTRIBUTE)
        .map(String::as_str);
    let mut excluded = words(excluded.unwrap_or_default());
    excluded.any(|entry| entry == "*" || entry == name.as_str())
}

pub(super) fn device_patch(
    attributes: &Attributes,
) -> Result<Option<JsonObject>, EffectiveConfigError> {
    let Some(text) = attributes.free_form.get(PATCH_ATTRIBUTE) else {
        return Ok(None);
    };
    let patch = json::members(text)
        .map_err(|error| EffectiveConfigError::InvalidPatch(error.to_string()))?;
    match RESERVED.iter().find(|name| patch.get(name).is_some()) {
        Some(name) => Err(EffectiveConfigError::InvalidPatch(format!(
            "`{name}` is reserved by Umbel"
        ))),
        None => Ok(Some(patch)),
    }
}

/// The versions that a device is pinned to.
pub(super) struct Pins<'a>(Vec<(Option<&'a str>, Version)>);

impl<'a> Pins<'a> {
    pub(super) fn from_attributes(
        attributes: &'a Attributes,
    ) -> Result<Self, EffectiveConfigError> {
        let pins = attributes.free_form.get(PIN_ATTRIBUTE).map(String::as_str);
        let pins = words(pins.unwrap_or_default()).map(|entry| {
            let (name, version) = match entry.rsplit_once('/') {
                Some((name, version)) => (Some(name), version),
                None => (None, entry),
            };
            let version = version.parse::<Version>();
            version
                .map(|version| (name, version))
                .map_err(|_no_version| EffectiveConfigError::InvalidPin(entry.to_owned()))
        });
        Ok(Self(pins.collect::<Result<_, _>>()?))
    }

    /// Returns the pinned version of a configuration. A pin without a name applies to every
    /// configuration that has the version.
    pub(super) fn version(&self, name: &Name, configuration: &Configuration) -> Option<Version> {
        let named_pin = self
            .0
            .iter()
            .find(|(pin_name, _)| *pin_name == Some(name.as_str()));
        let unnamed_pin = || {
            let mut any = self.0.iter();
            any.find(|(pin_name, version)| {
                pin_name.is_none() && configuration.versions.contains_key(version)
            })
        };
        named_pin.or_else(unnamed_pin).map(|(_, pin)| *pin)
    }

    /// Checks that every pin matches a layer.
    pub(super) fn check_matched<'o>(
        &self,
        layers: &(impl Iterator<Item = &'o Origin> + Clone),
    ) -> Result<(), EffectiveConfigError> {
        for (pin_name, pinned_version) in &self.0 {
            let mut origins = layers.clone();
            let is_matched = origins.any(|layer| match layer {
                Origin::Configuration(name, version) => {
                    version == pinned_version
                        && pin_name.is_none_or(|pin_name| pin_name == name.as_str())
                },
                Origin::Device => false,
            });
            if !is_matched {
                let pin_name = pin_name.map_or_default(|pin_name| format!("{pin_name}/"));
                return Err(EffectiveConfigError::UnknownPin(format!(
                    "{pin_name}{pinned_version}"
                )));
            }
        }
        Ok(())
    }
}
