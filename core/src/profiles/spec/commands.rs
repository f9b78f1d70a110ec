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
    let envelope = object_template(profile, "envelope", &command_placeholders(&[]))?.map(Arc::new);
    let commands = parse_named_objects(profile, "commands", COMMANDS_MAX, |name, spec| {
        Ok((name.clone(), command(spec, envelope.as_ref())?))
    })?;
    Ok(commands.into_iter().collect())
}

/// Parses each field of an object with `read`.
fn parse_named_objects<T>(
    parent: &Spec<'_>,
    field: &str,
    limit: usize,
    read: impl Fn(&Name, &Spec<'_>) -> Result<T, InvalidField>,
) -> Result<Vec<T>, InvalidField> {
    let Some(objects) = parent.object(field)? else {
        return Ok(Vec::new());
    };
    if objects.fields().len() > limit {
        return Err(parent.error(field, format!("has more than {limit} fields")));
    }

    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let parsed = objects.fields().iter().map(|(key, _)| {
        let name = Name::parse(key).ok();
        let name = name.filter(|_| key.len() <= NAME_BYTES_MAX && key.bytes().all(is_allowed));
        let invalid_name = || {
            objects.error(
                key,
                format!("a name must have 1 to {NAME_BYTES_MAX} characters of a-z A-Z 0-9 _ -"),
            )
        };
        read(
            &name.ok_or_else(invalid_name)?,
            &objects.required(key, Spec::object)?,
        )
    });
    parsed.collect()
}

fn command_placeholders(parameters: &[Parameter]) -> Placeholders {
    let parameter_names = parameters.iter().map(|parameter| parameter.name.clone());
    Placeholders {
        names: parameter_names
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

    let placeholders = &command_placeholders(&parameters);
    let topic = spec.required("topic", |spec, field| {
        text_template(spec, field, placeholders)
    })?;
    let topic_text = spec.required("topic", Spec::text)?;
    if topic_text.starts_with('$')
        || topic_text.contains(['+', '#'])
        || !topic_text.contains("{device")
    {
        return Err(spec.error(
            "topic",
            "must contain `{device}`, and must not contain a wildcard or begin with `$`",
        ));
    }

    let body = match (
        template(spec, "payload", placeholders)?,
        text_template(spec, "text", placeholders)?,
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
        response_key: text_template(spec, "answer", placeholders)?,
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
    let conditions = parameters
        .iter()
        .filter_map(|parameter| parameter.required_if.as_ref());
    let mut names = conditions
        .flat_map(JsonObject::iter)
        .map(|(name, _)| &**name);
    names.find(|name| !parameters.iter().any(|parameter| parameter.name == *name))
}

fn desired(spec: &Spec<'_>) -> Result<Option<Desired>, InvalidField> {
    match spec.fields().get("desired") {
        None | Some(Json::Bool(false)) => Ok(None),
        Some(Json::Bool(true)) => Ok(Some(Desired::Top)),
        Some(Json::Text(_)) => {
            let field = spec.text("desired")?;
            Ok(field.map(|field| Desired::Below(field.to_owned())))
        },
        Some(_) => Err(spec.error("desired", "must be `true`, or the name of a shadow field")),
    }
}

fn parameter(name: &Name, spec: &Spec<'_>) -> Result<Parameter, InvalidField> {
    spec.deny_unknown_fields(&PARAMETER_FIELDS)?;
    spec.text("description")?;
    if BUILT_IN_PLACEHOLDERS.contains(&name.as_str()) {
        let pointer = spec.pointer("");
        let detail = format!("`{{{name}}}` is reserved: rename the parameter");
        return Err(InvalidField::new(pointer.trim_end_matches('/'), detail));
    }

    let fields_of =
        |field| Ok::<_, InvalidField>(spec.object(field)?.map(|object| object.fields().clone()));
    let always_required = (!spec.flag("optional")?).then(JsonObject::default);
    let mut parameter = Parameter {
        name: name.to_string(),
        value_type: spec.choice("type", &TYPES)?.unwrap_or(ValueType::Text),
        values: Vec::new(),
        aliases: JsonObject::default(),
        min: read_bound(spec, "min")?,
        max: read_bound(spec, "max")?,
        default: None,
        required_if: fields_of("needed_if")?.or(always_required),
    };

    let is_number = matches!(parameter.value_type, ValueType::Integer | ValueType::Number);
    if !is_number && (parameter.min.is_some() || parameter.max.is_some()) {
        return Err(spec.error(
            "type",
            "must be `integer` or `number` if `min` or `max` is set",
        ));
    }

    let values = spec.list("values", VALUES_MAX)?.iter();
    let values: Result<_, _> = values.map(|value| parameter.check(value)).collect();
    parameter.values = values.map_err(|reason| spec.error("values", reason))?;

    let aliases = fields_of("aliases")?.unwrap_or_default();
    let aliases = aliases
        .iter()
        .map(|(alias, value)| Ok((Arc::clone(alias), parameter.check(value)?)));
    let aliases: Result<_, String> = aliases.collect();
    parameter.aliases = aliases.map_err(|reason| spec.error("aliases", reason))?;

    let default = spec
        .fields()
        .get("default")
        .map(|value| parameter.check(value));
    parameter.default = default
        .transpose()
        .map_err(|reason| spec.error("default", reason))?;
    Ok(parameter)
}

fn read_bound(spec: &Spec<'_>, field: &str) -> Result<Option<f64>, InvalidField> {
    match spec.fields().get(field) {
        None => Ok(None),
        Some(Json::Number(number)) => Ok(Some(number.as_f64())),
        Some(_) => Err(spec.error(field, "must be a number")),
    }
}
