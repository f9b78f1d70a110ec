//! From a command and its parameters to a topic and a payload.

use std::{sync::Arc, time::Duration};

use super::{Parameter, Profile, Template, TextTemplate, template::Scope};
use crate::{
    device::Attributes,
    ids::DeviceId,
    json::{Json, Members, merged, shown},
    message::{Command, Qos},
    spelling::nearest,
    time::Timestamp,
    topic::{Limits, check_name},
};

/// How the execution id and the request id begin of a command that sends desired state again.
pub const RESTORE: &str = "restore_";

/// What a device gets.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Body {
    Empty,
    Text(TextTemplate),
    /// With the members that all commands of the profile have.
    Json(Template, Option<Arc<Template>>),
}

/// Where in `desired` of the classic shadow the parameters of a command are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Desired {
    Top,
    Below(String),
}

/// One command of a profile.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandRule {
    /// What it does, for people.
    pub description: Option<String>,
    pub(crate) topic: TextTemplate,
    pub(crate) body: Body,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) desired: Option<Desired>,
    pub(crate) answer: Option<TextTemplate>,
    /// How long it is worth delivering, and its answer is waited for.
    pub(crate) timeout: Duration,
    pub(crate) qos: Qos,
    /// Whether it waits for a device that is offline.
    pub(crate) is_queued: bool,
}

/// A command as its device gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// Where.
    pub topic: String,
    /// What.
    pub payload: String,
    /// The [key](super::Answer::keys) of its answer, if there will be one.
    pub answer: Option<String>,
}

impl CommandRule {
    /// Its parameters, each with what it has to be and with its default.
    pub fn parameters(&self) -> impl Iterator<Item = (&str, String, Option<&Json>)> {
        let all = self.parameters.iter();
        all.map(|one| (one.name.as_str(), one.expected(), one.default.as_ref()))
    }

    /// Parameters as the device knows them.
    pub fn check(&self, given: &Members) -> Result<Members, String> {
        let given = given.iter().filter(|(_, value)| **value != Json::Null);
        let checked = given.map(|(name, value)| {
            let known = self.parameters.iter().find(|one| *one.name == **name);
            let known = known.ok_or_else(|| self.unknown(name))?;
            Ok((Arc::clone(name), known.check(value)?))
        });
        checked.collect()
    }

    fn unknown(&self, name: &str) -> String {
        let names: Vec<_> = self
            .parameters
            .iter()
            .map(|one| one.name.as_str())
            .collect();
        let meant = match nearest(name, names.iter().copied()) {
            Some(word) => format!("did you mean `{word}`?"),
            None if names.is_empty() => "it has no parameters".to_owned(),
            None => format!("expected one of {}", names.join(", ")),
        };
        format!("the command has no parameter `{}`; {meant}", shown(name))
    }

    /// Whether its parameters are kept as desired state.
    pub const fn is_desired_state(&self) -> bool {
        self.desired.is_some()
    }

    /// What was ordered before, out of `desired` of the classic shadow. Anybody may write there: what does not fit is left out.
    pub fn stored(&self, desired: &Members) -> Members {
        let place = match &self.desired {
            None => None,
            Some(Desired::Top) => Some(desired),
            Some(Desired::Below(member)) => desired.get(member).and_then(Json::members),
        };
        let stored = self.parameters.iter().filter_map(|one| {
            let value = one.check(place?.get(&one.name)?).ok()?;
            Some((Arc::from(one.name.as_str()), value))
        });
        stored.collect()
    }

    /// The same, with defaults for what was never ordered.
    pub fn effective(&self, desired: &Members) -> Members {
        let defaults = self.parameters.iter();
        let defaults =
            defaults.filter_map(|one| Some((Arc::from(one.name.as_str()), one.default.clone()?)));
        merged(&defaults.collect(), &self.stored(desired))
    }

    /// The merge patch of `desired` that keeps these parameters, if the command keeps any.
    pub(crate) fn patch(&self, checked: &Members) -> Option<Members> {
        let place = self.desired.as_ref().filter(|_| !checked.is_empty())?;
        Some(match place {
            Desired::Top => checked.clone(),
            Desired::Below(member) => {
                let below = (Arc::from(member.as_str()), Json::Object(checked.clone()));
                std::iter::once(below).collect()
            },
        })
    }

    /// All parameters: the [checked](Self::check) ones over the [effective](Self::effective) ones.
    pub fn complete(&self, checked: &Members, desired: &Members) -> Result<Members, String> {
        let all = merged(&self.effective(desired), checked);
        let mut parameters = self.parameters.iter();
        match parameters.find(|one| all.get(&one.name).is_none() && one.is_needed(&all)) {
            Some(one) => Err(format!("`{}` is required: {}", one.name, one.expected())),
            None => Ok(all),
        }
    }
}

impl Profile {
    /// The command of this name, or why there is none.
    pub fn find_command(&self, name: &str) -> Result<&CommandRule, String> {
        self.command(name).ok_or_else(|| {
            let names: Vec<_> = self.commands().map(|(name, _)| name.as_str()).collect();
            let (profile, names) = (&self.name, names.join(", "));
            format!(
                "the profile `{profile}` has no command `{}`; expected one of {names}",
                shown(name)
            )
        })
    }

    /// What is published for a command with [all its parameters](CommandRule::complete).
    pub fn render(
        &self,
        rule: &CommandRule,
        (device, said): (&DeviceId, &Attributes),
        parameters: &Members,
        request_id: &str,
        now: Timestamp,
    ) -> Result<Published, String> {
        let mut names = parameters.clone();
        let text = |text: &str| Json::Text(text.into());
        names.insert("parameters", Json::Object(parameters.clone()));
        names.insert("device", text(self.naming.name(device)));
        names.insert("request_id", text(request_id));
        names.insert("now", text(&now.rfc3339()));
        names.insert("seconds", now.seconds().into());
        names.insert("milliseconds", now.millis().into());
        let scope = Scope {
            names: &names,
            payload: &Json::Null,
        };
        let mut in_topic = names.clone();
        in_topic.insert("device", text(self.topic_name(device, said)));
        let topic = rule.topic.topic(Scope {
            names: &in_topic,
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
        Ok(Published {
            topic,
            payload,
            answer: rule.answer.as_ref().and_then(|key| key.text(scope)),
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
                    .unwrap_or_else(|| Json::Object(Members::default()));
                if let Json::Object(own) = &mut body {
                    *own = merged(&Template::members(envelope.as_deref(), scope), own);
                }
                body.to_text()
            },
        }
    }
}
