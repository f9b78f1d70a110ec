//! Renders a command and its parameters into a topic and a payload.

use std::{sync::Arc, time::Duration};

use super::{Parameter, Profile, Template, TextTemplate, template::Scope};
use crate::{
    device::Attributes,
    ids::DeviceId,
    json::{Json, JsonObject, apply_merge_patch, truncate_for_display},
    message::{Command, Qos},
    spelling::nearest,
    time::Timestamp,
    topic::{Limits, check_name},
};

/// The prefix of the execution ID and request ID of a command that resends desired state.
pub const RESTORE_ID_PREFIX: &str = "restore_";

/// The payload template of a command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Body {
    Empty,
    Text(TextTemplate),
    /// A JSON template, and the envelope that all commands of the profile share.
    Json(Template, Option<Arc<Template>>),
}

/// The location of a command's parameters in the classic shadow's `desired` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Desired {
    Top,
    Below(String),
}

/// One command of a profile.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandRule {
    pub description: Option<String>,
    pub(crate) topic: TextTemplate,
    pub(crate) body: Body,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) desired: Option<Desired>,
    pub(crate) response_key: Option<TextTemplate>,
    /// Both the message expiry and the response timeout.
    pub(crate) timeout: Duration,
    pub(crate) qos: Qos,
    /// The command waits for an offline device.
    pub(crate) is_queued: bool,
}

/// A rendered command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandMessage {
    pub topic: String,
    pub payload: String,
    /// The key of the expected `CommandResponse`, if any.
    pub response_key: Option<String>,
}

impl CommandRule {
    /// Returns each parameter's name, expected values and default.
    pub fn parameters(&self) -> impl Iterator<Item = (&str, String, Option<&Json>)> {
        let parameters = self.parameters.iter();
        parameters.map(|parameter| {
            (
                parameter.name.as_str(),
                parameter.describe_expected(),
                parameter.default.as_ref(),
            )
        })
    }

    /// Validates parameters and converts them to the device's representation.
    pub fn check(&self, arguments: &JsonObject) -> Result<JsonObject, String> {
        let arguments = arguments.iter().filter(|(_, value)| **value != Json::Null);
        let checked = arguments.map(|(name, value)| {
            let declaration = self
                .parameters
                .iter()
                .find(|parameter| *parameter.name == **name);
            let declaration = declaration.ok_or_else(|| self.unknown_parameter_message(name))?;
            Ok((Arc::clone(name), declaration.check(value)?))
        });
        checked.collect()
    }

    fn unknown_parameter_message(&self, name: &str) -> String {
        let names: Vec<_> = self
            .parameters
            .iter()
            .map(|parameter| parameter.name.as_str())
            .collect();
        let hint = match nearest(name, names.iter().copied()) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None if names.is_empty() => "it has no parameters".to_owned(),
            None => format!("expected one of {}", names.join(", ")),
        };

        format!(
            "the command has no parameter `{}`; {hint}",
            truncate_for_display(name)
        )
    }

    /// Whether its parameters are kept as desired state.
    pub const fn is_desired_state(&self) -> bool {
        self.desired.is_some()
    }

    /// Returns the parameters stored in the classic shadow's `desired` section. Skips invalid
    /// values, because other clients can write there.
    pub fn stored_values(&self, desired: &JsonObject) -> JsonObject {
        let section = match &self.desired {
            None => None,
            Some(Desired::Top) => Some(desired),
            Some(Desired::Below(field)) => desired.get(field).and_then(Json::as_object),
        };
        let stored = self.parameters.iter().filter_map(|parameter| {
            let value = parameter.check(section?.get(&parameter.name)?).ok()?;
            Some((Arc::from(parameter.name.as_str()), value))
        });
        stored.collect()
    }

    /// Returns the stored parameters merged over the defaults.
    pub fn effective_values(&self, desired: &JsonObject) -> JsonObject {
        let defaults = self.parameters.iter();
        let defaults = defaults.filter_map(|parameter| {
            Some((
                Arc::from(parameter.name.as_str()),
                parameter.default.clone()?,
            ))
        });
        apply_merge_patch(&defaults.collect(), &self.stored_values(desired))
    }

    /// Returns the defaults of the parameters that are stored in `before`, but not in `after`.
    fn removed_defaults(&self, before: &JsonObject, after: &JsonObject) -> JsonObject {
        let before = self.stored_values(before);
        let after = self.stored_values(after);
        let defaults = self.parameters.iter().filter_map(|parameter| {
            let name = parameter.name.as_str();
            let is_removed = before.get(name).is_some() && after.get(name).is_none();
            let default = parameter.default.clone().filter(|_| is_removed)?;
            Some((Arc::from(name), default))
        });
        defaults.collect()
    }

    /// Returns the arguments of the command that delivers a change of `desired`, or `None` if there
    /// is nothing to send. If no stored value remains, the arguments store the defaults, because
    /// `restore` skips a command without stored values.
    pub fn arguments_for_change(
        &self,
        before: &JsonObject,
        after: &JsonObject,
    ) -> Option<JsonObject> {
        let stored = self.stored_values(after);
        let is_complete = self.complete(&JsonObject::default(), after).is_ok();
        if !is_complete || stored == self.stored_values(before) {
            return None;
        }
        if stored.is_empty() {
            return Some(self.removed_defaults(before, after))
                .filter(|defaults| !defaults.is_empty());
        }
        Some(JsonObject::default())
    }

    /// Returns the merge patch that stores these parameters in `desired`, if the command stores
    /// any.
    pub(crate) fn patch(&self, arguments: &JsonObject) -> Option<JsonObject> {
        let target = self.desired.as_ref().filter(|_| !arguments.is_empty())?;
        Some(match target {
            Desired::Top => arguments.clone(),
            Desired::Below(field) => {
                let entry = (Arc::from(field.as_str()), Json::Object(arguments.clone()));
                std::iter::once(entry).collect()
            },
        })
    }

    /// All parameters: the [checked](Self::check) ones over the [effective](Self::effective_values) ones.
    pub fn complete(
        &self,
        arguments: &JsonObject,
        desired: &JsonObject,
    ) -> Result<JsonObject, String> {
        let values = apply_merge_patch(&self.effective_values(desired), arguments);
        let mut parameters = self.parameters.iter();
        match parameters.find(|parameter| {
            values.get(&parameter.name).is_none() && parameter.is_required(&values)
        }) {
            Some(parameter) => Err(format!(
                "`{}` is required: {}",
                parameter.name,
                parameter.describe_expected()
            )),
            None => Ok(values),
        }
    }
}

