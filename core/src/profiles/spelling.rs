//! A device that may spell its name in several ways gets its commands under the spelling that it subscribed to.

use bytes::Bytes;
use serde_json::json;

use super::{Profile, Profiles};
use crate::{device::Attributes, ids::DeviceId, topic::Filter};

/// The attribute that holds it, unless it is the usual one.
const TOPIC_NAME: &str = "topic_name";

/// How a device spells its name in its subscriptions; `None` is the usual way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spelling(Option<String>);

impl Spelling {
    /// The merge patch that has a record say so; `None` if it does.
    pub fn patch(&self, said: &Attributes) -> Option<Bytes> {
        let patch = || {
            json!({ "attributes": { TOPIC_NAME: self.0 } })
                .to_string()
                .into()
        };
        (said.free.get(TOPIC_NAME) != self.0.as_ref()).then(patch)
    }
}

impl Profiles {
    /// How a device spells its name in these filters, if one of them is for its commands.
    pub fn spelling(&self, device: &DeviceId, filters: &[Filter]) -> Option<Spelling> {
        self.iter().find_map(|profile| {
            let parts = profile.subscribe.iter().flat_map(|pattern| {
                filters
                    .iter()
                    .filter_map(|filter| pattern.first_part(filter.pattern()))
            });
            let own = parts.filter(|part| profile.spells(part, device));
            let usual = profile.naming.name(device);
            own.map(|part| (part != usual).then(|| part.to_owned()))
                .min()
                .map(Spelling)
        })
    }
}

impl Profile {
    fn spells(&self, spelled: &str, device: &DeviceId) -> bool {
        self.naming.device(spelled).as_ref() == Ok(device)
    }

    /// What a device is called in the topics of its commands. People may write attributes, too.
    pub(super) fn topic_name<'a>(&self, device: &'a DeviceId, said: &'a Attributes) -> &'a str {
        let noted = said.free.get(TOPIC_NAME).map(String::as_str);
        let noted = noted.filter(|spelled| self.spells(spelled, device));
        noted.unwrap_or_else(|| self.naming.name(device))
    }
}
