//! Reads one or more resources from a YAML, JSON or TOML file. Accepts comments, a byte order mark,
//! CRLF and UTF-16.
//!
//! A document has `kind`, `name` and `spec`, or a list of documents in `items`, like an API list
//! response. Fields that the API adds to a resource are ignored.

use serde::de::IgnoredAny;
use serde_json::Value;
use serde_saphyr::{
    alias_limits, budget,
    granit_parser::{Event, Parser, ScalarStyle},
    options,
};
use thiserror::Error;

use super::{kind::Kind, spec::InvalidField, store::RESOURCES_MAX};
use crate::{
    ids::Name,
    json::{self, DEPTH_MAX, Json, JsonLimits, JsonObject},
    spelling::nearest,
    text::{self, TextEncodingError},
};

/// The fields that the API adds to a resource.
const READ_ONLY_FIELDS: [&str; 8] = [
    "revision",
    "changed_at",
    "changed_by",
    "device_count",
    "status",
    "hidden_by",
    "last_used_at",
    "warnings",
];
/// Maximum nesting of document lists.
const LIST_DEPTH_MAX: usize = 4;

/// A resource read from a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    pub kind: Kind,
    pub name: Name,
    /// The spec as JSON, not yet validated.
    pub spec: String,
    /// The position of the document in the file, starting at 1.
    pub number: usize,
}

/// A file format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// With `---` between documents.
    Yaml,
    /// Concatenated values.
    Json,
    /// Multiple resources go in `[[items]]`.
    Toml,
}

/// An error while reading resources from a file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DocumentError {
    #[error(transparent)]
    Text(#[from] TextEncodingError),
    #[error("{0}")]
    Syntax(String),
    /// A document is not a valid resource.
    #[error("document {number}{}: {}", pointer_suffix(.fault), .fault.detail)]
    Resource {
        /// Starts at 1.
        number: usize,
        fault: InvalidField,
    },
}

fn pointer_suffix(error: &InvalidField) -> String {
    if error.pointer.is_empty() {
        String::new()
    } else {
        format!(", {}", error.pointer)
    }
}

impl Format {
    /// Detects the format from the file extension, or else from the content.
    pub fn detect(name: &str, bytes: &[u8]) -> Self {
        let extension = name.rsplit_once('.').map(|(_, extension)| extension);
        match extension.map(str::to_ascii_lowercase).as_deref() {
            Some("yaml" | "yml") => Self::Yaml,
            Some("json") => Self::Json,
            Some("toml") => Self::Toml,
            Some(_) | None => {
                text::decode(bytes).map_or(Self::Yaml, |text| Self::from_content(&text))
            },
        }
    }

    fn from_content(text: &str) -> Self {
        let lines = text.lines().map(str::trim);
        let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let first_line = lines.next().unwrap_or_default();
        let key_end =
            first_line.find(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '-' | '"'));
        let after_key = key_end
            .and_then(|index| first_line.get(index..))
            .unwrap_or_default();

        if first_line.starts_with('{') || first_line == "[" || first_line.starts_with("[{") {
            Self::Json
        } else if first_line.starts_with('[') || after_key.trim_start().starts_with('=') {
            Self::Toml
        } else {
            Self::Yaml
        }
    }
}

/// The resources of a file, in order.
pub fn read(bytes: &[u8], format: Format) -> Result<Vec<Document>, DocumentError> {
    let text = text::decode(bytes)?;
    let values = match format {
        Format::Yaml => parse_yaml(&text)?,
        Format::Json => json_values(&text)?,
        Format::Toml => toml(&text)?,
    };

    let mut documents = Vec::new();
    for (index, value) in values.into_iter().enumerate() {
        let document_number = index + 1;
        collect(value, document_number, 0, &mut documents).map_err(|error| {
            DocumentError::Resource {
                number: document_number,
                fault: error,
            }
        })?;
    }
    Ok(documents)
}

/// Warnings about unquoted YAML values whose spelling is lost because YAML reads them as numbers, such as `2.10` or `+15550100`.
pub fn number_format_warnings(bytes: &[u8], format: Format) -> Vec<String> {
    let Some(text) = text::decode(bytes).ok().filter(|_| format == Format::Yaml) else {
        return Vec::new();
    };

    let events = Parser::new_from_str(&text).map_while(Result::ok);
    let warnings = events.filter_map(|(event, span)| {
        let Event::Scalar { value: literal, style: ScalarStyle::Plain { .. }, tag: None, .. } = event else {
            return None;
        };

        let may_change = literal.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
            && !literal.parse::<i64>().is_ok_and(|number| number.to_string() == literal);
        let parsed = may_change.then(|| parse_yaml(&literal).ok()?.pop())??;
        let number = matches!(parsed, Json::Number(_)).then(|| parsed.to_text())?;

        (number != literal).then(|| {
            let line = span.start.line();
            format!("line {line}: YAML reads `{literal}` as the number {number}. To keep it as text, write \"{literal}\"")
        })
    });
    warnings.collect()
}

