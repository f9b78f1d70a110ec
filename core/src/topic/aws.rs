//! Parsing and formatting of AWS reserved topics.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{ClientId, DeviceId, Name, ShadowName};

/// First level of every reserved topic.
const ROOT: &str = "$aws";

/// A parsed reserved topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AwsTopic {
    Shadow(ShadowTopic),
    Provisioning(ProvisioningTopic),
    /// A cluster event (`$aws/events/…`).
    Event,
    /// Reserved but unrecognized. Publishing is not allowed.
    Unknown,
}

/// A parsed shadow topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShadowTopic {
    pub device: DeviceId,
    pub shadow: ShadowKind,
    pub operation: Operation,
}

/// A fleet provisioning request topic. The response is sent on a subtopic to the requesting
/// connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvisioningTopic {
    pub step: Step,
    /// Encoding of the request and the response.
    pub format: Format,
}

/// A step of fleet provisioning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Creates a key and a certificate.
    CreateKeys,
    /// Issues a certificate for the device's CSR.
    SignRequest,
    /// Registers the device with a provisioning template.
    Register(Name),
}

/// A payload encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// JSON (RFC 8259).
    Json,
    /// CBOR (RFC 8949).
    Cbor,
}

impl ProvisioningTopic {
    fn parse(rest: &str) -> Option<Self> {
        let (rest, format) = rest.rsplit_once('/')?;
        let format = match format {
            "json" => Format::Json,
            "cbor" => Format::Cbor,
            _ => return None,
        };

        let step = match rest {
            "certificates/create" => Step::CreateKeys,
            "certificates/create-from-csr" => Step::SignRequest,
            _ => {
                let template = rest.strip_prefix("provisioning-templates/")?;
                let template = template.strip_suffix("/provision")?;
                Step::Register(Name::parse(template).ok()?)
            },
        };
        Some(Self { step, format })
    }
}

/// The request, response or event that a shadow topic carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    Get,
    GetAccepted,
    GetRejected,
    /// Creates the shadow or merges into it.
    Update,
    UpdateAccepted,
    UpdateRejected,
    /// The difference between desired and reported.
    UpdateDelta,
    /// The document before and after an update.
    UpdateDocuments,
    Delete,
    DeleteAccepted,
    DeleteRejected,
}

impl Operation {
    pub const ALL: [Self; 11] = [
        Self::Get,
        Self::GetAccepted,
        Self::GetRejected,
        Self::Update,
        Self::UpdateAccepted,
        Self::UpdateRejected,
        Self::UpdateDelta,
        Self::UpdateDocuments,
        Self::Delete,
        Self::DeleteAccepted,
        Self::DeleteRejected,
    ];

    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::GetAccepted => "get/accepted",
            Self::GetRejected => "get/rejected",
            Self::Update => "update",
            Self::UpdateAccepted => "update/accepted",
            Self::UpdateRejected => "update/rejected",
            Self::UpdateDelta => "update/delta",
            Self::UpdateDocuments => "update/documents",
            Self::Delete => "delete",
            Self::DeleteAccepted => "delete/accepted",
            Self::DeleteRejected => "delete/rejected",
        }
    }

    /// The `rejected` response for a request.
    pub const fn rejected(verb: Verb) -> Self {
        match verb {
            Verb::Get => Self::GetRejected,
            Verb::Update => Self::UpdateRejected,
            Verb::Delete => Self::DeleteRejected,
        }
    }

    /// The request made by publishing to this topic, or `None` if only the cluster publishes to it.
    pub const fn request(self) -> Option<Verb> {
        match self {
            Self::Get => Some(Verb::Get),
            Self::Update => Some(Verb::Update),
            Self::Delete => Some(Verb::Delete),
            Self::GetAccepted
            | Self::GetRejected
            | Self::UpdateAccepted
            | Self::UpdateRejected
            | Self::UpdateDelta
            | Self::UpdateDocuments
            | Self::DeleteAccepted
            | Self::DeleteRejected => None,
        }
    }

    fn parse(suffix: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|operation| operation.suffix() == suffix)
    }
}

