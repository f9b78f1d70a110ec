//! Validates inline policies, which are stored in a certificate's record instead of the catalog.

use serde_json::json;
use thiserror::Error;

use super::{
    DEFAULT_DEVICE_POLICY, DEVICE_ROOTS, NO_PERMISSIONS_POLICY, Policy, PolicyError, Variable,
    document::VERSION,
};
use crate::{certificates::INLINE_POLICY_BYTES_MAX, ids::Name};

#[derive(Debug, PartialEq, Eq, Error)]
pub enum InlinePolicyError {
    #[error(transparent)]
    Document(#[from] PolicyError),
    #[error("the policy name `{0}` is reserved: choose another one")]
    Reserved(Name),
    #[error(
        "an inline policy can have at most {INLINE_POLICY_BYTES_MAX} bytes: store this one in the catalog"
    )]
    TooLong,
    /// The escalation check for attribute changes finds only catalog policies.
    #[error(
        "an inline policy cannot read the device's type or attributes: write their values, or store the policy in the catalog"
    )]
    ReadsDevice,
}

pub fn check_inline_policy(name: &Name, document: &str) -> Result<(), InlinePolicyError> {
    if [DEFAULT_DEVICE_POLICY, NO_PERMISSIONS_POLICY].contains(&name.as_str()) {
        return Err(InlinePolicyError::Reserved(name.clone()));
    }
    if Policy::parse(document)?
        .variables()
        .any(Variable::is_in_record)
    {
        return Err(InlinePolicyError::ReadsDevice);
    }
    if document.len() > INLINE_POLICY_BYTES_MAX {
        return Err(InlinePolicyError::TooLong);
    }
    Ok(())
}

/// Documents that declare a device topic of an inline policy. The rules find such topics only in the catalog.
pub struct DownlinkPolicy {
    pub exact: String,
    /// Keeps only the first level and the device's level, for topics that differ for each device.
    pub generalized: String,
}

impl DownlinkPolicy {
    pub fn all_from_document(document: &str) -> Vec<Self> {
        let topics = Policy::parse(document)
            .as_ref()
            .map_or_default(Policy::downlink_topics);
        topics
            .iter()
            .filter(|topic| !DEVICE_ROOTS.iter().any(|root| topic.starts_with(root)))
            .map(|topic| Self {
                exact: allow_receive(topic),
                generalized: allow_receive(&broaden(topic)),
            })
            .collect()
    }
}

fn broaden(topic: &str) -> String {
    let levels = topic.split('/').enumerate().map(|(index, level)| {
        if index == 0 || level.contains("{device}") {
            level
        } else {
            "*"
        }
    });
    levels.collect::<Vec<_>>().join("/")
}

fn allow_receive(topic: &str) -> String {
    let topic = topic.replace("{device}", "${iot:Connection.Thing.ThingName}");
    let statement =
        json!({"Effect": "Allow", "Action": "iot:Receive", "Resource": format!("topic/{topic}")});
    json!({"Version": VERSION, "Statement": [statement]}).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_custom_device_topic_needs_a_downlink_policy() {
        let policies = DownlinkPolicy::all_from_document(&allow_receive("doors/7/{device}"));
        let topics = |document: &str| Policy::parse(document).unwrap().downlink_topics();
        assert_eq!(topics(&policies[0].exact), ["doors/7/{device}"]);
        assert_eq!(topics(&policies[0].generalized), ["doors/*/{device}"]);

        for topic in ["doors/7", "$aws/things/{device}/*"] {
            assert!(DownlinkPolicy::all_from_document(&allow_receive(topic)).is_empty());
        }
    }
}
