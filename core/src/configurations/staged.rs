//! Versions that rollouts assign to a device ahead of the active version.
//!
//! They are stored in an attribute, as `cameras/v1.1@17`. The number is the activation that the
//! entry is valid for, so the next activation overrides all entries without writing to any device.

use super::spec::Configuration;
use crate::{
    device::{Attributes, Version},
    ids::Name,
};

pub(crate) const STAGED_ATTRIBUTE: &str = "config-rollout";

fn entries(said: &Attributes) -> impl Iterator<Item = (&str, &str)> {
    let words = said.free.get(STAGED_ATTRIBUTE).into_iter();
    let words = words.flat_map(|text| text.split(' '));
    words.filter_map(|word| word.split_once('/'))
}

/// Returns the version that an unpinned device should run.
pub(crate) fn version(said: &Attributes, name: &Name, one: &Configuration) -> Version {
    let staged = entries(said).find(|(of, _)| *of == name.as_str());
    let staged = staged.and_then(|(_, entry)| {
        let (version, activation) = entry.split_once('@')?;
        (activation.parse() == Ok(one.activation)).then(|| version.parse().ok())?
    });
    let staged = staged.filter(|version| one.versions.contains_key(version));
    staged.unwrap_or(one.active)
}

/// Returns the attribute value that stages this version, or `None` if no attribute is required.
pub(crate) fn attribute_with(
    said: &Attributes,
    name: &Name,
    one: &Configuration,
    version: Version,
) -> Option<String> {
    let others = entries(said).filter(|(of, _)| *of != name.as_str());
    let others = others.map(|(of, entry)| format!("{of}/{entry}"));
    let own = (version != one.active).then(|| format!("{name}/{version}@{}", one.activation));
    let words: Vec<_> = others.chain(own).collect();
    (!words.is_empty()).then(|| words.join(" "))
}
