//! Trying a profile on one message, for whoever writes it. Nothing is published or kept.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Interpretation, Profile};
use crate::{
    events::{Confidence, Part},
    ids::{ClientId, DeviceId, Name},
    json::{Json, Members},
    message::{Message, Qos},
    streams::Author,
    time::Timestamp,
};

/// What a profile makes of a message, as people are shown it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Trial {
    /// Whose message it is.
    pub device: Option<DeviceId>,
    /// The numbers, by name.
    pub metrics: BTreeMap<String, f64>,
    /// What happened.
    pub event: Option<Value>,
    /// `online` or `offline`.
    pub presence: Option<&'static str>,
    /// The update of the classic shadow's state.
    pub shadow: Option<Value>,
    /// What the registry learns.
    pub registration: Option<Value>,
    /// It answers a command that waits for one of these.
    pub answers: Vec<String>,
    /// The commands whose desired state is sent again.
    pub restore: Vec<Name>,
    /// The first thing that was wrong. The rest may have been taken.
    pub error: Option<String>,
}

impl Profile {
    /// What it makes of a message of this client. No policy is asked.
    pub fn trial(
        &self,
        topic: &str,
        payload: Bytes,
        client: Option<ClientId>,
        now: Timestamp,
    ) -> Trial {
        let message = Message {
            publisher: client,
            ..Message::from_cluster(topic.to_owned(), payload, Qos::AtLeastOnce, now)
        };
        let meant = self.interpret(&message, Author::Trusted);
        meant.map_or_else(|| Trial::failed(self.why_not(topic)), Trial::from)
    }

    fn why_not(&self, topic: &str) -> String {
        let patterns = || self.messages.iter().flat_map(|rule| &rule.topics);
        if patterns().any(|pattern| pattern.parts(topic).is_some()) {
            return "the topic matches the profile, but the payload matches no `when` of its rules"
                .to_owned();
        }
        let known: Vec<_> = patterns().map(|pattern| pattern.text.as_str()).collect();
        if known.is_empty() {
            return "the profile maps no messages".to_owned();
        }
        format!(
            "the profile does not match this topic; it matches `{}`",
            known.join("`, `")
        )
    }
}

impl Trial {
    /// Of a message that could not be tried.
    pub fn failed(why: String) -> Self {
        Self {
            error: Some(why),
            ..Self::default()
        }
    }
}

impl From<Interpretation> for Trial {
    fn from(meant: Interpretation) -> Self {
        let object =
            |members: Members| (!members.is_empty()).then(|| Value::from(Json::Object(members)));
        let readings = meant
            .decoded
            .reports
            .iter()
            .flat_map(|report| report.readings.iter());
        Self {
            metrics: readings
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            device: meant.decoded.device,
            event: meant.event.as_ref().map(event),
            presence: meant
                .presence
                .map(|is_online| if is_online { "online" } else { "offline" }),
            shadow: object(meant.shadow).map(|reported| json!({ "reported": reported })),
            registration: object(meant.registration),
            answers: meant.answer.map(|answer| answer.keys).unwrap_or_default(),
            restore: meant.restore,
            error: meant.decoded.error.map(|error| error.to_string()),
        }
    }
}

fn event(part: &Part) -> Value {
    json!({
        "id": part.id,
        "kind": part.kind,
        "at": part.at.map(Timestamp::rfc3339),
        "ended_at": part.ended_at.map(Timestamp::rfc3339),
        "confidence": part.confidence.map(Confidence::get),
        "data": part.data.members(),
    })
}