impl Profile {
    /// Adds to `after` the default of each parameter that only `before` stores.
    pub fn reset_removed(&self, before: &JsonObject, mut after: JsonObject) -> JsonObject {
        for (_, rule) in self.commands() {
            if let Some(patch) = rule.patch(&rule.removed_defaults(before, &after)) {
                after = apply_merge_patch(&after, &patch);
            }
        }
        after
    }

    /// Finds a command. The error lists the available ones.
    pub fn find_command(&self, name: &str) -> Result<&CommandRule, String> {
        self.command(name).ok_or_else(|| {
            let names: Vec<_> = self.commands().map(|(name, _)| name.as_str()).collect();
            let profile = &self.name;
            let names = names.join(", ");
            format!(
                "the profile `{profile}` has no command `{}`; expected one of {names}",
                truncate_for_display(name)
            )
        })
    }

    /// Renders a command with [all its parameters](CommandRule::complete).
    pub fn render(
        &self,
        rule: &CommandRule,
        device: &DeviceId,
        attributes: &Attributes,
        parameters: &JsonObject,
        request_id: &str,
        now: Timestamp,
    ) -> Result<CommandMessage, String> {
        let name = self.naming_rule.unescaped(device).ok_or_else(|| {
            format!("no device name maps to the ID `{device}`: check its `:XX` escapes")
        })?;

        let mut variables = parameters.clone();
        let text = |text: &str| Json::Text(text.into());
        variables.insert("parameters", Json::Object(parameters.clone()));
        variables.insert("device", text(&name));
        variables.insert("request_id", text(request_id));
        variables.insert("now", text(&now.rfc3339()));
        variables.insert("seconds", now.seconds().into());
        variables.insert("milliseconds", now.millis().into());
        let scope = Scope {
            variables: &variables,
            payload: &Json::Null,
        };

        let mut topic_variables = variables.clone();
        if !self.naming_rule.escapes {
            topic_variables.insert("device", text(self.topic_name(device, attributes)));
        }
        let topic = rule.topic.topic(Scope {
            variables: &topic_variables,
            ..scope
        })?;
        check_name(&topic, &Limits::default()).map_err(|error| error.to_string())?;

        let payload = rule.body.text(scope);
        if payload.len() > Command::BYTES_MAX {
            return Err(format!(
                "the payload would have more than {} bytes",
                Command::BYTES_MAX
            ));
        }
        Ok(CommandMessage {
            topic,
            payload,
            response_key: rule.response_key.as_ref().and_then(|key| key.text(scope)),
        })
    }
}

impl Body {
    fn text(&self, scope: Scope<'_>) -> String {
        match self {
            Self::Empty => String::new(),
            Self::Text(text) => text.text(scope).unwrap_or_default(),
            Self::Json(body, envelope) => {
                let mut body = body
                    .value(scope)
                    .unwrap_or_else(|| Json::Object(JsonObject::default()));
                if let Json::Object(fields) = &mut body {
                    *fields = apply_merge_patch(
                        &Template::render_object(envelope.as_deref(), scope),
                        fields,
                    );
                }
                body.to_text()
            },
        }
    }
}
