//! Device name spellings. A device receives commands under the spelling that it subscribed with.

use bytes::Bytes;
use serde_json::json;

use super::{Profile, Profiles};
use crate::{device::Attributes, ids::DeviceId, topic::Filter};

/// The attribute that stores a non-canonical spelling.
const TOPIC_NAME: &str = "topic_name";

/// The spelling of a device's name in its subscriptions. `None` is the canonical one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spelling(Option<String>);

impl Spelling {
    /// Returns the merge patch that stores the spelling, or `None` if it is already stored.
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
    /// Returns the spelling used in these filters, if one of them covers the device's commands.
    pub fn spelling(&self, device: &DeviceId, filters: &[Filter]) -> Option<Spelling> {
        self.iter().find_map(|profile| {
            let parts = profile.subscribe.iter().flat_map(|pattern| {
                filters
                    .iter()
                    .filter_map(|filter| pattern.first_capture(filter.pattern()))
            });
            let own = parts.filter(|part| profile.is_spelling_of(part, device));
            let usual = profile.naming.name(device);
            own.map(|part| (part != usual).then(|| part.to_owned()))
                .min()
                .map(Spelling)
        })
    }
}

impl Profile {
    fn is_spelling_of(&self, spelled: &str, device: &DeviceId) -> bool {
        self.naming.device(spelled).as_ref() == Ok(device)
    }

    /// Returns the device's name for command topics. Validates the attribute, because users can
    /// edit it.
    pub(super) fn topic_name<'a>(&self, device: &'a DeviceId, said: &'a Attributes) -> &'a str {
        let noted = said.free.get(TOPIC_NAME).map(String::as_str);
        let noted = noted.filter(|spelled| self.is_spelling_of(spelled, device));
        noted.unwrap_or_else(|| self.naming.name(device))
    }
}
