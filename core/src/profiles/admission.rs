//! Client identification and topic permissions for a profile's certificates.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{Affixes, Naming, Profile, Profiles, TopicPattern};
use crate::{
    ids::{ClientId, DeviceId},
    policy::{Action, Context, LEVEL, Policy},
};

/// Separates the device ID from the ID of a secondary client. Device IDs cannot contain it.
const SECONDARY_SEPARATOR: char = '.';

/// The certificates and client IDs that a profile's devices use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateRule {
    /// Common names of certificates that all devices share; none if each has its own.
    pub(crate) shared_names: Vec<String>,
    pub(crate) client_id_patterns: Vec<Affixes>,
    pub(crate) allows_other_clients: bool,
}

/// The role of a client that presents a device's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    Device,
    /// Another program on the device. It uses this client ID, and does not affect the device's
    /// presence or session.
    Secondary(ClientId),
    /// Rejected. Contains the client IDs that the device may use.
    Refused(String),
}

/// Whether a client is [another program](Role::Secondary) on this device.
pub fn is_secondary_client(client: &ClientId, device: &DeviceId) -> bool {
    let rest = client.as_str().strip_prefix(device.as_str());
    rest.is_some_and(|rest| rest.starts_with(SECONDARY_SEPARATOR))
}

impl Profiles {
    /// The profile whose devices share the certificate of this common name.
    pub fn by_shared_name(&self, common_name: &str) -> Option<&Arc<Profile>> {
        self.iter()
            .find(|profile| profile.shared_names().any(|name| name == common_name))
    }

    /// Returns the profile whose per-device certificates have names like this one.
    pub fn by_device_name(&self, device: &DeviceId) -> Option<&Arc<Profile>> {
        self.iter().find(|profile| {
            let rule = profile.certificate_rule.as_ref();
            rule.is_some_and(|rule| rule.shared_names.is_empty())
                && profile.naming_rule.is_canonical(device)
        })
    }
}

impl Profile {
    /// Returns the device that a client with a shared certificate claims to be.
    pub fn claimed_device(&self, client: &str) -> Result<DeviceId, String> {
        let device_name = self
            .client_ids()
            .find_map(|pattern| pattern.capture(client));
        let mismatch_message = || {
            format!(
                "the client ID must be like {}",
                self.describe_client_ids("{device}")
            )
        };
        self.naming_rule
            .device(device_name.ok_or_else(mismatch_message)?)
    }

    /// Classifies a client that presents the certificate of `device`. `is_assigned` means that the
    /// server chose its client ID.
    pub fn role(&self, device: &DeviceId, client: &ClientId, is_assigned: bool) -> Role {
        let mut captured_names = self
            .client_ids()
            .filter_map(|pattern| pattern.capture(client.as_str()));
        if client.as_str() == device.as_str()
            || captured_names.any(|name| self.naming_rule.device(name).as_ref() == Ok(device))
        {
            return Role::Device;
        }

        if self.has_other_clients() {
            let hashed_id = || {
                format!(
                    "{device}{SECONDARY_SEPARATOR}{:x}",
                    xxh3_64(client.as_str().as_bytes())
                )
            };
            let name = ClientId::parse(&format!("{device}{SECONDARY_SEPARATOR}{client}"));
            if let Ok(name) = name.or_else(|_too_long| ClientId::parse(&hashed_id())) {
                return Role::Secondary(name);
            }
        } else if is_assigned {
            return Role::Device;
        }

        Role::Refused(self.describe_client_ids(self.naming_rule.name(device)))
    }

    /// Whether its devices share a certificate.
    pub fn is_shared(&self) -> bool {
        self.certificate_rule
            .as_ref()
            .is_some_and(|rule| !rule.shared_names.is_empty())
    }

    /// Returns whether [secondary clients](Role::Secondary) are accepted.
    pub fn has_other_clients(&self) -> bool {
        self.certificate_rule
            .as_ref()
            .is_some_and(|rule| rule.allows_other_clients)
    }

    /// The common names of the certificates that its devices share.
    pub fn shared_names(&self) -> impl Iterator<Item = &str> {
        self.certificate_rule
            .iter()
            .flat_map(|rule| &rule.shared_names)
            .map(String::as_str)
    }

    fn client_ids(&self) -> impl Iterator<Item = &Affixes> {
        self.certificate_rule
            .iter()
            .flat_map(|rule| &rule.client_id_patterns)
    }

    fn describe_client_ids(&self, name: &str) -> String {
        let patterns = self.client_ids();
        let patterns =
            patterns.map(|pattern| format!("`{}{name}{}`", pattern.prefix, pattern.suffix));
        patterns.collect::<Vec<_>>().join(" or ")
    }

    /// Returns the policy for the profile's topics. Compile it with the [device's
    /// name](Self::bind_device_name).
    pub const fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Sets the policy variables for a device's name.
    pub fn bind_device_name(&self, context: &mut Context, device: &DeviceId) {
        let spellings = self.naming_rule.spellings(self.naming_rule.name(device));
        let numbered = spellings.into_iter().enumerate();
        let variables = numbered.map(|(index, spelling)| (spelling_variable(index), spelling));
        context.variables.extend(variables);
    }
}

fn spelling_variable(spelling_index: usize) -> String {
    format!("profile:device.{spelling_index}")
}

/// Builds the policy that allows these topics. The certificate rule, not the policy, restricts
/// client IDs.
pub(crate) fn build_policy(
    naming_rule: &Naming,
    publish_topics: &[TopicPattern],
    subscribe_topics: &[TopicPattern],
) -> Policy {
    let mut grants = vec![(Action::Connect, "*".to_owned())];
    for spelling_index in 0..naming_rule.spellings("").len() {
        for topic in publish_topics
            .iter()
            .flat_map(|pattern| policy_resources(&levels(pattern, spelling_index)))
        {
            grants.push((Action::Publish, topic.clone()));
            grants.push((Action::RetainPublish, topic));
        }

        for pattern in subscribe_topics {
            let mut levels = levels(pattern, spelling_index);
            grants.extend(
                policy_resources(&levels)
                    .into_iter()
                    .map(|topic| (Action::Receive, topic)),
            );

            // Allow any filter under the device's own level, because each delivery is authorized by
            // its topic.
            if let Some(device_level) = pattern.levels().position(|(_, capture)| capture.is_some())
            {
                levels.truncate(device_level + 1);
                levels.push("#".to_owned());
            }
            grants.extend(
                policy_resources(&levels)
                    .into_iter()
                    .map(|filter| (Action::Subscribe, filter)),
            );
        }
    }

    Policy::granting(grants)
}

/// Translates the levels of a pattern to policy syntax, except for `#`.
fn levels(pattern: &TopicPattern, spelling_index: usize) -> Vec<String> {
    let escape = |text: &str| {
        let characters = text.chars().map(|c| match c {
            '*' | '?' | '$' => format!("${{{c}}}"),
            _ => c.to_string(),
        });
        characters.collect::<String>()
    };

    let levels = pattern.levels().map(|(level, capture)| match capture {
        Some(capture) => {
            let before = escape(&capture.prefix);
            let after = escape(&capture.suffix);
            format!("{before}${{{}}}{after}", spelling_variable(spelling_index))
        },
        None if level == "+" => format!("${{{LEVEL}}}"),
        None => escape(level),
    });
    levels.collect()
}

/// `a/#` is `a`, and everything below it.
fn policy_resources(levels: &[String]) -> Vec<String> {
    let topic = levels.join("/");
    match topic.strip_suffix("/#") {
        Some(parent) => vec![parent.to_owned(), format!("{parent}/*")],
        None => vec![topic],
    }
}
