//! The built-in functions. An argument that cannot be converted makes the result `Undefined`.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bigdecimal::RoundingMode;
use sha2::Digest as _;

use super::{
    SQL_VERSION,
    budget::{Budget, STEP_COST},
    dates,
    evaluate::Input,
    number::{Arithmetic, Number},
    regex::Regex,
    uuid,
    value::{CONTAINER_BYTES, Value, copy_bytes},
    wanted::WantedFields,
};
use crate::spelling::nearest;

pub(super) type Function = for<'a> fn(&Call<'_, 'a>) -> Option<Value<'a>>;

pub(super) const NOT: Function = |c| Some(Value::Bool(!c.value(0)?.to_bool()?));
pub(super) const EXISTS: Function = |c| {
    Some(Value::Bool(c.value(0).is_some_and(|value| {
        value.items().is_none_or(|items| !items.is_empty())
    })))
};
/// The operand of `IN (x)`, where `x` is an array or the only item of a list.
pub(super) const LIST: Function = |c| {
    let value = c.value(0)?.clone();
    Some(if value.items().is_some() {
        value
    } else {
        Value::array([value])
    })
};

const UNSUPPORTED: [&str; 5] = [
    "aws_lambda",
    "get_dynamodb",
    "get_registry_data",
    "get_secret",
    "machinelearning_predict",
];
const BLANKS: [char; 2] = [' ', '\t'];
const PADDING_MAX: usize = 1000;
/// The cost of loading a time zone.
const ZONE_COST: usize = 16 << 10;

