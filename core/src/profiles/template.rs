//! Templates: JSON with `{…}` placeholders in strings, such as `{/status or payload | upper}`.
//!
//! Values are inserted into a tree, never into JSON text, so input from devices or users cannot
//! change the structure of the result.

use std::sync::Arc;

use crate::{
    json::{
        self, Json, JsonLimits, JsonObject, escape_token, truncate_for_display, unescape_token,
    },
    spelling::nearest,
    streams::parse_number_or_bool,
};

/// The name of the whole payload.
const PAYLOAD: &str = "payload";

const FILTERS: [(&str, Filter); 6] = [
    ("upper", Filter::Upper),
    ("lower", Filter::Lower),
    ("number", Filter::Number),
    ("boolean", Filter::Boolean),
    ("text", Filter::Text),
    ("python_bytes", Filter::PythonBytes),
];

/// The placeholders available to a template.
#[derive(Clone, Debug)]
pub(crate) struct Placeholders {
    pub(crate) names: Vec<String>,
    pub(crate) has_payload: bool,
}

/// The values of the placeholders.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) variables: &'a JsonObject,
    pub(super) payload: &'a Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Source {
    /// A path into the payload.
    Pointer(Vec<String>),
    Name(String),
    Literal(Arc<str>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filter {
    Upper,
    Lower,
    Number,
    Boolean,
    Text,
    PythonBytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Literal(String),
    /// The first source that has a value, passed through all filters.
    Placeholder(Vec<Source>, Vec<Filter>),
}

/// A string with placeholders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TextTemplate(Vec<Piece>);

/// Any JSON with placeholders.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Template {
    Constant(Json),
    Text(TextTemplate),
    List(Vec<Template>),
    Object(Vec<(TextTemplate, Template)>),
}

impl TextTemplate {
    /// Creates the template that selects a field of the payload.
    pub(super) fn pointer(pointer: &str) -> Self {
        let keys = pointer.split('/').skip(1).map(unescape_token).collect();
        Self(vec![Piece::Placeholder(
            vec![Source::Pointer(keys)],
            Vec::new(),
        )])
    }

    /// Returns the text with `{device}` for the device, and `?` for each other placeholder.
    pub(super) fn device_pattern(&self) -> String {
        let texts = self.0.iter().map(|segment| match segment {
            Piece::Literal(text) => text.as_str(),
            Piece::Placeholder(sources, _) if matches!(sources.first(), Some(Source::Name(name)) if name == "device") => "{device}",
            Piece::Placeholder(..) => "?",
        });
        texts.collect()
    }

    /// Whether each placeholder takes its value from one of these fields.
    pub(super) fn reads_only(
        &self,
        fields: &crate::streams::FixedFields,
        scope: Scope<'_>,
    ) -> bool {
        self.0.iter().all(|segment| {
            let Piece::Placeholder(sources, _) = segment else {
                return true;
            };
            let unfiltered = Self(vec![Piece::Placeholder(sources.clone(), Vec::new())]);
            let value = unfiltered.text(scope).unwrap_or_default();
            sources.iter().any(|source| match source {
                Source::Pointer(path) => path
                    .last()
                    .is_some_and(|name| fields.contains(name, &value)),
                Source::Literal(literal) => **literal == *value,
                Source::Name(_) => false,
            })
        })
    }

    /// `{{` and `}}` are literal braces.
    pub(crate) fn parse(text: &str, placeholders: &Placeholders) -> Result<Self, String> {
        let mut segments = Vec::new();
        let mut rest = text;
        while let Some(offset) = rest.find(['{', '}']) {
            let (literal, braced) = rest.split_at(offset);
            segments.extend((offset > 0).then(|| Piece::Literal(literal.to_owned())));
            if braced.starts_with("{{") || braced.starts_with("}}") {
                let (brace, after) = braced.split_at(1);
                segments.push(Piece::Literal(brace.to_owned()));
                rest = after.split_at(1).1;
                continue;
            }

            let inner = braced
                .strip_prefix('{')
                .and_then(|after_brace| after_brace.split_once('}'));
            let unmatched_brace_error =
                || "has an unmatched brace; write `{{` and `}}` for literal braces".to_owned();
            let (inner, after) = inner.ok_or_else(unmatched_brace_error)?;
            segments.push(parse_placeholder(inner, placeholders)?);
            rest = after;
        }

        segments.extend((!rest.is_empty()).then(|| Piece::Literal(rest.to_owned())));
        Ok(Self(segments))
    }

