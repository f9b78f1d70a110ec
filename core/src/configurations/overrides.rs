//! What is said of one device alone: attributes of its record with reserved names.

use super::{Misfit, Origin, RESERVED, spec::Configuration, staged::STAGED};
use crate::{
    device::{Attributes, Version},
    ids::Name,
    json::{self, Members},
};

/// The attribute with what one device has otherwise: a JSON object, merged last.
pub const OWN: &str = "config-patch";
/// The attribute that keeps a device at versions: `v2.3`, or `cameras/v2.3 doors/v1.0`.
pub const PIN: &str = "config-pin";
/// The attribute that leaves a device out: `*`, or names of configurations.
pub const LEFT_OUT: &str = "config-exclude";

/// Whether nothing is said of a device alone: others of its type and site have the same.
pub fn is_ordinary(said: &Attributes) -> bool {
    [OWN, PIN, LEFT_OUT, STAGED]
        .iter()
        .all(|name| !said.free.contains_key(*name))
}

/// Names stand between blanks or commas.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split([' ', ',']);
    words.filter(|word| !word.is_empty())
}

/// Whether a configuration is not for this device although it looks so.
pub(super) fn is_left_out(said: &Attributes, name: &Name) -> bool {
    let left_out = said.free.get(LEFT_OUT).map(String::as_str);
    let mut left_out = words(left_out.unwrap_or_default());
    left_out.any(|word| word == "*" || word == name.as_str())
}

/// What the device has otherwise.
pub(super) fn own(said: &Attributes) -> Result<Option<Members>, Misfit> {
    let Some(text) = said.free.get(OWN) else {
        return Ok(None);
    };
    let own = json::members(text).map_err(|error| Misfit::Own(error.to_string()))?;
    match RESERVED.iter().find(|name| own.get(name).is_some()) {
        Some(name) => Err(Misfit::Own(format!("`{name}` is reserved by Umbel"))),
        None => Ok(Some(own)),
    }
}

/// The versions at which a device stays.
pub(super) struct Pins<'a>(Vec<(Option<&'a str>, Version)>);

impl<'a> Pins<'a> {
    pub(super) fn of(said: &'a Attributes) -> Result<Self, Misfit> {
        let pins = said.free.get(PIN).map(String::as_str);
        let pins = words(pins.unwrap_or_default()).map(|word| {
            let (name, version) = match word.rsplit_once('/') {
                Some((name, version)) => (Some(name), version),
                None => (None, word),
            };
            let version = version.parse::<Version>();
            version
                .map(|version| (name, version))
                .map_err(|_no_version| Misfit::Pin(word.to_owned()))
        });
        Ok(Self(pins.collect::<Result<_, _>>()?))
    }

    /// The version of a configuration at which the device stays: a version without a name is meant where it is there.
    pub(super) fn version(&self, name: &Name, one: &Configuration) -> Option<Version> {
        let named = self.0.iter().find(|(of, _)| *of == Some(name.as_str()));
        let any = || {
            let mut any = self.0.iter();
            any.find(|(of, version)| of.is_none() && one.versions.contains_key(version))
        };
        named.or_else(any).map(|(_, pin)| *pin)
    }

    /// Whether each pin holds something.
    pub(super) fn are_met<'o>(
        &self,
        layers: &(impl Iterator<Item = &'o Origin> + Clone),
    ) -> Result<(), Misfit> {
        for (of, pin) in &self.0 {
            let mut held = layers.clone();
            let is_met = held.any(|layer| match layer {
                Origin::Configuration(name, version) => {
                    version == pin && of.is_none_or(|of| of == name.as_str())
                },
                Origin::Device => false,
            });
            if !is_met {
                let of = of.map(|of| format!("{of}/")).unwrap_or_default();
                return Err(Misfit::NotThere(format!("{of}{pin}")));
            }
        }
        Ok(())
    }
}