/// Name, minimum and maximum number of arguments, and implementation.
#[rustfmt::skip]
pub(super) const FUNCTIONS: &[(&str, usize, usize, Function)] = &[
    // The message
    ("accountid", 0, 0, |_| Some("000000000000".into())),
    ("clientid", 0, 0, |c| Some(c.client().unwrap_or("n/a").into())),
    ("get_mqtt_property", 1, 1, mqtt_property),
    ("get_user_properties", 0, 1, user_properties),
    ("newuuid", 0, 0, |c| Some(uuid(c.input.environment.random()).into())),
    ("principal", 0, 0, |c| Some(c.input.environment.connection(c.input.message)?.0.into())),
    ("sourceip", 0, 0, |c| Some(c.input.environment.connection(c.input.message)?.1.to_string().into())),
    ("sql_version", 0, 0, |_| Some(SQL_VERSION.into())),
    ("timestamp", 0, 0, |c| Some(c.input.message.received_at.millis().cast_signed().into())),
    ("topic", 0, 1, topic),
    ("traceid", 0, 0, |c| c.client().map(|_| uuid(*c.input.trace_id.get_or_init(|| c.input.environment.random())).into())),
    // Any value
    ("concat", 0, usize::MAX, concat),
    ("decode", 2, 2, decode),
    ("encode", 2, 2, encode),
    ("get", 2, 2, get),
    ("get_or_default", 1, 2, or_default),
    ("isnull", 1, 1, |c| Some(Value::Bool(matches!(c.value(0), Some(Value::Null))))),
    ("isundefined", 1, 1, |c| Some(Value::Bool(c.value(0).is_none()))),
    ("nanvl", 2, 2, or_default),
    ("transform", 3, 3, transform),
    // Decimal numbers
    ("abs", 1, 1, |c| Some(Value::Number(Number(c.number(0)?.0.trim_start_matches('-').to_owned().into())))),
    ("bitand", 2, 2, |c| Some((c.integer(0)? & c.integer(1)?).into())),
    ("bitnot", 1, 1, |c| c.integer(0).map(|bits| (bits ^ (u64::MAX >> bits.leading_zeros().min(63)).cast_signed()).into())),
    ("bitor", 2, 2, |c| Some((c.integer(0)? | c.integer(1)?).into())),
    ("bitxor", 2, 2, |c| Some((c.integer(0)? ^ c.integer(1)?).into())),
    ("ceil", 1, 1, |c| c.round(0, RoundingMode::Ceiling)),
    ("floor", 1, 1, |c| c.round(0, RoundingMode::Floor)),
    ("mod", 2, 2, remainder),
    ("remainder", 2, 2, remainder),
    ("round", 1, 1, |c| c.round(0, RoundingMode::HalfUp)),
    ("sign", 1, 1, |c| Some((c.number(0)?.compare(&Number("0".into()))? as i64).into())),
    ("trunc", 2, 2, |c| c.round(c.integer(1)?.clamp(0, 34), RoundingMode::Down)),
    // Double precision
    ("atan2", 2, 2, |c| float(c.float(0)?.atan2(c.float(1)?))),
    ("power", 2, 2, |c| float(c.float(0)?.powf(c.float(1)?))),
    ("rand", 0, 0, |c| Number::parse(&format!("0.{:016}", c.input.environment.random() % 10_u128.pow(16))).map(Value::Number)),
    ("acos", 1, 1, |c| float(c.float(0)?.acos())),
    ("asin", 1, 1, |c| float(c.float(0)?.asin())),
    ("atan", 1, 1, |c| float(c.float(0)?.atan())),
    ("cos", 1, 1, |c| float(c.float(0)?.cos())),
    ("cosh", 1, 1, |c| float(c.float(0)?.cosh())),
    ("exp", 1, 1, |c| float(c.float(0)?.exp())),
    ("ln", 1, 1, |c| float(c.float(0)?.ln())),
    ("sin", 1, 1, |c| float(c.float(0)?.sin())),
    ("sinh", 1, 1, |c| float(c.float(0)?.sinh())),
    ("sqrt", 1, 1, |c| float(c.float(0)?.sqrt())),
    ("tan", 1, 1, |c| float(c.float(0)?.tan())),
    ("tanh", 1, 1, |c| float(c.float(0)?.tanh())),
    ("log", 1, 1, |c| float(c.float(0)?.log10())),
    // Text
    ("chr", 1, 1, |c| Some(char::from(u8::try_from(c.integer(0)?).ok().filter(u8::is_ascii)?).to_string().into())),
    ("endswith", 2, 2, |c| Some(Value::Bool(c.text(0)?.ends_with(&*c.text(1)?)))),
    ("indexof", 2, 2, index_of),
    ("length", 1, 1, |c| count(c.text(0)?.chars().count())),
    ("lower", 1, 1, |c| Some(c.costly_text(24)?.to_lowercase().into())),
    ("lpad", 2, 2, |c| Some((" ".repeat(c.index(1)?.min(PADDING_MAX)) + &c.text(0)?).into())),
    ("ltrim", 1, 1, |c| Some(c.text(0)?.trim_start_matches(BLANKS).to_owned().into())),
    ("numbytes", 1, 1, |c| count(c.text(0)?.len())),
    ("regexp_matches", 2, 2, |c| Some(Value::Bool(c.regex?.find(&c.text(0)?, c.budget()).is_some()))),
    ("regexp_replace", 3, 3, |c| c.regex?.replace_all(&c.text(0)?, &c.text(2)?, c.budget()).map(Value::from)),
    ("regexp_substr", 2, 2, |c| Some(c.regex?.find(&c.text(0)?, c.budget())?.to_owned().into())),
    ("replace", 3, 3, replace),
    ("rpad", 2, 2, |c| Some((c.text(0)?.into_owned() + &" ".repeat(c.index(1)?.min(PADDING_MAX))).into())),
    ("rtrim", 1, 1, |c| Some(c.text(0)?.trim_end_matches(BLANKS).to_owned().into())),
    ("startswith", 2, 2, |c| Some(Value::Bool(c.text(0)?.starts_with(&*c.text(1)?)))),
    ("substring", 2, 3, substring),
    ("trim", 1, 1, |c| Some(c.text(0)?.trim_matches(BLANKS).to_owned().into())),
    ("upper", 1, 1, |c| Some(c.costly_text(24)?.to_uppercase().into())),
    // Hashes
    ("md2", 1, 1, |c| Some(hex::encode(md2::Md2::digest(c.costly_text(192)?.as_bytes())).into())),
    ("md5", 1, 1, |c| Some(hex::encode(md5::Md5::digest(c.costly_text(16)?.as_bytes())).into())),
    ("sha1", 1, 1, |c| Some(hex::encode(sha1::Sha1::digest(c.costly_text(16)?.as_bytes())).into())),
    ("sha224", 1, 1, |c| Some(hex::encode(sha2::Sha224::digest(c.costly_text(16)?.as_bytes())).into())),
    ("sha256", 1, 1, |c| Some(hex::encode(sha2::Sha256::digest(c.costly_text(16)?.as_bytes())).into())),
    ("sha384", 1, 1, |c| Some(hex::encode(sha2::Sha384::digest(c.costly_text(16)?.as_bytes())).into())),
    ("sha512", 1, 1, |c| Some(hex::encode(sha2::Sha512::digest(c.costly_text(16)?.as_bytes())).into())),
    // Time
    ("parse_time", 2, 3, parse_time),
    ("time_to_epoch", 2, 2, |c| c.budget().charge(ZONE_COST).and_then(|()| dates::parse(&c.costly_text(24)?, &c.date_pattern(1)?)).map(Value::from)),
];

