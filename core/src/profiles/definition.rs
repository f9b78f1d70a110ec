//! A profile as it is run, and all of them together.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::json;

use super::{CertificateRule, CommandRule, MessageRule, Naming, TopicPattern};
use crate::{
    device::{
        Attributes, DeviceRecord, MISSED_HEARTBEATS, PROFILE_ATTRIBUTE as ATTRIBUTE, Presence,
    },
    ids::{DeviceId, Name},
    json::Members,
    policy::Policy,
    streams::Stream,
};

/// The reported member of the classic shadow that holds what a device said last of its presence.
pub const CONNECTED: &str = "connected";

/// What one kind of device says and is told.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Its name.
    pub name: Name,
    /// The type that its devices get if they have none.
    pub device_type: String,
    /// How often its devices say something. It matters for those without a connection of their own.
    pub heartbeat: Option<Duration>,
    /// What counts its messages and carries its metrics. It has no topics of its own.
    pub stream: Stream,
    pub(crate) naming: Naming,
    pub(crate) certificate: Option<CertificateRule>,
    pub(crate) policy: Policy,
    /// Where its devices may subscribe.
    pub(crate) subscribe: Vec<TopicPattern>,
    /// By the name of a part of topics: other words for its values.
    pub(crate) aliases: Members,
    pub(crate) messages: Vec<MessageRule>,
    pub(crate) commands: BTreeMap<Name, CommandRule>,
}

impl Profile {
    /// The device that is called so in a topic, a payload or a client id.
    pub fn device_id(&self, spelled: &str) -> Result<DeviceId, String> {
        self.naming.device(spelled)
    }

    /// One of its commands.
    pub fn command(&self, name: &str) -> Option<&CommandRule> {
        self.commands.get(&Name::parse(name).ok()?)
    }

    /// All of them, in the order of their names.
    pub fn commands(&self) -> impl Iterator<Item = (&Name, &CommandRule)> {
        self.commands.iter()
    }

    /// Whether its devices say in words that they are there.
    pub fn tells_presence(&self) -> bool {
        self.messages.iter().any(|rule| rule.presence.is_some())
    }

    /// Whether people or another profile have said that a device is something else.
    pub fn is_foreign(&self, said: &Attributes) -> bool {
        match (said.free.get(ATTRIBUTE), &said.device_type) {
            (Some(profile), _) => profile != self.name.as_str(),
            (None, Some(device_type)) => *device_type != self.device_type,
            (None, None) => false,
        }
    }

    /// Whether a certificate that all its devices share may stand for this one: it is said to be one of them, or nothing is known
    /// of it.
    pub fn may_claim(&self, record: &DeviceRecord) -> bool {
        let said = &record.attributes;
        let is_described = said.device_type.is_some() || said.free.contains_key(ATTRIBUTE);
        !self.is_foreign(said) && (is_described || record.presence == Presence::Never)
    }

    /// The merge patch that makes a device one of this profile; `None` if it is, or is one of another.
    pub fn mark(&self, said: &Attributes) -> Option<Bytes> {
        if said.free.contains_key(ATTRIBUTE)
            && (said.device_type.is_some() || self.is_foreign(said))
        {
            return None;
        }
        let device_type = said.device_type.as_ref().unwrap_or(&self.device_type);
        let patch = json!({ "type": device_type, "attributes": { ATTRIBUTE: self.name } });
        Some(patch.to_string().into())
    }
}

/// The profiles of a cluster, in the order of their names. Of two that would both take something the first does.
#[derive(Clone, Debug, Default)]
pub struct Profiles(Vec<Arc<Profile>>);

impl FromIterator<Profile> for Profiles {
    fn from_iter<I: IntoIterator<Item = Profile>>(profiles: I) -> Self {
        Self(profiles.into_iter().map(Arc::new).collect())
    }
}

impl Profiles {
    /// Each of them.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Profile>> {
        self.0.iter()
    }

    /// The one of this name.
    pub fn get(&self, name: &str) -> Option<&Arc<Profile>> {
        self.iter().find(|profile| profile.name.as_str() == name)
    }

    /// How long a device may be silent that is online by its heartbeats alone, if its profile says so.
    pub fn silence_max(&self, said: &Attributes) -> Option<Duration> {
        Some(self.of(said)?.heartbeat? * MISSED_HEARTBEATS)
    }

    /// That of a device: the one that its attribute names, or else the one of its type.
    pub fn of(&self, said: &Attributes) -> Option<&Arc<Profile>> {
        if let Some(name) = said.free.get(ATTRIBUTE) {
            return self.get(name);
        }
        let device_type = said.device_type.as_ref()?;
        self.iter().find(|one| one.device_type == *device_type)
    }
}
