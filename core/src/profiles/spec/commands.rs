//! `commands` and `envelope` of a profile.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{object_template, template, text_template};
use crate::{
    ids::Name,
    json::{Json, JsonObject},
    message::{COMMAND_RETENTION, Qos},
    profiles::{
        command::{Body, CommandRule, Desired},
        parameter::{Parameter, ValueType},
        template::{Placeholders, Template},
    },
    resource::{InvalidField, Spec},
};

const COMMANDS_MAX: usize = 64;
const PARAMETERS_MAX: usize = 64;
const VALUES_MAX: usize = 256;
/// The command name is part of execution IDs.
const NAME_BYTES_MAX: usize = 32;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The placeholders available in addition to the parameters.
const BUILT_IN_PLACEHOLDERS: [&str; 6] = [
    "device",
    "request_id",
    "now",
    "seconds",
    "milliseconds",
    "parameters",
];

const FIELDS: [&str; 10] = [
    "description",
    "topic",
    "parameters",
    "payload",
    "text",
    "desired",
    "answer",
    "timeout",
    "qos",
    "queue",
];

const PARAMETER_FIELDS: [&str; 9] = [
    "description",
    "type",
    "values",
    "aliases",
    "min",
    "max",
    "default",
    "optional",
    "needed_if",
];

const TYPES: [(&str, ValueType); 6] = [
    ("text", ValueType::Text),
    ("integer", ValueType::Integer),
    ("number", ValueType::Number),
    ("boolean", ValueType::Boolean),
    ("list", ValueType::List),
    ("object", ValueType::Object),
];

pub(crate) fn read(profile: &Spec<'_>) -> Result<BTreeMap<Name, CommandRule>, InvalidField> {
    let envelope = object_template(profile, "envelope", &vocabulary(&[]))?.map(Arc::new);
    let all = parse_named_objects(profile, "commands", COMMANDS_MAX, |name, spec| {
        Ok((name.clone(), command(spec, envelope.as_ref())?))
    })?;
    Ok(all.into_iter().collect())
}