/// Finds a function by its lowercase name.
pub(super) fn find(name: &str, argument_count: usize) -> Result<Function, String> {
    match FUNCTIONS.iter().find(|(candidate, ..)| *candidate == name) {
        Some((_, min, max, function)) if (*min..=*max).contains(&argument_count) => Ok(*function),
        Some((_, min, max, _)) if min == max => Err(format!(
            "{name}() takes {min} argument(s), not {argument_count}"
        )),
        Some((_, min, max, _)) => Err(format!(
            "{name}() takes {min} to {max} arguments, not {argument_count}"
        )),
        None if UNSUPPORTED.contains(&name) => Err(format!(
            "{name}() is not supported, because a rule reads only its message and shadows"
        )),
        None => {
            let hint = nearest(name, FUNCTIONS.iter().map(|(candidate, ..)| *candidate))
                .map(|candidate| format!("; did you mean {candidate}()?"));
            Err(format!(
                "unknown function {name}(){}",
                hint.unwrap_or_default()
            ))
        },
    }
}

/// Finds the conversion to a type.
pub(super) fn cast(name: &str) -> Option<Function> {
    Some(match name {
        "string" | "nvarchar" | "text" | "ntext" | "varchar" => |c| c.text(0).map(Value::Text),
        "int" | "integer" => |c| {
            c.number_or_flag()?
                .round(0, RoundingMode::Floor)
                .map(Value::Number)
        },
        "decimal" => |c| Some(Value::Number(c.number_or_flag()?.into_decimal())),
        "double" => |c| float(c.number_or_flag()?.to_f64()?),
        "bool" | "boolean" => |c| {
            Some(Value::Bool(if let Value::Number(_) = c.value(0)? {
                c.float(0)? != 0.0
            } else {
                c.value(0)?.to_bool()?
            }))
        },
        _ => return None,
    })
}

pub(super) struct Call<'c, 'a> {
    pub(super) input: &'c Input<'a>,
    pub(super) arguments: Vec<Option<Value<'a>>>,
    pub(super) regex: Option<&'c Regex>,
}

