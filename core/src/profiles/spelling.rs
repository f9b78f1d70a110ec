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
    pub fn patch(&self, attributes: &Attributes) -> Option<Bytes> {
        let patch = || {
            json!({ "attributes": { TOPIC_NAME: self.0 } })
                .to_string()
                .into()
        };
        (attributes.free_form.get(TOPIC_NAME) != self.0.as_ref()).then(patch)
    }
}

impl Profiles {
    /// Returns the spelling used in these filters, if one of them covers the device's commands.
    pub fn spelling(&self, device: &DeviceId, filters: &[Filter]) -> Option<Spelling> {
        self.iter().find_map(|profile| {
            let captures = profile.subscribe_topics.iter().flat_map(|pattern| {
                filters
                    .iter()
                    .filter_map(|filter| pattern.first_capture(filter.pattern()))
            });
            let spellings = captures.filter(|capture| profile.is_spelling_of(capture, device));
            let canonical = profile.naming_rule.name(device);
            spellings
                .map(|capture| (capture != canonical).then(|| capture.to_owned()))
                .min()
                .map(Spelling)
        })
    }
}

impl Profile {
    fn is_spelling_of(&self, spelling: &str, device: &DeviceId) -> bool {
        self.naming_rule.device(spelling).as_ref() == Ok(device)
    }

    /// Returns the device's name for command topics. Validates the attribute, because users can
    /// edit it.
    pub(super) fn topic_name<'a>(
        &self,
        device: &'a DeviceId,
        attributes: &'a Attributes,
    ) -> &'a str {
        let stored = attributes.free_form.get(TOPIC_NAME).map(String::as_str);
        let stored = stored.filter(|spelling| self.is_spelling_of(spelling, device));
        stored.unwrap_or_else(|| self.naming_rule.name(device))
    }
}
