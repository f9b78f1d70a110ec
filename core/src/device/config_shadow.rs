//! Reads configuration versions from the shadow that carries them.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::config_version::{Label, Version};
use crate::{
    ids::ShadowName,
    json::{self, Json, JsonError, Members},
    shadow::{self, Node, Scalar, Shadow},
    time::Timestamp,
    topic::ShadowKind,
};

/// The member of both sections that says which version it is.
pub const VERSION: &str = "version";
/// Versions whose content a record remembers. The one that the device runs is told apart even beyond.
const ISSUED_MAX: usize = 8;

/// What stands in the shadow that carries a device's configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Held {
    /// What the device should have.
    pub desired: Members,
    /// What it says it has.
    pub reported: Members,
    /// Of the shadow; `None` if there is none.
    pub version: Option<u64>,
    /// When the device was told something else last.
    pub told_at: Option<Timestamp>,
}

impl Held {
    /// What a shadow says.
    pub fn of(shadow: &Shadow) -> Self {
        let Some(document) = shadow.document() else {
            return Self::default();
        };
        let section = |section: &Option<shadow::Section>| {
            let read = section.as_ref().map(|section| members(section.json()));
            read.unwrap_or_default()
        };
        let told_at = document.desired.as_ref().and_then(|desired| {
            let stamp = match desired.tree().get(VERSION)? {
                Node::Leaf(_, at) => *at,
                Node::Array(_) | Node::Object(_) => return None,
            };
            Some(of_seconds(stamp))
        });
        Self {
            desired: section(&document.desired),
            reported: section(&document.reported),
            version: Some(shadow.version()),
            told_at,
        }
    }

    /// What the accepted answer to a GET of the shadow says.
    pub fn read(answer: &str) -> Result<Self, JsonError> {
        let answer = json::members(answer)?;
        let within = |part: &str, section: &str| {
            let part = answer.get(part).and_then(Json::members)?;
            part.get(section)?.members().cloned()
        };
        let number = |members: &Members, name: &str| match members.get(name) {
            Some(Json::Number(number)) => number.as_u64(),
            _ => None,
        };
        let stamps = within("metadata", "desired").unwrap_or_default();
        let stamp = stamps.get(VERSION).and_then(Json::members);
        Ok(Self {
            desired: within("state", "desired").unwrap_or_default(),
            reported: within("state", "reported").unwrap_or_default(),
            version: number(&answer, "version"),
            told_at: stamp
                .and_then(|stamp| number(stamp, "timestamp"))
                .map(of_seconds),
        })
    }

    /// What the device is told that it should have, if this shadow is ours.
    pub fn label(&self) -> Option<Label> {
        label(&self.desired)
    }

    /// What the device says that it has.
    pub fn running(&self) -> Option<Label> {
        label(&self.reported)
    }

    /// What the device should have, without its version.
    pub fn body(&self) -> Members {
        let mut body = self.desired.clone();
        body.remove(VERSION);
        body
    }
}

/// What was stored was once accepted.
fn members(text: &str) -> Members {
    json::members(text).unwrap_or_default()
}

fn of_seconds(seconds: u64) -> Timestamp {
    Timestamp::from_millis(seconds.saturating_mul(1000))
}

pub(crate) fn label(section: &Members) -> Option<Label> {
    section.get(VERSION)?.text()?.parse().ok()
}

/// The version that a device says it has, in the shadow that carries its configuration.
pub fn running(shadow: &Shadow) -> Option<Version> {
    Some(label_in(shadow.document()?.reported.as_ref()?)?.version)
}

fn label_in(section: &shadow::Section) -> Option<Label> {
    match section.tree().get(VERSION)? {
        Node::Leaf(Scalar::Text(text), _) => text.parse().ok(),
        Node::Leaf(..) | Node::Array(_) | Node::Object(_) => None,
    }
}

/// An update that changes nothing, so that the shadow publishes its delta again, in order with all other updates.
pub const REMINDER: &str = r#"{"state":{"desired":{}}}"#;

/// What each version meant when a device was first told of it: the mark of that content.
pub type Issued = BTreeMap<Version, u32>;

/// What was issued to a device, if its shadow adds something to it.
pub fn issued(before: &Issued, shadow: &Shadow) -> Option<Issued> {
    let told = label_in(shadow.document()?.desired.as_ref()?)?;
    if told.mark.is_some() || before.contains_key(&told.version) {
        return None;
    }
    let mut issued = before.clone();
    if issued.len() >= ISSUED_MAX {
        issued.pop_first();
    }
    issued.insert(told.version, mark(&Held::of(shadow).body()));
    Some(issued)
}

pub(crate) fn mark(body: &Members) -> u32 {
    let mut text = String::new();
    json::write_value(&mut text, &Json::Object(body.clone()));
    let [a, b, c, d, ..] = xxh3_64(text.as_bytes()).to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// How configurations reach devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The named shadow that carries them; `None` if they are not to reach any.
    pub shadow: Option<ShadowName>,
    /// Most bytes of what a device should have: what it reports needs as many.
    pub bytes_max: usize,
    /// Most nested objects and arrays in it.
    pub depth_max: usize,
}

impl Default for Terms {
    /// The shadow `config`, and half of a document of 8 KiB.
    fn default() -> Self {
        Self {
            shadow: ShadowName::parse("config").ok(),
            bytes_max: 4 << 10,
            depth_max: 8,
        }
    }
}

impl Terms {
    /// Whether a shadow is the one that carries configurations.
    pub fn is_carrier(&self, shadow: &ShadowKind) -> bool {
        match shadow {
            ShadowKind::Classic => false,
            ShadowKind::Named(name) => self.shadow.as_ref() == Some(name),
        }
    }
}