/// Parses each field of an object with `read`.
fn parse_named_objects<T>(
    parent: &Spec<'_>,
    member: &str,
    most: usize,
    read: impl Fn(&Name, &Spec<'_>) -> Result<T, InvalidField>,
) -> Result<Vec<T>, InvalidField> {
    let Some(all) = parent.object(member)? else {
        return Ok(Vec::new());
    };
    if all.fields().len() > most {
        return Err(parent.error(member, format!("has more than {most} fields")));
    }
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let each = all.fields().iter().map(|(key, _)| {
        let name = Name::parse(key).ok();
        let name = name.filter(|_| key.len() <= NAME_BYTES_MAX && key.bytes().all(fits));
        let wrong = || {
            all.error(
                key,
                format!("a name must have 1 to {NAME_BYTES_MAX} characters of a-z A-Z 0-9 _ -"),
            )
        };
        read(&name.ok_or_else(wrong)?, &all.required(key, Spec::object)?)
    });
    each.collect()
}

fn vocabulary(parameters: &[Parameter]) -> Placeholders {
    let own = parameters.iter().map(|one| one.name.clone());
    Placeholders {
        names: own
            .chain(BUILT_IN_PLACEHOLDERS.map(str::to_owned))
            .collect(),
        has_payload: false,
    }
}

fn command(spec: &Spec<'_>, envelope: Option<&Arc<Template>>) -> Result<CommandRule, InvalidField> {
    spec.deny_unknown_fields(&FIELDS)?;
    let parameters = parse_named_objects(spec, "parameters", PARAMETERS_MAX, parameter)?;
    if let Some(name) = unknown_condition(&parameters) {
        return Err(spec.error(
            "parameters",
            format!("`needed_if` names `{name}`, which is not a parameter of the command"),
        ));
    }
    let known = &vocabulary(&parameters);
    let topic = spec.required("topic", |spec, member| text_template(spec, member, known))?;
    let written = spec.required("topic", Spec::text)?;
    if written.starts_with('$') || written.contains(['+', '#']) || !written.contains("{device") {
        return Err(spec.error(
            "topic",
            "must contain `{device}`, and must not contain a wildcard or begin with `$`",
        ));
    }
    let body = match (
        template(spec, "payload", known)?,
        text_template(spec, "text", known)?,
    ) {
        (None, None) => Body::Empty,
        (None, Some(text)) => Body::Text(text),
        (Some(payload), None) => Body::Json(payload, envelope.cloned()),
        (Some(_), Some(_)) => return Err(spec.error("text", "cannot be combined with `payload`")),
    };
    let timeout = spec.duration("timeout")?.unwrap_or(DEFAULT_TIMEOUT);
    if timeout > COMMAND_RETENTION {
        return Err(spec.error("timeout", "must be at most `7d`"));
    }
    Ok(CommandRule {
        description: spec.text("description")?.map(str::to_owned),
        topic,
        body,
        desired: desired(spec)?,
        answer: text_template(spec, "answer", known)?,
        timeout,
        qos: match spec.integer("qos", 0..=2_u8)? {
            Some(0) => Qos::AtMostOnce,
            Some(2) => Qos::ExactlyOnce,
            Some(_) | None => Qos::AtLeastOnce,
        },
        is_queued: spec.flag("queue")?,
        parameters,
    })
}

fn unknown_condition(parameters: &[Parameter]) -> Option<&str> {
    let conditions = parameters.iter().filter_map(|one| one.needed_if.as_ref());
    let mut named = conditions
        .flat_map(JsonObject::iter)
        .map(|(name, _)| &**name);
    named.find(|name| !parameters.iter().any(|one| one.name == *name))
}

fn desired(spec: &Spec<'_>) -> Result<Option<Desired>, InvalidField> {
    match spec.fields().get("desired") {
        None | Some(Json::Bool(false)) => Ok(None),
        Some(Json::Bool(true)) => Ok(Some(Desired::Top)),
        Some(Json::Text(_)) => {
            let member = spec.text("desired")?;
            Ok(member.map(|member| Desired::Below(member.to_owned())))
        },
        Some(_) => Err(spec.error("desired", "must be `true`, or the name of a shadow field")),
    }
}

fn parameter(name: &Name, spec: &Spec<'_>) -> Result<Parameter, InvalidField> {
    spec.deny_unknown_fields(&PARAMETER_FIELDS)?;
    spec.text("description")?;
    if BUILT_IN_PLACEHOLDERS.contains(&name.as_str()) {
        let place = spec.pointer("");
        let detail = format!("`{{{name}}}` is reserved: rename the parameter");
        return Err(InvalidField::new(place.trim_end_matches('/'), detail));
    }
    let members =
        |member| Ok::<_, InvalidField>(spec.object(member)?.map(|one| one.fields().clone()));
    let always = (!spec.flag("optional")?).then(JsonObject::default);
    let mut parameter = Parameter {
        name: name.to_string(),
        of_type: spec.choice("type", &TYPES)?.unwrap_or(ValueType::Text),
        values: Vec::new(),
        aliases: JsonObject::default(),
        min: bound(spec, "min")?,
        max: bound(spec, "max")?,
        default: None,
        needed_if: members("needed_if")?.or(always),
    };
    let is_number = matches!(parameter.of_type, ValueType::Integer | ValueType::Number);
    if !is_number && (parameter.min.is_some() || parameter.max.is_some()) {
        return Err(spec.error(
            "type",
            "must be `integer` or `number` if `min` or `max` is set",
        ));
    }
    let values = spec.list("values", VALUES_MAX)?.iter();
    let values: Result<_, _> = values.map(|value| parameter.check(value)).collect();
    parameter.values = values.map_err(|why| spec.error("values", why))?;
    let aliases = members("aliases")?.unwrap_or_default();
    let aliases = aliases
        .iter()
        .map(|(word, value)| Ok((Arc::clone(word), parameter.check(value)?)));
    let aliases: Result<_, String> = aliases.collect();
    parameter.aliases = aliases.map_err(|why| spec.error("aliases", why))?;
    let default = spec
        .fields()
        .get("default")
        .map(|value| parameter.check(value));
    parameter.default = default
        .transpose()
        .map_err(|why| spec.error("default", why))?;
    Ok(parameter)
}

fn bound(spec: &Spec<'_>, member: &str) -> Result<Option<f64>, InvalidField> {
    match spec.fields().get(member) {
        None => Ok(None),
        Some(Json::Number(number)) => Ok(Some(number.as_f64())),
        Some(_) => Err(spec.error(member, "must be a number")),
    }
}