fn parse_yaml(text: &str) -> Result<Vec<Json>, DocumentError> {
    // Read `no` and `0012` as strings. The budget fits an entire catalog.
    let options = options! {
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        no_schema: true,
        reject_unsupported_tags: true,
        ignore_binary_tag_for_string: true,
        with_snippet: false,
        budget: budget! {
            max_documents: 2 * RESOURCES_MAX,
            max_nodes: 2_000_000,
            max_events: 4_000_000,
            // The limit on replayed events bounds the expansion, however often one anchor is used.
            enforce_alias_anchor_ratio: false,
            max_aliases: 10 * RESOURCES_MAX,
            max_anchors: 10 * RESOURCES_MAX,
            max_merge_keys: 10 * RESOURCES_MAX,
        },
        alias_limits: alias_limits! { max_total_replayed_events: 400_000 },
    };

    let values: Vec<Value> =
        serde_saphyr::from_multiple_with_options(text, options).map_err(|error| {
            let line = error.location().map_or(0, |location| location.line());
            let hint = invisible_char_hint(text, usize::try_from(line).unwrap_or_default());
            DocumentError::Syntax(format!("{error}{}", hint.unwrap_or_default()))
        })?;
    values.iter().map(convert_value).collect()
}

/// Finds a space-like character on the error's line or on the previous one, since YAML may fail a
/// line late.
fn invisible_char_hint(text: &str, line: usize) -> Option<String> {
    let lines = text
        .lines()
        .enumerate()
        .take(line)
        .skip(line.saturating_sub(2));
    let occurrences = lines
        .filter_map(|(index, line)| Some((index + 1, line.chars().find(|c| is_invisible(*c))?)));
    let (line, invisible_char) = occurrences.last()?;
    Some(format!(
        "; line {line} has {}",
        describe_invisible_char(invisible_char)
    ))
}

fn describe_invisible_char(invisible: char) -> String {
    let code = u32::from(invisible);
    format!(
        "a no-break space or a similar character (U+{code:04X}): replace it with a normal space"
    )
}

/// Matches the special spaces that word processors and web pages insert.
fn is_invisible(c: char) -> bool {
    matches!(
        c,
        '\u{a0}' | '\u{2000}'..='\u{200f}' | '\u{202f}' | '\u{feff}'
    )
}

fn toml(text: &str) -> Result<Vec<Json>, DocumentError> {
    let value: toml::Table =
        toml::from_str(text).map_err(|error| DocumentError::Syntax(error.to_string()))?;
    if value.is_empty() {
        return Ok(Vec::new());
    }
    let value = serde_json::to_value(stringify_dates(toml::Value::Table(value)));
    let value = value.map_err(|error| DocumentError::Syntax(error.to_string()))?;
    Ok(vec![convert_value(&value)?])
}

/// Converts dates to strings, because JSON has no date type.
fn stringify_dates(value: toml::Value) -> toml::Value {
    match value {
        toml::Value::Datetime(date) => toml::Value::String(date.to_string()),
        toml::Value::Array(items) => {
            toml::Value::Array(items.into_iter().map(stringify_dates).collect())
        },
        toml::Value::Table(fields) => {
            let fields = fields
                .into_iter()
                .map(|(name, value)| (name, stringify_dates(value)));
            toml::Value::Table(fields.collect())
        },
        toml::Value::String(_)
        | toml::Value::Integer(_)
        | toml::Value::Float(_)
        | toml::Value::Boolean(_) => value,
    }
}

/// Converts a `serde_json` value.
fn convert_value(value: &Value) -> Result<Json, DocumentError> {
    json_value(&value.to_string())
}

