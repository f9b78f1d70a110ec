//! Dry runs of a profile on one message. Nothing is published or stored.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Interpretation, Profile};
use crate::{
    events::{Confidence, EventPart},
    ids::{ClientId, DeviceId, Name},
    json::{Json, JsonObject},
    message::{Message, Qos},
    streams::Author,
    time::Timestamp,
};

/// The result of a dry run, as shown to users.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct DryRun {
    pub device: Option<DeviceId>,
    pub metrics: BTreeMap<String, f64>,
    pub event: Option<Value>,
    /// `online` or `offline`.
    pub presence: Option<&'static str>,
    /// The update of the classic shadow's state.
    pub shadow: Option<Value>,
    /// The update of the registration shadow.
    pub registration: Option<Value>,
    /// The keys of the commands that this message responds to.
    pub answers: Vec<String>,
    /// The commands whose desired state is sent again.
    pub restore: Vec<Name>,
    /// The first error. The rest of the message may still have been decoded.
    pub error: Option<String>,
}

impl Profile {
    /// Decodes a message from `client` without authorizing it.
    pub fn dry_run(
        &self,
        topic: &str,
        payload: Bytes,
        client: Option<ClientId>,
        now: Timestamp,
    ) -> DryRun {
        let message = Message {
            publisher: client,
            ..Message::from_cluster(topic.to_owned(), payload, Qos::AtLeastOnce, now)
        };
        let interpretation = self.interpret(&message, Author::Trusted);
        interpretation.map_or_else(|| DryRun::failed(self.no_match_reason(topic)), DryRun::from)
    }

    fn no_match_reason(&self, topic: &str) -> String {
        let patterns = || self.messages.iter().flat_map(|rule| &rule.topics);
        let ignore_rules = self.messages.iter().filter(|rule| rule.is_ignored);
        if ignore_rules
            .flat_map(|rule| &rule.topics)
            .any(|pattern| pattern.captures(topic).is_some())
        {
            return "the topic matches a rule with `ignore`".to_owned();
        }

        if patterns().any(|pattern| pattern.captures(topic).is_some()) {
            return "the topic matches the profile, but the payload matches no `when` of its rules"
                .to_owned();
        }

        let topics: Vec<_> = patterns().map(|pattern| pattern.text.as_str()).collect();
        if topics.is_empty() {
            return "the profile maps no messages".to_owned();
        }
        format!(
            "the profile does not match this topic; it matches `{}`",
            topics.join("`, `")
        )
    }
}

impl DryRun {
    /// Creates a result with only an error.
    pub fn failed(error: String) -> Self {
        Self {
            error: Some(error),
            ..Self::default()
        }
    }
}

impl From<Interpretation> for DryRun {
    fn from(interpretation: Interpretation) -> Self {
        let non_empty_object =
            |fields: JsonObject| (!fields.is_empty()).then(|| Value::from(Json::Object(fields)));
        let readings = interpretation
            .decoded
            .reports
            .iter()
            .flat_map(|report| report.readings.iter());

        Self {
            metrics: readings
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            device: interpretation.decoded.device,
            event: interpretation.event.as_ref().map(event),
            presence: interpretation
                .presence
                .map(|is_online| if is_online { "online" } else { "offline" }),
            shadow: non_empty_object(interpretation.shadow)
                .map(|reported| json!({ "reported": reported })),
            registration: non_empty_object(interpretation.registration),
            answers: interpretation
                .response
                .map_or_default(|response| response.keys),
            restore: interpretation.restore,
            error: interpretation.decoded.error.map(|error| error.to_string()),
        }
    }
}

fn event(part: &EventPart) -> Value {
    json!({
        "id": part.id,
        "kind": part.kind,
        "at": part.at.map(Timestamp::rfc3339),
        "ended_at": part.ended_at.map(Timestamp::rfc3339),
        "confidence": part.confidence.map(Confidence::get),
        "data": part.data.fields(),
    })
}
