//! `commands` and `envelope` of a profile.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{object_template, template, text_template};
use crate::{
    ids::Name,
    json::{Json, Members},
    message::{COMMAND_RETENTION, Qos},
    profiles::{
        command::{Body, CommandRule, Desired},
        parameter::{Parameter, ValueType},
        template::{Template, Vocabulary},
    },
    resource::{Fault, Spec},
};

const COMMANDS_MAX: usize = 64;
const PARAMETERS_MAX: usize = 64;
const VALUES_MAX: usize = 256;
/// It is a part of execution ids.
const NAME_BYTES_MAX: usize = 32;
const USUAL_TIMEOUT: Duration = Duration::from_secs(30);

/// What templates may name beside the parameters.
const NAMES: [&str; 6] = [
    "device",
    "request_id",
    "now",
    "seconds",
    "milliseconds",
    "parameters",
];

const MEMBERS: [&str; 10] = [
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

const OF_PARAMETER: [&str; 9] = [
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

pub(crate) fn read(profile: &Spec<'_>) -> Result<BTreeMap<Name, CommandRule>, Fault> {
    let envelope = object_template(profile, "envelope", &vocabulary(&[]))?.map(Arc::new);
    let all = named(profile, "commands", COMMANDS_MAX, |name, spec| {
        Ok((name.clone(), command(spec, envelope.as_ref())?))
    })?;
    Ok(all.into_iter().collect())
}

/// What `read` makes of each member of an object.
fn named<T>(
    parent: &Spec<'_>,
    member: &str,
    most: usize,
    read: impl Fn(&Name, &Spec<'_>) -> Result<T, Fault>,
) -> Result<Vec<T>, Fault> {
    let Some(all) = parent.object(member)? else {
        return Ok(Vec::new());
    };
    if all.members().len() > most {
        return Err(parent.fault(member, format!("has more than {most} fields")));
    }
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let each = all.members().iter().map(|(key, _)| {
        let name = Name::parse(key).ok();
        let name = name.filter(|_| key.len() <= NAME_BYTES_MAX && key.bytes().all(fits));
        let wrong = || {
            all.fault(
                key,
                format!("a name must have 1 to {NAME_BYTES_MAX} characters of a-z A-Z 0-9 _ -"),
            )
        };
        read(&name.ok_or_else(wrong)?, &all.needed(key, Spec::object)?)
    });
    each.collect()
}

fn vocabulary(parameters: &[Parameter]) -> Vocabulary {
    let own = parameters.iter().map(|one| one.name.clone());
    Vocabulary {
        names: own.chain(NAMES.map(str::to_owned)).collect(),
        has_payload: false,
    }
}

fn command(spec: &Spec<'_>, envelope: Option<&Arc<Template>>) -> Result<CommandRule, Fault> {
    spec.only(&MEMBERS)?;
    let parameters = named(spec, "parameters", PARAMETERS_MAX, parameter)?;
    if let Some(name) = unknown_condition(&parameters) {
        return Err(spec.fault(
            "parameters",
            format!("`needed_if` names `{name}`, which is not a parameter of the command"),
        ));
    }
    let known = &vocabulary(&parameters);
    let topic = spec.needed("topic", |spec, member| text_template(spec, member, known))?;
    let written = spec.needed("topic", Spec::text)?;
    if written.starts_with('$') || written.contains(['+', '#']) || !written.contains("{device") {
        return Err(spec.fault(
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
        (Some(_), Some(_)) => return Err(spec.fault("text", "cannot be combined with `payload`")),
    };
    let timeout = spec.span("timeout")?.unwrap_or(USUAL_TIMEOUT);
    if timeout > COMMAND_RETENTION {
        return Err(spec.fault("timeout", "must be at most `7d`"));
    }
    Ok(CommandRule {
        description: spec.text("description")?.map(str::to_owned),
        topic,
        body,
        desired: desired(spec)?,
        answer: text_template(spec, "answer", known)?,
        timeout,
        qos: match spec.whole("qos", 0..=2_u8)? {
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
    let mut named = conditions.flat_map(Members::iter).map(|(name, _)| &**name);
    named.find(|name| !parameters.iter().any(|one| one.name == *name))
}

fn desired(spec: &Spec<'_>) -> Result<Option<Desired>, Fault> {
    match spec.members().get("desired") {
        None | Some(Json::Bool(false)) => Ok(None),
        Some(Json::Bool(true)) => Ok(Some(Desired::Top)),
        Some(Json::Text(_)) => {
            let member = spec.text("desired")?;
            Ok(member.map(|member| Desired::Below(member.to_owned())))
        },
        Some(_) => Err(spec.fault("desired", "must be `true`, or the name of a shadow field")),
    }
}

fn parameter(name: &Name, spec: &Spec<'_>) -> Result<Parameter, Fault> {
    spec.only(&OF_PARAMETER)?;
    spec.text("description")?;
    if NAMES.contains(&name.as_str()) {
        let place = spec.pointer("");
        let detail = format!("`{{{name}}}` is reserved: rename the parameter");
        return Err(Fault::new(place.trim_end_matches('/'), detail));
    }
    let members = |member| Ok::<_, Fault>(spec.object(member)?.map(|one| one.members().clone()));
    let always = (!spec.flag("optional")?).then(Members::default);
    let mut parameter = Parameter {
        name: name.to_string(),
        of_type: spec.choice("type", &TYPES)?.unwrap_or(ValueType::Text),
        values: Vec::new(),
        aliases: Members::default(),
        min: bound(spec, "min")?,
        max: bound(spec, "max")?,
        default: None,
        needed_if: members("needed_if")?.or(always),
    };
    let is_number = matches!(parameter.of_type, ValueType::Integer | ValueType::Number);
    if !is_number && (parameter.min.is_some() || parameter.max.is_some()) {
        return Err(spec.fault(
            "type",
            "must be `integer` or `number` if `min` or `max` is set",
        ));
    }
    let values = spec.list("values", VALUES_MAX)?.iter();
    let values: Result<_, _> = values.map(|value| parameter.check(value)).collect();
    parameter.values = values.map_err(|why| spec.fault("values", why))?;
    let aliases = members("aliases")?.unwrap_or_default();
    let aliases = aliases
        .iter()
        .map(|(word, value)| Ok((Arc::clone(word), parameter.check(value)?)));
    let aliases: Result<_, String> = aliases.collect();
    parameter.aliases = aliases.map_err(|why| spec.fault("aliases", why))?;
    let default = spec
        .members()
        .get("default")
        .map(|value| parameter.check(value));
    parameter.default = default
        .transpose()
        .map_err(|why| spec.fault("default", why))?;
    Ok(parameter)
}

fn bound(spec: &Spec<'_>, member: &str) -> Result<Option<f64>, Fault> {
    match spec.members().get(member) {
        None => Ok(None),
        Some(Json::Number(number)) => Ok(Some(number.as_f64())),
        Some(_) => Err(spec.fault(member, "must be a number")),
    }
}