    /// Renders the template. A lone placeholder keeps its value's type. Returns `None` if any
    /// placeholder has no value.
    pub(super) fn value(&self, scope: Scope<'_>) -> Option<Json> {
        if let [single_segment] = self.0.as_slice() {
            return single_segment.value(scope);
        }
        let texts = self
            .0
            .iter()
            .map(|segment| scalar_text(&segment.value(scope)?));
        Some(Json::Text(texts.collect::<Option<String>>()?.into()))
    }

    /// Renders a string. Returns `None` for an empty string, an object or an array.
    pub(super) fn text(&self, scope: Scope<'_>) -> Option<String> {
        scalar_text(&self.value(scope)?).filter(|text| !text.is_empty())
    }

    /// Renders a topic. Only the name of the device may span levels.
    pub(super) fn topic(&self, scope: Scope<'_>) -> Result<String, String> {
        let texts = self.0.iter().map(|segment| {
            let text = segment.value(scope).as_ref().and_then(scalar_text);
            let text = text.ok_or_else(|| "a parameter of the topic has no value".to_owned())?;

            let is_device = matches!(segment, Piece::Placeholder(sources, _) if matches!(sources.as_slice(), [Source::Name(name)] if name == "device"));
            let is_forbidden = |c: char| c.is_control() || matches!(c, '+' | '#' | '$') || c == '/' && !is_device;
            if matches!(segment, Piece::Placeholder(..)) && (text.is_empty() || text.contains(is_forbidden))
            {
                return Err(format!(
                    "`{}` cannot be used in a topic: it is empty, or contains one of / + # $",
                    truncate_for_display(&text)
                ));
            }
            Ok(text)
        });
        texts.collect()
    }
}

fn parse_placeholder(inner: &str, placeholders: &Placeholders) -> Result<Piece, String> {
    let mut parts = inner.split('|').map(str::trim);
    let sources = parts.next().unwrap_or_default().split(" or ");
    let sources = sources.map(|text| parse_source(text.trim(), placeholders));

    let filters = parts.map(|filter_name| {
        let entry = FILTERS.iter().find(|(name, _)| *name == filter_name);
        entry.map(|(_, filter)| *filter).ok_or_else(|| {
            let names = FILTERS.map(|(name, _)| name).join(", ");
            format!(
                "unknown filter `{}`; expected one of {names}",
                truncate_for_display(filter_name)
            )
        })
    });

    Ok(Piece::Placeholder(
        sources.collect::<Result<_, _>>()?,
        filters.collect::<Result<_, _>>()?,
    ))
}

fn parse_source(text: &str, placeholders: &Placeholders) -> Result<Source, String> {
    if let Some(literal) = text
        .strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''))
    {
        return Ok(Source::Literal(literal.into()));
    }
    if placeholders.names.iter().any(|name| name == text) {
        return Ok(Source::Name(text.to_owned()));
    }
    if placeholders.has_payload && (text == PAYLOAD || text.starts_with('/')) {
        let keys = text.split('/').skip(1);
        let keys = keys.map(unescape_token);
        return Ok(Source::Pointer(keys.collect()));
    }

    let hint = match nearest(text, placeholders.names.iter().map(String::as_str)) {
        Some(name) => format!("did you mean `{{{name}}}`?"),
        None if placeholders.has_payload => format!(
            "expected one of {}, {PAYLOAD}, or a payload field, like `{{/battery/level}}`",
            placeholders.names.join(", ")
        ),
        None => format!("expected one of {}", placeholders.names.join(", ")),
    };
    Err(format!(
        "`{{{}}}` is not a valid placeholder here; {hint}",
        truncate_for_display(text)
    ))
}

impl Piece {
    fn value(&self, scope: Scope<'_>) -> Option<Json> {
        let (sources, filters) = match self {
            Self::Literal(text) => return Some(Json::Text(text.as_str().into())),
            Self::Placeholder(sources, filters) => (sources, filters),
        };
        let values = || sources.iter().filter_map(|source| source.value(scope));
        let value = values().find(|value| value.as_str() != Some(""));
        let value = value.or_else(|| values().next())?;
        filters
            .iter()
            .try_fold(value, |value, filter| filter.apply(&value))
    }
}

impl Source {
    fn value(&self, scope: Scope<'_>) -> Option<Json> {
        let resolved = match self {
            Self::Literal(text) => return Some(Json::Text(Arc::clone(text))),
            Self::Name(name) => scope.variables.get(name),
            Self::Pointer(keys) => keys.iter().try_fold(scope.payload, |value, key| {
                if let Json::Array(items) = value {
                    return items.get(key.parse::<usize>().ok()?);
                }
                value.as_object()?.get(key)
            }),
        };
        resolved.filter(|value| **value != Json::Null).cloned()
    }
}

