//! Who a client is by a profile's rule for certificates, and which topics it may use.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{Affixes, Naming, Profile, Profiles, TopicPattern};
use crate::{
    ids::{ClientId, DeviceId},
    policy::{Action, Context, LEVEL, Policy},
};

/// Between a device and the id of a further client. No device id holds it.
const FURTHER: char = '.';

/// Which certificates are those of a profile's devices, and which client ids go with them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateRule {
    /// Common names of certificates that all devices share; none if each has its own.
    pub(crate) shared: Vec<String>,
    pub(crate) client_ids: Vec<Affixes>,
    pub(crate) has_other_clients: bool,
}

/// What a client is that shows the certificate of one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// The device.
    Device,
    /// Another program on it, which goes by this name and leaves its presence and session alone.
    Further(ClientId),
    /// Nothing: the device connects with one of these ids.
    Refused(String),
}

/// Whether a client is [another program](Role::Further) on this device.
pub fn is_further_client(client: &ClientId, device: &DeviceId) -> bool {
    let rest = client.as_str().strip_prefix(device.as_str());
    rest.is_some_and(|rest| rest.starts_with(FURTHER))
}

impl Profiles {
    /// The profile whose devices share the certificate of this common name.
    pub fn sharing(&self, common_name: &str) -> Option<&Arc<Profile>> {
        self.iter()
            .find(|profile| profile.shared_names().any(|name| name == common_name))
    }

    /// The profile whose devices have certificates of their own, with names like this one.
    pub fn naming(&self, device: &DeviceId) -> Option<&Arc<Profile>> {
        self.iter().find(|profile| {
            let rule = profile.certificate.as_ref();
            rule.is_some_and(|rule| rule.shared.is_empty()) && profile.naming.makes(device)
        })
    }
}

impl Profile {
    /// The device that a client says it is, which shows a shared certificate.
    pub fn claimed(&self, client: &str) -> Result<DeviceId, String> {
        let named = self.client_ids().find_map(|form| form.part(client));
        let wrong = || format!("the client ID must be like {}", self.forms("{device}"));
        self.naming.device(named.ok_or_else(wrong)?)
    }

    /// What a client is that shows the certificate of `device`. `is_assigned`: it left its id to the server.
    pub fn role(&self, device: &DeviceId, client: &ClientId, is_assigned: bool) -> Role {
        let mut named = self
            .client_ids()
            .filter_map(|form| form.part(client.as_str()));
        if client.as_str() == device.as_str()
            || named.any(|name| self.naming.device(name).as_ref() == Ok(device))
        {
            return Role::Device;
        }
        if self.has_other_clients() {
            let hashed = || format!("{device}{FURTHER}{:x}", xxh3_64(client.as_str().as_bytes()));
            let name = ClientId::parse(&format!("{device}{FURTHER}{client}"));
            if let Ok(name) = name.or_else(|_too_long| ClientId::parse(&hashed())) {
                return Role::Further(name);
            }
        } else if is_assigned {
            return Role::Device;
        }
        Role::Refused(self.forms(self.naming.name(device)))
    }

    /// Whether its devices share a certificate.
    pub fn is_shared(&self) -> bool {
        self.certificate
            .as_ref()
            .is_some_and(|rule| !rule.shared.is_empty())
    }

    /// Whether [further programs](Role::Further) are let in.
    pub fn has_other_clients(&self) -> bool {
        self.certificate
            .as_ref()
            .is_some_and(|rule| rule.has_other_clients)
    }

    /// The common names of the certificates that its devices share.
    pub fn shared_names(&self) -> impl Iterator<Item = &str> {
        self.certificate
            .iter()
            .flat_map(|rule| &rule.shared)
            .map(String::as_str)
    }

    fn client_ids(&self) -> impl Iterator<Item = &Affixes> {
        self.certificate.iter().flat_map(|rule| &rule.client_ids)
    }

    fn forms(&self, name: &str) -> String {
        let forms = self.client_ids();
        let forms = forms.map(|form| format!("`{}{name}{}`", form.before, form.after));
        forms.collect::<Vec<_>>().join(" or ")
    }

    /// What its devices may do with its topics. It is compiled with [their names](Self::name_in).
    pub const fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Gives its policy the name of a device.
    pub fn name_in(&self, context: &mut Context, device: &DeviceId) {
        let spellings = self.naming.spellings(self.naming.name(device));
        let numbered = spellings.into_iter().enumerate();
        let variables = numbered.map(|(number, spelling)| (variable(number), spelling));
        context.variables.extend(variables);
    }
}

fn variable(spelling: usize) -> String {
    format!("profile:device.{spelling}")
}

/// The policy that allows these topics. Who may connect under which name is decided by the rule for certificates.
pub(crate) fn policy_of(
    naming: &Naming,
    publish: &[TopicPattern],
    subscribe: &[TopicPattern],
) -> Policy {
    let mut grants = vec![(Action::Connect, "*".to_owned())];
    for number in 0..naming.spellings("").len() {
        for topic in publish
            .iter()
            .flat_map(|pattern| resources(&levels(pattern, number)))
        {
            grants.push((Action::Publish, topic.clone()));
            grants.push((Action::RetainPublish, topic));
        }
        for pattern in subscribe {
            let mut levels = levels(pattern, number);
            grants.extend(
                resources(&levels)
                    .into_iter()
                    .map(|topic| (Action::Receive, topic)),
            );
            // Any filter below the device's own level is granted: what it delivers is judged by its topic.
            if let Some(own) = pattern.levels().position(|(_, named)| named.is_some()) {
                levels.truncate(own + 1);
                levels.push("#".to_owned());
            }
            grants.extend(
                resources(&levels)
                    .into_iter()
                    .map(|filter| (Action::Subscribe, filter)),
            );
        }
    }
    Policy::granting(grants)
}

/// The levels of a pattern in the language of policies, but for `#`.
fn levels(pattern: &TopicPattern, spelling: usize) -> Vec<String> {
    let escaped = |text: &str| {
        let characters = text.chars().map(|c| match c {
            '*' | '?' | '$' => format!("${{{c}}}"),
            _ => c.to_string(),
        });
        characters.collect::<String>()
    };
    let levels = pattern.levels().map(|(level, named)| match named {
        Some(named) => {
            let (before, after) = (escaped(&named.before), escaped(&named.after));
            format!("{before}${{{}}}{after}", variable(spelling))
        },
        None if level == "+" => format!("${{{LEVEL}}}"),
        None => escaped(level),
    });
    levels.collect()
}

/// `a/#` is `a`, and everything below it.
fn resources(levels: &[String]) -> Vec<String> {
    let whole = levels.join("/");
    match whole.strip_suffix("/#") {
        Some(above) => vec![above.to_owned(), format!("{above}/*")],
        None => vec![whole],
    }
}
