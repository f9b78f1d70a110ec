//! Resources in files, as people save them: YAML, JSON or TOML, with comments, a byte-order mark, CRLF or UTF-16, one or
//! many in a file.
//!
//! A document has `kind`, `name` and `spec`; one with `items` holds more of them, as lists of the API do. What the API adds
//! to a resource may stay where it is and says nothing.

use serde::de::IgnoredAny;
use serde_json::Value;
use serde_saphyr::{
    alias_limits, budget,
    granit_parser::{Event, Parser, ScalarStyle},
    options,
};
use thiserror::Error;

use super::{kind::Kind, spec::Fault, store::RESOURCES_MAX};
use crate::{
    ids::Name,
    json::{self, DEPTH_MAX, Json, JsonLimits, Members},
    spelling::nearest,
    text::{self, NotText},
};

/// What the API adds to a resource.
const ADDED: [&str; 7] = [
    "revision",
    "changed_at",
    "changed_by",
    "device_count",
    "status",
    "hidden_by",
    "last_used_at",
];
/// Lists in lists are a mistake.
const LISTS_MAX: usize = 4;

/// A resource as somebody wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// What it is.
    pub kind: Kind,
    /// Its name.
    pub name: Name,
    /// Its spec as JSON, not checked yet.
    pub spec: String,
    /// Which document of the file it is, from 1.
    pub number: usize,
}

/// The language of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// With `---` between documents.
    Yaml,
    /// One value after the other.
    Json,
    /// Several stand in `[[items]]`.
    Toml,
}

/// Why a file holds no resources.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DocumentError {
    /// Its bytes are no text.
    #[error(transparent)]
    Text(#[from] NotText),
    /// It does not follow the rules of its language.
    #[error("{0}")]
    Syntax(String),
    /// One of its documents is no resource.
    #[error("document {number}{}: {}", place(.fault), .fault.detail)]
    Resource {
        /// Which one, from 1.
        number: usize,
        /// What is wrong with it.
        fault: Fault,
    },
}

fn place(fault: &Fault) -> String {
    if fault.pointer.is_empty() {
        String::new()
    } else {
        format!(", {}", fault.pointer)
    }
}

impl Format {
    /// The language of a file by the end of its name, or else by its looks.
    pub fn of(name: &str, bytes: &[u8]) -> Self {
        let ending = name.rsplit_once('.').map(|(_, ending)| ending);
        match ending.map(str::to_ascii_lowercase).as_deref() {
            Some("yaml" | "yml") => Self::Yaml,
            Some("json") => Self::Json,
            Some("toml") => Self::Toml,
            Some(_) | None => text::decode(bytes).map_or(Self::Yaml, |text| Self::by_looks(&text)),
        }
    }

    fn by_looks(text: &str) -> Self {
        let lines = text.lines().map(str::trim);
        let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let first = lines.next().unwrap_or_default();
        let word = first.find(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '-' | '"'));
        let after = word.and_then(|at| first.get(at..)).unwrap_or_default();
        if first.starts_with('{') || first == "[" || first.starts_with("[{") {
            Self::Json
        } else if first.starts_with('[') || after.trim_start().starts_with('=') {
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
        Format::Yaml => yaml(&text)?,
        Format::Json => json_values(&text)?,
        Format::Toml => toml(&text)?,
    };
    let mut found = Vec::new();
    for (index, value) in values.into_iter().enumerate() {
        let number = index + 1;
        collect(value, number, 0, &mut found)
            .map_err(|fault| DocumentError::Resource { number, fault })?;
    }
    Ok(found)
}

/// Warnings about unquoted YAML values whose spelling is lost because YAML reads them as numbers, such as `2.10` or `+15550100`.
pub fn respelled_numbers(bytes: &[u8], format: Format) -> Vec<String> {
    let Some(text) = text::decode(bytes).ok().filter(|_| format == Format::Yaml) else {
        return Vec::new();
    };
    let events = Parser::new_from_str(&text).map_while(Result::ok);
    let warnings = events.filter_map(|(event, span)| {
        let Event::Scalar { value: written, style: ScalarStyle::Plain { .. }, tag: None, .. } = event else {
            return None;
        };
        let may_change = written.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
            && !written.parse::<i64>().is_ok_and(|number| number.to_string() == written);
        let read = may_change.then(|| yaml(&written).ok()?.pop())??;
        let number = matches!(read, Json::Number(_)).then(|| read.to_text())?;
        (number != written).then(|| {
            let line = span.start.line();
            format!("line {line}: YAML reads `{written}` as the number {number}. To keep it as text, write \"{written}\"")
        })
    });
    warnings.collect()
}

fn yaml(text: &str) -> Result<Vec<Json>, DocumentError> {
    // `no` and `0012` are texts, as in JSON, and whoever needs a catalog's worth of documents may have them.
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
            let line = error.location().map_or(0, |at| at.line());
            let hint = invisible(text, usize::try_from(line).unwrap_or_default());
            DocumentError::Syntax(format!("{error}{}", hint.unwrap_or_default()))
        })?;
    values.iter().map(of_value).collect()
}