impl ShadowTopic {
    /// The request made by publishing to this topic, or `None` if only the cluster publishes to it.
    pub const fn request(&self) -> Option<Verb> {
        self.operation.request()
    }

    fn parse(rest: &str) -> Option<Self> {
        let (device, rest) = rest.split_once('/')?;
        let rest = rest.strip_prefix("shadow/")?;
        let (shadow, suffix) = match rest.strip_prefix("name/") {
            None => (ShadowKind::Classic, rest),
            Some(name_and_suffix) => {
                let (name, suffix) = name_and_suffix.split_once('/')?;
                (ShadowKind::Named(ShadowName::parse(name).ok()?), suffix)
            },
        };

        let operation = Operation::parse(suffix)?;
        Some(Self {
            device: DeviceId::parse(device).ok()?,
            shadow,
            operation,
        })
    }
}

impl fmt::Display for ShadowTopic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ROOT}/things/{}/shadow/", self.device)?;
        if let Some(name) = self.shadow.name() {
            write!(f, "name/{name}/")?;
        }
        f.write_str(self.operation.suffix())
    }
}

/// Whether a topic is reserved: `$aws` or below it.
pub fn is_reserved(topic: &str) -> bool {
    topic
        .strip_prefix(ROOT)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Parses a reserved topic. Returns `None` if the topic is not reserved.
pub fn parse(topic: &str) -> Option<AwsTopic> {
    if !is_reserved(topic) {
        return None;
    }
    let rest = topic.strip_prefix("$aws/").unwrap_or_default();
    if rest.starts_with("events/") {
        return Some(AwsTopic::Event);
    }
    let shadow = rest.strip_prefix("things/").and_then(ShadowTopic::parse);
    let shadow = shadow.map(AwsTopic::Shadow);
    let provisioning = || ProvisioningTopic::parse(rest).map(AwsTopic::Provisioning);
    Some(shadow.or_else(provisioning).unwrap_or(AwsTopic::Unknown))
}

/// A client lifecycle event, published under `$aws/events/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LifecycleEvent {
    Connected,
    Disconnected,
    /// The connection was rejected.
    ConnectFailed,
    Subscribed,
    Unsubscribed,
}

impl LifecycleEvent {
    /// The event's name, in topic and body.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Disconnected => "disconnected",
            Self::ConnectFailed => "connect_failed",
            Self::Subscribed => "subscribed",
            Self::Unsubscribed => "unsubscribed",
        }
    }

    /// The event topic for a client. Returns `None` if the client ID contains `#` or `+`, so such
    /// clients produce no events. A `/` in the ID adds topic levels, as on AWS.
    pub fn topic(self, client: &ClientId) -> Option<String> {
        if client.as_str().contains(['#', '+']) {
            return None;
        }
        let family = match self {
            Self::Connected | Self::Disconnected | Self::ConnectFailed => "presence",
            Self::Subscribed | Self::Unsubscribed => "subscriptions",
        };
        Some([ROOT, "events", family, self.name(), client.as_str()].join("/"))
    }
}

/// Identifies one of a device's shadows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ShadowKind {
    /// The unnamed shadow.
    #[default]
    Classic,
    Named(ShadowName),
}

impl ShadowKind {
    /// Returns `None` for the classic shadow.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Classic => None,
            Self::Named(name) => Some(name.as_str()),
        }
    }
}

