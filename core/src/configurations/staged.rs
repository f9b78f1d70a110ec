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

fn entries(attributes: &Attributes) -> impl Iterator<Item = (&str, &str)> {
    let raw_entries = attributes.free_form.get(STAGED_ATTRIBUTE).into_iter();
    let raw_entries = raw_entries.flat_map(|text| text.split(' '));
    raw_entries.filter_map(|entry| entry.split_once('/'))
}

/// Returns the version that an unpinned device should run.
pub(crate) fn version(
    attributes: &Attributes,
    name: &Name,
    configuration: &Configuration,
) -> Version {
    let staged = entries(attributes).find(|(entry_name, _)| *entry_name == name.as_str());
    let staged = staged.and_then(|(_, entry)| {
        let (version, activation_revision) = entry.split_once('@')?;
        (activation_revision.parse() == Ok(configuration.activation_revision))
            .then(|| version.parse().ok())?
    });
    let staged = staged.filter(|version| configuration.versions.contains_key(version));
    staged.unwrap_or(configuration.active)
}

/// Returns the attribute value that stages this version, or `None` if no attribute is required.
pub(crate) fn attribute_with(
    attributes: &Attributes,
    name: &Name,
    configuration: &Configuration,
    version: Version,
) -> Option<String> {
    let others = entries(attributes).filter(|(entry_name, _)| *entry_name != name.as_str());
    let others = others.map(|(entry_name, entry)| format!("{entry_name}/{entry}"));
    let new_entry = (version != configuration.active)
        .then(|| format!("{name}/{version}@{}", configuration.activation_revision));
    let all_entries: Vec<_> = others.chain(new_entry).collect();
    (!all_entries.is_empty()).then(|| all_entries.join(" "))
}