impl<'a> Call<'_, 'a> {
    fn value(&self, index: usize) -> Option<&Value<'a>> {
        self.arguments.get(index)?.as_ref()
    }

    fn text(&self, index: usize) -> Option<Cow<'a, str>> {
        self.value(index)?.to_text(self.budget())
    }

    /// The first argument of a function that costs more than one pass. Hashes also process padding.
    fn costly_text(&self, cost_per_byte: usize) -> Option<Cow<'a, str>> {
        let text = self.text(0)?;
        self.budget().charge((text.len() + 64) * cost_per_byte)?;
        Some(text)
    }

    fn date_pattern(&self, index: usize) -> Option<Cow<'a, str>> {
        let pattern = self
            .text(index)
            .filter(|pattern| pattern.len() <= dates::PATTERN_BYTES_MAX)?;
        self.budget().charge(2 * STEP_COST * pattern.len())?;
        Some(pattern)
    }

    fn number(&self, index: usize) -> Option<Number<'a>> {
        let number = self.value(index)?.to_number(self.budget())?;
        self.budget().charge(number.cost())?;
        Some(number)
    }

    fn number_or_flag(&self) -> Option<Number<'a>> {
        if let Value::Bool(flag) = self.value(0)? {
            Value::from(i64::from(*flag)).to_number(self.budget())
        } else {
            self.number(0)
        }
    }

    fn float(&self, index: usize) -> Option<f64> {
        self.number(index)?.to_f64()
    }

    fn integer(&self, index: usize) -> Option<i64> {
        self.number(index)?.to_i64()
    }

    /// A negative number counts as zero.
    fn index(&self, index: usize) -> Option<usize> {
        Some(self.integer(index)?.max(0).try_into().unwrap_or(usize::MAX))
    }

    fn round(&self, decimal_places: i64, mode: RoundingMode) -> Option<Value<'a>> {
        self.number(0)?
            .round(decimal_places, mode)
            .map(Value::Number)
    }

    const fn budget(&self) -> &Budget<'a> {
        &self.input.budget
    }

    /// The IDs of publishers that are not MQTT clients start with `$`.
    fn client(&self) -> Option<&'a str> {
        Some(self.input.message.publisher.as_ref()?.as_str()).filter(|id| !id.starts_with('$'))
    }
}

fn float<'a>(value: f64) -> Option<Value<'a>> {
    Number::from_f64(value).map(Value::Number)
}

fn count<'a>(count: usize) -> Option<Value<'a>> {
    i64::try_from(count).ok().map(Value::from)
}

// Rule warnings recognize this function by its address.
#[inline(never)]
pub(super) fn topic<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    let topic = call.input.topic();
    if call.arguments.is_empty() {
        call.input.taint.read_topic();
        return Some(topic.into());
    }
    call.budget().charge(8 * topic.len())?;
    let level = call.index(0)?.checked_sub(1)?;
    call.input.taint.read_topic_level(level);
    topic.split(['/']).nth(level).map(Value::from)
}

pub(super) fn mqtt_property<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    call.input.taint.read_payload();
    let properties = call.input.message.properties.as_deref()?;

    match call.text(0)?.as_ref() {
        "format_indicator" => Some(
            if properties.payload_is_utf8? {
                "UTF8_DATA"
            } else {
                "UNSPECIFIED_BYTES"
            }
            .into(),
        ),
        "content_type" => properties.content_type.as_deref().map(Value::from),
        "response_topic" => properties.response_topic.as_deref().map(Value::from),
        "correlation_data" => Some(
            STANDARD
                .encode(properties.correlation_data.as_ref()?)
                .into(),
        ),
        _ => None,
    }
}

pub(super) fn user_properties<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    call.input.taint.read_payload();
    let properties = call.input.message.properties.as_deref()?.user.iter();
    call.budget().charge(
        properties
            .clone()
            .map(|(name, _)| STEP_COST + name.len())
            .sum(),
    )?;

    let values = if call.arguments.is_empty() {
        call.budget()
            .allocate(properties.len() * 2 * CONTAINER_BYTES)?;
        Value::array(properties.map(|(name, value)| {
            Value::Object(vec![(name.as_str().into(), value.as_str().into())].into())
        }))
    } else {
        let key = call.text(0)?;
        Value::array(
            properties
                .filter(|(name, _)| *name == key)
                .map(|(_, value)| value.as_str().into()),
        )
    };
    (!values.items()?.is_empty()).then_some(values)
}

fn concat<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    let values: Vec<_> = call
        .arguments
        .iter()
        .map(Option::as_ref)
        .collect::<Option<_>>()
        .filter(|_| !call.arguments.is_empty())?;

    if values.iter().any(|value| value.items().is_some()) {
        let mut items = Vec::new();
        for value in values {
            let part = value.items().unwrap_or_else(|| std::slice::from_ref(value));
            let text_bytes: usize = part.iter().map(Value::clone_bytes).sum();
            call.budget().allocate(size_of_val(part) + text_bytes)?;
            items.extend_from_slice(part);
        }
        return Some(Value::Array(items.into()));
    }

    let mut text = String::new();
    for value in values {
        let part = value.to_text(call.budget())?;
        call.budget().allocate(part.len())?;
        text.push_str(&part);
    }
    Some(text.into())
}

