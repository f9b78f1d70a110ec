//! Rules: SQL statements that filter and reshape messages, and the actions that receive their results.

pub mod aws;
mod dates;
mod evaluate;
mod functions;
mod number;
mod parser;
mod payload;
mod syntax;
#[cfg(test)]
mod tests;
mod value;
mod wanted;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::json;

pub use self::evaluate::{Environment, Input};
use self::{
    syntax::{Select, Template},
    wanted::WantedFields,
};
use crate::{
    ids::Name,
    json::JsonObject,
    message::{Message, Qos},
    policy::client_may_publish,
    resource::{InvalidField, Kind, ResourceRef, Spec},
    topic::{Filter, Limits, check_name},
};

pub const SQL_VERSION: &str = "2016-03-23";
pub(crate) const RULES_MAX: usize = 2_000;
const ACTIONS_MAX: usize = 10;
const SQL_BYTES_MAX: usize = 16 << 10;

#[derive(Debug)]
pub struct Rule {
    select: Select,
    /// The fields that the statement and the topics of `actions` read.
    wanted: WantedFields,
    /// `None` if only basic ingest triggers the rule.
    pub filter: Option<Filter>,
    pub actions: Vec<Action>,
    pub error_action: Option<Action>,
    pub is_disabled: bool,
}

#[derive(Debug)]
pub struct Action {
    /// `None` republishes the result.
    pub sink: Option<Name>,
    /// `None` keeps the topic of the message.
    topic: Option<Template>,
    /// The topic was written with a leading `$`. A placeholder alone cannot reach a reserved topic.
    is_reserved: bool,
    pub qos: Qos,
}

impl Rule {
    pub fn from_spec(spec: &JsonObject) -> Result<Self, InvalidField> {
        let spec = Spec::new(spec);
        spec.deny_unknown_fields(&["description", "sql", "actions", "error_action", "disabled"])?;
        spec.text("description")?;
        let sql = spec.required("sql", |spec, field| spec.text_up_to(field, SQL_BYTES_MAX))?;
        let (select, filter) = parser::statement(sql).map_err(|error| spec.error("sql", error))?;
        let actions: Vec<_> = spec
            .objects("actions", ACTIONS_MAX)?
            .iter()
            .map(Action::read)
            .collect::<Result<_, _>>()?;
        let topics = actions.iter().filter_map(|action| action.topic.as_ref());
        Ok(Self {
            wanted: WantedFields::of_select(&select)
                | WantedFields::of_all(topics.flat_map(|topic| &topic.0)),
            select,
            filter,
            actions,
            error_action: spec
                .object("error_action")?
                .as_ref()
                .map(Action::read)
                .transpose()?,
            is_disabled: spec.flag("disabled")?,
        })
    }

    /// Returns the payload for the actions, or `None` if the `WHERE` clause is not true.
    pub fn evaluate<'a>(&'a self, input: &Input<'a>) -> Result<Option<Bytes>, String> {
        input.select(&self.select)
    }

    /// Whether an action can publish to the topics of shadows and jobs.
    pub(crate) fn writes_reserved_topics(&self) -> bool {
        self.actions
            .iter()
            .chain(&self.error_action)
            .any(|action| action.is_reserved)
    }
}

impl Input<'_> {
    /// Parses the payload faster, but is then valid only for these rules and their `actions`.
    #[must_use]
    pub fn only_for<'r>(mut self, rules: impl Iterator<Item = &'r Rule>) -> Self {
        self.wanted = rules.fold(WantedFields::NONE, |wanted, rule| wanted | rule.wanted);
        self
    }
}

impl Action {
    fn read(spec: &Spec<'_>) -> Result<Self, InvalidField> {
        spec.deny_unknown_fields(&["type", "topic", "qos", "sink", "aws"])?;
        spec.object("aws")?;
        let (sink, topic) = (spec.name("sink")?, spec.text("topic")?);
        match spec.required("type", Spec::text)? {
            "republish" if topic.is_none() => return Err(spec.error("topic", "is required")),
            "republish" if sink.is_some() => {
                return Err(spec.error("sink", "needs the type `sink`"));
            },
            "sink" if sink.is_none() => return Err(spec.error("sink", "is required")),
            "republish" | "sink" => {},
            other => {
                return Err(spec.error(
                    "type",
                    format!("the action `{other}` is not supported: use republish or sink"),
                ));
            },
        }
        // AWS writes a reserved topic as `$$aws/…`.
        let topic = topic.map(|text| {
            text.strip_prefix('$')
                .filter(|rest| rest.starts_with('$') && !rest.starts_with("${"))
                .unwrap_or(text)
        });
        let action = Self {
            sink,
            topic: topic
                .map(parser::template)
                .transpose()
                .map_err(|error| spec.error("topic", error))?,
            is_reserved: topic.is_some_and(|text| text.starts_with('$') && !text.starts_with("${")),
            qos: if spec.integer("qos", 0..=1_u8)? == Some(1) {
                Qos::AtLeastOnce
            } else {
                Qos::AtMostOnce
            },
        };
        if let Some(constant) = topic.filter(|text| !text.contains("${")) {
            action
                .check_topic(constant)
                .map_err(|error| spec.error("topic", error))?;
        }
        Ok(action)
    }

    /// Returns the topic of the result. Its placeholders read the original message.
    pub fn topic<'a>(&'a self, input: &Input<'a>) -> Result<String, String> {
        let Some(template) = &self.topic else {
            return Ok(input.message.topic.clone());
        };
        let topic = input.fill(template)?;
        self.check_topic(&topic).map(|()| topic)
    }

    fn check_topic(&self, topic: &str) -> Result<(), String> {
        check_name(topic, &Limits::default()).map_err(|error| error.to_string())?;
        if topic.starts_with('$') && !(self.is_reserved && client_may_publish(topic)) {
            return Err(format!("the topic `{topic}` is reserved"));
        }
        Ok(())
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    let rule = Rule::from_spec(spec.fields())?;
    let actions = rule
        .actions
        .into_iter()
        .enumerate()
        .map(|(index, action)| (format!("actions/{index}"), action));
    let all = actions.chain(
        rule.error_action
            .map(|action| ("error_action".to_owned(), action)),
    );
    Ok(all
        .filter_map(|(path, action)| {
            Some(ResourceRef {
                kind: Kind::Sink,
                name: action.sink?,
                pointer: format!("/spec/{path}/sink"),
            })
        })
        .collect())
}

/// A failed action or statement, in the format of AWS.
#[derive(Clone, Debug, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    pub failed_action: &'static str,
    pub failed_resource: String,
    pub error_message: String,
}

/// Builds the payload for a rule's error action.
pub fn error_payload(rule: &Name, message: &Message, failures: &[Failure]) -> Bytes {
    let document = json!({
        "ruleName": rule,
        "topic": message.topic,
        "clientId": message.publisher,
        "base64OriginalPayload": STANDARD.encode(&message.payload),
        "failures": failures,
    });
    document.to_string().into()
}

/// Formats random bits as a version 4 UUID.
pub fn uuid(bits: u128) -> String {
    let part = |shift: u32, width: u32| (bits >> shift) & ((1 << width) - 1);
    format!(
        "{:08x}-{:04x}-4{:03x}-{:04x}-{:012x}",
        part(96, 32),
        part(80, 16),
        part(64, 12),
        part(48, 14) | 0x8000,
        part(0, 48)
    )
}