/// Parses concatenated JSON values, with or without newlines between them.
fn json_values(text: &str) -> Result<Vec<Json>, DocumentError> {
    let mut values = Vec::new();
    let mut rest = text;
    while !rest.trim_start().is_empty() {
        let mut stream = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let is_complete = matches!(stream.next(), Some(Ok(_)));
        let end = if is_complete {
            stream.byte_offset()
        } else {
            rest.len()
        };
        let (value, after) = rest.split_at_checked(end).unwrap_or((rest, ""));

        let value = json_value(value).map_err(|error| {
            let offset = text.len() - rest.len();
            let lines_before = text.get(..offset).unwrap_or_default().matches('\n').count();
            match lines_before {
                0 => error,
                _ => DocumentError::Syntax(format!(
                    "{error}, counted from line {}",
                    lines_before + 1
                )),
            }
        })?;
        values.push(value);
        rest = after;
    }
    Ok(values)
}

fn json_value(text: &str) -> Result<Json, DocumentError> {
    let limits = JsonLimits {
        bytes: usize::MAX,
        nodes: usize::MAX,
        key_bytes: usize::MAX,
        depth: DEPTH_MAX,
        wide_numbers: true,
        repeated_keys: false,
    };
    json::read(text.as_bytes(), &limits).map_err(|error| DocumentError::Syntax(error.to_string()))
}

/// Collects the resources from a document or a list of documents.
fn collect(
    value: Json,
    document_number: usize,
    depth: usize,
    documents: &mut Vec<Document>,
) -> Result<(), InvalidField> {
    let items = match value {
        // An empty document, as between two `---`.
        Json::Null => return Ok(()),
        Json::Array(items) => items,
        Json::Object(mut fields) => match fields.remove("items") {
            Some(Json::Array(items)) if fields.get("kind").is_none() => items,
            Some(_) => {
                return Err(InvalidField::new(
                    "/items",
                    "must be a list, and cannot be combined with `kind`",
                ));
            },
            None => {
                documents.push(resource(&fields, document_number)?);
                return Ok(());
            },
        },
        Json::Bool(_) | Json::Number(_) | Json::Text(_) => {
            return Err(InvalidField::new(
                "",
                "a resource must have `kind`, `name` and `spec`",
            ));
        },
    };

    if depth == LIST_DEPTH_MAX {
        return Err(InvalidField::new("", "lists are nested too deeply"));
    }
    let mut items = items.into_iter();
    items.try_for_each(|item| collect(item, document_number, depth + 1, documents))
}

fn resource(fields: &JsonObject, document_number: usize) -> Result<Document, InvalidField> {
    let allowed = || ["kind", "name", "spec"].into_iter().chain(READ_ONLY_FIELDS);
    let mut names = fields.iter().map(|(name, _)| name.as_ref());
    if let Some(unknown) = names.find(|name| allowed().all(|field| field != *name)) {
        let invisible = unknown.chars().find(|c| is_invisible(*c));
        let hint = match (invisible, nearest(unknown, allowed())) {
            (Some(invisible), _) => {
                format!("its name contains {}", describe_invisible_char(invisible))
            },
            (None, Some(suggestion)) => format!("did you mean `{suggestion}`?"),
            (None, None) => "the settings of a resource belong in `spec`".to_owned(),
        };
        let detail = format!(
            "unknown field `{}`; {hint}",
            json::truncate_for_display(unknown)
        );
        return Err(InvalidField::new("", detail));
    }

    let text = |field: &str| {
        let invalid = || InvalidField::new(format!("/{field}"), "is required and must be a string");
        fields.get(field).and_then(Json::as_str).ok_or_else(invalid)
    };

    let kind = text("kind")?;
    let kind = Kind::parse(kind).filter(|kind| kind.is_user_writable());
    let kind = kind.ok_or_else(|| {
        let writable = Kind::ALL.into_iter().filter(|kind| kind.is_user_writable());
        let kind_names: Vec<_> = writable.map(Kind::singular).collect();
        let short_kind = json::truncate_for_display(text("kind").unwrap_or_default());
        let allowed = kind_names.join(", ");
        InvalidField::new(
            "/kind",
            format!("unknown kind `{short_kind}`; expected one of {allowed}"),
        )
    })?;

    let name = text("name")?;
    let name = Name::parse(name).map_err(|error| InvalidField::new("/name", error.to_string()))?;
    let spec = fields.get("spec").and_then(Json::as_object);
    let spec =
        spec.ok_or_else(|| InvalidField::new("/spec", "is required and must be an object"))?;

    let mut text = String::new();
    json::write_value(&mut text, &Json::Object(spec.clone()));
    Ok(Document {
        kind,
        name,
        spec: text,
        number: document_number,
    })
}