fn decode<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    call.text(1)
        .filter(|scheme| scheme.eq_ignore_ascii_case("base64"))?;
    let Ok(Ok(text)) = STANDARD
        .decode(call.text(0)?.as_bytes())
        .map(String::from_utf8)
    else {
        return Some(Value::Null);
    };

    // The document exists twice, until it is detached from the text.
    let byte_costs = text.bytes().map(|byte| match byte {
        b'[' | b'{' => 8 * CONTAINER_BYTES,
        b',' | b':' => 3 * size_of::<Value<'_>>(),
        _ => 2,
    });
    call.budget().allocate(byte_costs.sum())?;

    let document = Value::parse(text.as_bytes(), WantedFields::ALL).map(|value| value.detached());
    Some(document.unwrap_or_else(|| text.into()))
}

fn encode<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    call.text(1)
        .filter(|scheme| scheme.eq_ignore_ascii_case("base64"))?;
    Some(
        if let Value::Bytes(bytes) = call.value(0)? {
            call.budget().charge(8 * bytes.len())?;
            STANDARD.encode(bytes)
        } else {
            STANDARD.encode(call.text(0)?.as_bytes())
        }
        .into(),
    )
}

fn get<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    let index = || usize::try_from(call.integer(1)?).ok();
    match (call.value(0)?, call.value(1)?) {
        (Value::Array(items), _) => items.get(index()?).cloned(),
        (Value::Text(_), _) => Some(call.text(0)?.chars().nth(index()?)?.to_string().into()),
        (object, Value::Text(name)) => object.get(name, call.budget()).cloned(),
        _ => None,
    }
}

fn or_default<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    call.value(0)
        .filter(|value| !matches!(value, Value::Null))
        .or_else(|| call.value(1))
        .cloned()
}

fn transform<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    call.text(0).filter(|mode| mode == "enrichArray")?;
    let common_fields = call
        .value(1)
        .filter(|common_fields| common_fields.fields().is_some())?;
    let enriched = call.value(2)?.items()?.iter().map(|item| {
        call.budget()
            .allocate(CONTAINER_BYTES + copy_bytes(item.fields()?))?;
        let mut fields = item.fields()?.to_vec();
        call.input.merge(&mut fields, common_fields)?;
        Some(Value::Object(fields.into()))
    });
    enriched.collect::<Option<Vec<_>>>().map(Value::array)
}

fn remainder<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    call.number(0)?
        .calculate(Arithmetic::Remainder, &call.number(1)?)
        .map(Value::Number)
}

fn index_of<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    match call.text(0)?.split_once(&*call.text(1)?) {
        Some((before, _)) => count(before.chars().count()),
        None => Some((-1).into()),
    }
}

fn replace<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    let text = call.text(0)?;
    let old = call.text(1)?;
    let new = call.text(2)?;
    for _ in text.matches(&*old) {
        call.budget().charge(STEP_COST)?;
        call.budget().allocate(new.len())?;
    }
    Some(text.replace(&*old, &new).into())
}

fn substring<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    let end = if call.arguments.len() > 2 {
        call.index(2)?
    } else {
        usize::MAX
    };

    Some(
        call.text(0)?
            .chars()
            .take(end)
            .skip(call.index(1)?)
            .collect::<String>()
            .into(),
    )
}

fn parse_time<'a>(call: &Call<'_, 'a>) -> Option<Value<'a>> {
    let zone = if call.arguments.len() > 2 {
        call.budget()
            .charge(ZONE_COST)
            .and_then(|()| call.text(2))?
    } else {
        "UTC".into()
    };

    let pattern = call.date_pattern(0)?;
    call.budget().charge(24 * zone.len())?;
    // Each `z` can print the zone.
    call.budget()
        .allocate(pattern.matches(['z', 'Z']).count() * zone.len())?;
    dates::format(&pattern, call.integer(1)?, &zone).map(Value::from)
}