/// A shadow operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Verb {
    Get,
    /// Creates the shadow or merges into it.
    Update,
    Delete,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shadow_topic(topic: &str) -> ShadowTopic {
        match parse(topic) {
            Some(AwsTopic::Shadow(parsed)) => parsed,
            other => panic!("{topic}: {other:?}"),
        }
    }

    #[test]
    fn every_shadow_topic_round_trips() {
        for prefix in [
            "$aws/things/t:1_-/shadow",
            "$aws/things/t/shadow/name/$package",
        ] {
            for operation in Operation::ALL {
                let topic = format!("{prefix}/{}", operation.suffix());
                let parsed = shadow_topic(&topic);
                assert_eq!(parsed.operation, operation);
                assert_eq!(parsed.to_string(), topic);
            }
        }
    }

    #[test]
    fn only_get_update_and_delete_are_requests() {
        let requests: Vec<_> = Operation::ALL
            .into_iter()
            .filter(|operation| operation.request().is_some())
            .collect();
        assert_eq!(
            requests,
            [Operation::Get, Operation::Update, Operation::Delete]
        );
    }

    #[test]
    fn the_deepest_shadow_topic_has_seven_slashes() {
        let topic = "$aws/things/t/shadow/name/s/update/accepted";
        assert_eq!(shadow_topic(topic).to_string().matches('/').count(), 7);
    }

    #[test]
    fn a_shadow_named_like_an_operation_is_named() {
        let parsed = shadow_topic("$aws/things/t/shadow/name/get/get");
        assert_eq!(parsed.shadow.name(), Some("get"));
        assert_eq!(
            parse("$aws/things/t/shadow/name/get"),
            Some(AwsTopic::Unknown)
        );
    }

    #[test]
    fn provisioning_topics_have_three_steps_and_two_formats() {
        for (topic, step, format) in [
            ("certificates/create/json", Step::CreateKeys, Format::Json),
            (
                "certificates/create-from-csr/cbor",
                Step::SignRequest,
                Format::Cbor,
            ),
            (
                "provisioning-templates/lamps/provision/json",
                Step::Register(Name::parse("lamps").unwrap()),
                Format::Json,
            ),
        ] {
            let parsed = parse(&format!("$aws/{topic}"));
            let expected = ProvisioningTopic { step, format };
            assert_eq!(parsed, Some(AwsTopic::Provisioning(expected)));
        }

        for other in [
            "certificates/create",
            "certificates/create/xml",
            "certificates/create/json/accepted",
            "provisioning-templates//provision/json",
            "provisioning-templates/a/b/provision/json",
        ] {
            assert_eq!(parse(&format!("$aws/{other}")), Some(AwsTopic::Unknown));
        }
    }

    #[test]
    fn reserved_topics_outside_the_grammar_are_unknown() {
        for topic in [
            "$aws",
            "$aws/",
            "$aws/things",
            "$aws/things/t",
            "$aws/things//shadow/get",
            "$aws/things/a b/shadow/get",
            "$aws/things/t/shadow",
            "$aws/things/t/shadow/",
            "$aws/things/t/shadow/get/",
            "$aws/things/t/shadow/get/other",
            "$aws/things/t/shadow/update/accepted/more",
            "$aws/things/t/shadow/name//get",
            "$aws/things/t/shadow/name/a.b/get",
            "$aws/things/t/jobs/get",
        ] {
            assert_eq!(parse(topic), Some(AwsTopic::Unknown), "{topic}");
        }
    }

    #[test]
    fn other_topics_are_not_reserved() {
        for topic in [
            "",
            "aws/things/t/shadow/get",
            "$awsome/x",
            "$SYS/x",
            "/$aws/things",
        ] {
            assert_eq!(parse(topic), None, "{topic}");
        }
    }

    #[test]
    fn events_have_a_topic_for_each_client_that_can_have_one() {
        let client = ClientId::parse("camera-1").unwrap();
        let topic = LifecycleEvent::Connected.topic(&client);
        assert_eq!(
            topic.as_deref(),
            Some("$aws/events/presence/connected/camera-1")
        );
        assert_eq!(parse(&topic.unwrap()), Some(AwsTopic::Event));
        let topic = LifecycleEvent::Unsubscribed.topic(&client);
        assert_eq!(
            topic.as_deref(),
            Some("$aws/events/subscriptions/unsubscribed/camera-1")
        );
        for id in ["a#", "+"] {
            assert_eq!(
                LifecycleEvent::Disconnected.topic(&ClientId::parse(id).unwrap()),
                None
            );
        }
    }
}
