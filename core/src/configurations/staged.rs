//! The versions that rollouts gave one device, ahead of the active ones.
//!
//! They stand in an attribute, as `cameras/v1.1@17`. The number says for which activation of the configuration that holds, so
//! the next one is for all devices again, without a write for any of them.

use super::spec::Configuration;
use crate::{
    device::{Attributes, Version},
    ids::Name,
};

/// The attribute.
pub(crate) const STAGED: &str = "config-rollout";

fn entries(said: &Attributes) -> impl Iterator<Item = (&str, &str)> {
    let words = said.free.get(STAGED).into_iter();
    let words = words.flat_map(|text| text.split(' '));
    words.filter_map(|word| word.split_once('/'))
}

/// The version of a configuration that is for a device, unless it is pinned.
pub(crate) fn version(said: &Attributes, name: &Name, one: &Configuration) -> Version {
    let staged = entries(said).find(|(of, _)| *of == name.as_str());
    let staged = staged.and_then(|(_, entry)| {
        let (version, activation) = entry.split_once('@')?;
        (activation.parse() == Ok(one.activation)).then(|| version.parse().ok())?
    });
    let staged = staged.filter(|version| one.versions.contains_key(version));
    staged.unwrap_or(one.active)
}

/// The attribute with which a device has this version; `None` if it needs none.
pub(crate) fn with(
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