impl Filter {
    fn apply(self, value: &Json) -> Option<Json> {
        let text = scalar_text(value)?;
        let text = match self {
            Self::Upper => text.to_uppercase(),
            Self::Lower => text.to_lowercase(),
            Self::Text => text,
            Self::PythonBytes => decode_python_bytes(&text).unwrap_or(text),
            Self::Number => return number(&text),
            Self::Boolean => {
                return parse_number_or_bool(&text).map(|number| Json::Bool(number != 0.0));
            },
        };
        Some(Json::Text(text.into()))
    }
}

/// Parses a JSON number.
pub(super) fn number(text: &str) -> Option<Json> {
    let parsed = json::read(text.trim().as_bytes(), &JsonLimits::default()).ok();
    parsed.filter(|value| matches!(value, Json::Number(_)))
}

/// Converts a string, number or boolean to text.
pub(crate) fn scalar_text(value: &Json) -> Option<String> {
    match value {
        Json::Text(text) => Some(text.as_ref().to_owned()),
        Json::Bool(_) | Json::Number(_) => Some(value.to_text()),
        Json::Null | Json::Array(_) | Json::Object(_) => None,
    }
}

/// Decodes a Python bytes literal such as `b'K\xc3\xb6ln'`.
fn decode_python_bytes(python_repr: &str) -> Option<String> {
    let quoted = python_repr.strip_prefix('b')?;
    let strip_quotes = |quote: char| quoted.strip_prefix(quote)?.strip_suffix(quote);
    let mut rest = strip_quotes('\'').or_else(|| strip_quotes('"'))?.bytes();

    let mut bytes = Vec::new();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            bytes.push(byte);
            continue;
        }
        bytes.push(match rest.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'x' => {
                u8::from_str_radix(str::from_utf8(&[rest.next()?, rest.next()?]).ok()?, 16).ok()?
            },
            other => other,
        });
    }

    // A card ID can be arbitrary bytes, which are more readable in their escaped form.
    String::from_utf8(bytes).ok()
}

impl Template {
    /// Parses a template. The error is a JSON pointer and a message.
    pub(crate) fn parse(
        value: &Json,
        placeholders: &Placeholders,
    ) -> Result<Self, (String, String)> {
        let nest_error = |key: &str| {
            let key = escape_token(key);
            move |(pointer, reason): (String, String)| (format!("/{key}{pointer}"), reason)
        };
        let text = |text: &str| {
            TextTemplate::parse(text, placeholders).map_err(|reason| (String::new(), reason))
        };

        Ok(match value {
            Json::Text(source) => Self::Text(text(source)?),
            Json::Array(items) => {
                let items = items.iter().enumerate();
                let items = items.map(|(index, item)| {
                    Self::parse(item, placeholders).map_err(nest_error(&index.to_string()))
                });
                Self::List(items.collect::<Result<_, _>>()?)
            },
            Json::Object(fields) if !fields.is_empty() => {
                let fields = fields.iter().map(|(key, value)| {
                    let entry =
                        text(key).and_then(|key| Ok((key, Self::parse(value, placeholders)?)));
                    entry.map_err(nest_error(key))
                });
                Self::Object(fields.collect::<Result<_, _>>()?)
            },
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::Object(_) => {
                Self::Constant(value.clone())
            },
        })
    }

    /// Renders the template, omitting missing values and objects that become empty.
    pub(super) fn value(&self, scope: Scope<'_>) -> Option<Json> {
        match self {
            Self::Constant(value) => Some(value.clone()),
            Self::Text(text) => text.value(scope),
            Self::List(items) => {
                let items = items.iter().filter_map(|item| item.value(scope));
                Some(Json::Array(items.collect()))
            },
            Self::Object(fields) => {
                let fields = fields.iter().filter_map(|(key, value)| {
                    Some((Arc::from(key.text(scope)?), value.value(scope)?))
                });
                let fields: JsonObject = fields.collect();
                (!fields.is_empty()).then_some(Json::Object(fields))
            },
        }
    }

    /// Renders an object. Any other result becomes an empty object.
    pub(super) fn render_object(template: Option<&Self>, scope: Scope<'_>) -> JsonObject {
        match template.and_then(|template| template.value(scope)) {
            Some(Json::Object(fields)) => fields,
            Some(_) | None => JsonObject::default(),
        }
    }
}