/// Names a character that only looks like a space, in the line of an error or the one before it: there YAML reads on.
fn invisible(text: &str, line: usize) -> Option<String> {
    let lines = text
        .lines()
        .enumerate()
        .take(line)
        .skip(line.saturating_sub(2));
    let found =
        lines.filter_map(|(at, line)| Some((at + 1, line.chars().find(|c| is_invisible(*c))?)));
    let (line, odd) = found.last()?;
    Some(format!("; line {line} has {}", no_space(odd)))
}

fn no_space(odd: char) -> String {
    let code = u32::from(odd);
    format!(
        "a no-break space or a similar character (U+{code:04X}): replace it with a normal space"
    )
}

/// What word processors and web pages make of spaces.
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
    let value = serde_json::to_value(plain(toml::Value::Table(value)));
    let value = value.map_err(|error| DocumentError::Syntax(error.to_string()))?;
    Ok(vec![of_value(&value)?])
}

/// Dates are texts in JSON.
fn plain(value: toml::Value) -> toml::Value {
    match value {
        toml::Value::Datetime(date) => toml::Value::String(date.to_string()),
        toml::Value::Array(items) => toml::Value::Array(items.into_iter().map(plain).collect()),
        toml::Value::Table(members) => {
            let members = members
                .into_iter()
                .map(|(name, value)| (name, plain(value)));
            toml::Value::Table(members.collect())
        },
        toml::Value::String(_)
        | toml::Value::Integer(_)
        | toml::Value::Float(_)
        | toml::Value::Boolean(_) => value,
    }
}

/// A value of another parser as one of ours.
fn of_value(value: &Value) -> Result<Json, DocumentError> {
    json_value(&value.to_string())
}

/// Values one after the other, with or without line ends between them.
fn json_values(text: &str) -> Result<Vec<Json>, DocumentError> {
    let mut values = Vec::new();
    let mut rest = text;
    while !rest.trim_start().is_empty() {
        let mut parts = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let is_whole = matches!(parts.next(), Some(Ok(_)));
        let end = if is_whole {
            parts.byte_offset()
        } else {
            rest.len()
        };
        let (value, after) = rest.split_at_checked(end).unwrap_or((rest, ""));
        let value = json_value(value).map_err(|error| {
            let line = text.len() - rest.len();
            let before = text.get(..line).unwrap_or_default().matches('\n').count();
            match before {
                0 => error,
                _ => DocumentError::Syntax(format!("{error}, counted from line {}", before + 1)),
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

/// Adds the resources of a value: itself, or those in it.
fn collect(
    value: Json,
    number: usize,
    depth: usize,
    found: &mut Vec<Document>,
) -> Result<(), Fault> {
    let items = match value {
        // An empty document, as between two `---`.
        Json::Null => return Ok(()),
        Json::Array(items) => items,
        Json::Object(mut members) => match members.remove("items") {
            Some(Json::Array(items)) if members.get("kind").is_none() => items,
            Some(_) => {
                return Err(Fault::new(
                    "/items",
                    "must be a list, and cannot be combined with `kind`",
                ));
            },
            None => {
                found.push(resource(&members, number)?);
                return Ok(());
            },
        },
        Json::Bool(_) | Json::Number(_) | Json::Text(_) => {
            return Err(Fault::new(
                "",
                "a resource must have `kind`, `name` and `spec`",
            ));
        },
    };
    if depth == LISTS_MAX {
        return Err(Fault::new("", "lists are nested too deeply"));
    }
    let mut items = items.into_iter();
    items.try_for_each(|item| collect(item, number, depth + 1, found))
}

fn resource(members: &Members, number: usize) -> Result<Document, Fault> {
    let known = || ["kind", "name", "spec"].into_iter().chain(ADDED);
    let mut names = members.iter().map(|(name, _)| name.as_ref());
    if let Some(foreign) = names.find(|name| known().all(|one| one != *name)) {
        let odd = foreign.chars().find(|c| is_invisible(*c));
        let hint = match (odd, nearest(foreign, known())) {
            (Some(odd), _) => format!("its name contains {}", no_space(odd)),
            (None, Some(word)) => format!("did you mean `{word}`?"),
            (None, None) => "the settings of a resource belong in `spec`".to_owned(),
        };
        let detail = format!("unknown field `{}`; {hint}", json::shown(foreign));
        return Err(Fault::new("", detail));
    }
    let text = |member: &str| {
        let wrong = || Fault::new(format!("/{member}"), "is required and must be a string");
        members.get(member).and_then(Json::text).ok_or_else(wrong)
    };
    let kind = text("kind")?;
    let kind = Kind::parse(kind).filter(|kind| kind.is_written());
    let kind = kind.ok_or_else(|| {
        let written = Kind::ALL.into_iter().filter(|kind| kind.is_written());
        let words: Vec<_> = written.map(Kind::singular).collect();
        let shown = json::shown(text("kind").unwrap_or_default());
        let known = words.join(", ");
        Fault::new(
            "/kind",
            format!("unknown kind `{shown}`; expected one of {known}"),
        )
    })?;
    let name = text("name")?;
    let name = Name::parse(name).map_err(|error| Fault::new("/name", error.to_string()))?;
    let spec = members.get("spec").and_then(Json::members);
    let spec = spec.ok_or_else(|| Fault::new("/spec", "is required and must be an object"))?;
    let mut text = String::new();
    json::write_value(&mut text, &Json::Object(spec.clone()));
    Ok(Document {
        kind,
        name,
        spec: text,
        number,
    })
}
