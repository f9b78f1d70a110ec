//! Extracts metrics from JSON without building a tree. Traverses the text along the stream's
//! pointers and skips unselected values.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer as _,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{
    DecodeError, EVENT_BYTES_MAX, Event, METRIC_BYTES_MAX, ReadingError, Readings, Scale,
    StateSelection, StateValue, States,
    error::FirstError,
    is_metric_name,
    repair::is_not_finite,
    scale::{parse_bool, parse_number_or_bool},
};
use crate::json::{truncate_for_display, unescape_token};

/// Maximum nesting depth to traverse. Each level rescans its part of the text.
pub(super) const DEPTH_MAX: usize = 8;

/// The role of a field that is not a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    Time,
    Device,
    Frame,
    EventKind,
    EventData,
}

/// The source of the event kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    /// Every message is an event of this kind.
    Fixed(String),
    /// The kind comes from [`Capture::EventKind`]. A message without that field has no event.
    Captured,
}

/// The JSON pointers (RFC 6901) of a stream, as one tree.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PointerTree {
    /// The last segment of the pointer.
    key: String,
    children: Vec<PointerTree>,
    /// The metric name for the number at this pointer, or the name prefix for the numbers below it.
    /// May be empty.
    metric: Option<(String, Conversion)>,
    captures: Vec<Capture>,
}

/// How the values at or below a pointer become numbers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Conversion {
    pub(crate) scale: Scale,
    /// Booleans and on/off below the pointer are metrics too.
    pub(crate) has_booleans: bool,
}

/// The readings and captures extracted from one object.
#[derive(Debug, Default)]
pub(super) struct Extracted<'a> {
    pub(super) readings: Readings,
    pub(super) states: Option<Box<States>>,
    captured: Vec<(Capture, &'a str)>,
}

impl PointerTree {
    /// Selects the number at `pointer`, or every number below it, as a metric.
    pub(crate) fn add_metric(
        &mut self,
        pointer: &str,
        name: &str,
        conversion: Conversion,
    ) -> Result<(), String> {
        match self
            .node_at(pointer)?
            .metric
            .replace((name.to_owned(), conversion))
        {
            Some(_) => Err("another metric has this pointer".to_owned()),
            None => Ok(()),
        }
    }

    pub(crate) fn add_capture(&mut self, pointer: &str, capture: Capture) -> Result<(), String> {
        self.node_at(pointer)?.captures.push(capture);
        Ok(())
    }

    fn node_at(&mut self, pointer: &str) -> Result<&mut Self, String> {
        if !pointer.is_empty() && !pointer.starts_with('/') {
            return Err("is not a JSON pointer, like `/sensors/0/temperature`".to_owned());
        }
        if pointer.matches('/').count() > DEPTH_MAX {
            return Err(format!("can have at most {DEPTH_MAX} levels"));
        }
        let keys = pointer.split('/').skip(1);
        let keys = keys.map(unescape_token);
        Ok(keys.fold(self, Self::child))
    }

    fn child(&mut self, key: String) -> &mut Self {
        let index = self.children.iter().position(|child| child.key == key);
        let index = index.unwrap_or_else(|| {
            self.children.push(Self {
                key,
                ..Self::default()
            });
            self.children.len() - 1
        });
        self.children
            .get_mut(index)
            .expect("the child was just found or inserted")
    }

    /// Whether a pointer indexes into a top-level array. Otherwise such an array is a batch of
    /// reports.
    pub(super) fn indexes_root(&self) -> bool {
        self.children
            .iter()
            .any(|child| child.key.parse::<usize>().is_ok())
    }

    /// Whether `{ts, values}` is unwrapped. Requires that all numbers are selected and no pointer
    /// refers to these fields.
    pub(super) fn unwraps_timed_values(&self) -> bool {
        let is_other_key = |child: &Self| child.key != "ts" && child.key != "values";
        self.metric.is_some() && self.children.iter().all(is_other_key)
    }

    /// Extracts readings and captures from one JSON value.
    pub(super) fn extract<'a>(
        &self,
        text: &'a str,
        wanted_states: &StateSelection,
        first_error: &mut FirstError,
    ) -> Result<Extracted<'a>, DecodeError> {
        let mut extractor = Extractor {
            extracted: Extracted {
                readings: Readings::for_text(text.len()),
                states: None,
                captured: Vec::new(),
            },
            path: String::with_capacity(64),
            wanted_states,
            first_error,
        };
        extractor.visit(text, Some(self), None, 0)?;
        Ok(extractor.extracted)
    }
}

/// Traversal state below a metric pointer.
#[derive(Clone, Copy)]
struct MetricScope {
    /// Offset of the metric name in the path.
    name_offset: usize,
    conversion: Conversion,
}

struct Extractor<'a, 'f> {
    extracted: Extracted<'a>,
    /// The dot-separated keys of the current value.
    path: String,
    wanted_states: &'f StateSelection,
    first_error: &'f mut FirstError,
}

impl<'a> Extractor<'a, '_> {
    fn visit(
        &mut self,
        value: &'a str,
        selection: Option<&PointerTree>,
        mut scope: Option<MetricScope>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        let path_len = self.path.len();
        for capture in selection.iter().flat_map(|node| &node.captures) {
            self.extracted.captured.push((*capture, value));
            if *capture != Capture::EventData {
                scope = None;
            }
        }

        let metric = selection.and_then(|node| node.metric.as_ref());
        if let Some((name, conversion)) = metric {
            self.path.push_str(name);
            if name.is_empty() && !value.starts_with(['{', '[']) {
                self.path.push_str(selection.map_or("", |node| &node.key));
            }
            scope = Some(MetricScope {
                name_offset: path_len,
                conversion: *conversion,
            });
        }

        let children = selection.map_or(&[][..], |node| &node.children);
        match (value.as_bytes().first(), scope) {
            // The top level is always traversed, which validates the JSON.
            (Some(b'{' | b'['), None) if children.is_empty() && depth > 0 => {},
            (Some(b'{' | b'['), _) if depth >= DEPTH_MAX => {
                self.first_error.record(|| DecodeError::TooDeep);
            },
            (Some(b'{' | b'['), _) => for_each_entry(value, &mut |key, entry| {
                let selection = children.iter().find(|child| child.key == key);
                self.descend(key, entry, selection, scope, depth)
            })?,
            (_, Some(scope)) => self.add_reading(value, scope, metric.is_some()),
            (_, None) => {},
        }

        self.path.truncate(path_len);
        Ok(())
    }

    fn descend(
        &mut self,
        key: &str,
        value: &'a str,
        selection: Option<&PointerTree>,
        scope: Option<MetricScope>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        let path_len = self.path.len();
        if let Some(scope) = scope {
            if path_len > scope.name_offset {
                self.path.push('.');
            }
            // Keep one byte over the limit, so that an overlong name is still rejected.
            let key_len = key.ceil_char_boundary(METRIC_BYTES_MAX + 1);
            self.path.push_str(key.get(..key_len).unwrap_or(key));
        }

        self.visit(value, selection, scope, depth + 1)?;
        self.path.truncate(path_len);
        Ok(())
    }

    /// Adds a number, which may be quoted. Booleans and on/off are accepted if a pointer selects this
    /// exact value, or asks for them. The value can also be a state.
    fn add_reading(&mut self, value: &str, scope: MetricScope, is_named: bool) {
        let name = match self.path.get(scope.name_offset..) {
            Some("") | None => "value",
            Some(name) => name,
        };

        let is_state = self.wanted_states.contains(name, value);
        if is_state {
            self.extracted.add_state(name, value, self.first_error);
        }

        let boolean = scope
            .conversion
            .has_booleans
            .then(|| parse_bool(&text(value)))
            .flatten();
        let number = match value.as_bytes().first() {
            _ if boolean.is_some() => boolean,
            Some(b'-' | b'0'..=b'9') => value.parse().ok(),
            Some(b'"') if !is_named => match quoted_number(value) {
                Some(number) => Some(number),
                None => return,
            },
            _ if !is_named || value == "null" => return,
            _ => parse_number_or_bool(&text(value)),
        };
        if is_state && number.is_none() {
            return;
        }
        let number = number.map(|number| scope.conversion.scale.apply(number));

        let result = number.ok_or(ReadingError::NotFinite);
        let result = result.and_then(|number| self.extracted.readings.push(name, number));
        self.first_error.check(name, result);
    }
}

/// The number in a JSON string, or NaN for an unusable number, so that it is counted. Identifiers such as `"007"`, `"12E4"`, a
/// phone number, or one of more than 15 digits are text.
fn quoted_number(value: &str) -> Option<f64> {
    let text = value.trim_matches(['"', ' ']);
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_integer =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());

    // The comma in "1,234" can separate decimals or thousands.
    let is_ambiguous = digits
        .split_once(',')
        .is_some_and(|(before, after)| is_integer(before) && is_integer(after));
    if is_ambiguous || is_not_finite(text) {
        return Some(f64::NAN);
    }

    let is_number = if is_integer(digits) {
        let digits_max = if text.starts_with('+') { 6 } else { 15 };
        digits.len() <= digits_max && (digits == "0" || !digits.starts_with('0'))
    } else {
        digits.contains('.') && !digits.ends_with('.')
    };
    is_number.then(|| text.parse().ok())?
}

/// Splits the `ThingsBoard` format `{"ts": …, "values": {…}}` into time and values.
pub(super) fn timed_values(object: &str) -> Option<(Cow<'_, str>, &str)> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Timed<'a> {
        #[serde(borrow)]
        ts: &'a RawValue,
        #[serde(borrow)]
        values: &'a RawValue,
    }

    // Check the first key before parsing, to keep other payloads fast.
    let after_brace = object.strip_prefix('{')?.trim_start();
    if !after_brace.starts_with("\"ts\"") && !after_brace.starts_with("\"values\"") {
        return None;
    }

    let Timed { ts, values } = serde_json::from_str(object).ok()?;
    let values = Some(values.get()).filter(|values| values.starts_with('{'))?;
    Some((text(ts.get()), values))
}

impl<'a> Extracted<'a> {
    fn add_state(&mut self, name: &str, json: &str, first_error: &mut FirstError) {
        let value = match json {
            "true" | "false" => StateValue::Boolean(json == "true"),
            "null" => StateValue::Null,
            _ => StateValue::Text(text(json).into()),
        };
        if let Err(cause) = self.states.get_or_insert_default().push(name, value) {
            first_error.record(|| DecodeError::State {
                name: truncate_for_display(name),
                cause,
            });
        }
    }

    /// The JSON at the pointer of a capture, unless it is `null`.
    fn raw(&self, capture: Capture) -> Option<&'a str> {
        let (_, value) = self.captured.iter().rfind(|(kind, _)| *kind == capture)?;
        Some(*value).filter(|value| *value != "null")
    }

    /// The captured value as a string.
    pub(super) fn text(&self, capture: Capture) -> Option<Cow<'a, str>> {
        self.raw(capture).map(text)
    }

    /// Builds the event, if the message has one.
    pub(super) fn event(
        &self,
        kind: &EventKind,
        first_error: &mut FirstError,
    ) -> Option<Box<Event>> {
        let kind = match kind {
            EventKind::Fixed(kind) => Cow::Borrowed(kind.as_str()),
            EventKind::Captured => self.text(Capture::EventKind)?,
        };
        let data = self.raw(Capture::EventData).unwrap_or("null");
        if !is_metric_name(&kind) || data.len() > EVENT_BYTES_MAX {
            first_error.record(|| DecodeError::Event);
            return None;
        }

        Some(Box::new(Event {
            kind: kind.into_owned(),
            // Keep the event on one line for downstream writers. Raw line breaks occur only outside
            // strings, where they are whitespace.
            data: data.replace(['\n', '\r'], " "),
        }))
    }
}

/// A string that is borrowed unless it has escapes.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Unescapes a JSON string. Returns any other value verbatim.
pub(super) fn text(value: &str) -> Cow<'_, str> {
    if !value.starts_with('"') {
        return Cow::Borrowed(value);
    }
    serde_json::from_str(value).map_or(Cow::Borrowed(value), |Text(text)| text)
}

type OnEntry<'a, 'f> = &'f mut dyn FnMut(&str, &'a str) -> Result<(), DecodeError>;

/// Visits each field of an object, or each item of an array with its index as the key.
pub(super) fn for_each_entry<'a>(
    container: &'a str,
    on_entry: OnEntry<'a, '_>,
) -> Result<(), DecodeError> {
    let mut reader = serde_json::Deserializer::from_str(container);
    let mut callback_error = None;
    let result = reader.deserialize_any(EntryVisitor {
        on_entry,
        callback_error: &mut callback_error,
    });
    let result = result.and_then(|()| reader.end());
    result.map_err(|cause| callback_error.unwrap_or_else(|| DecodeError::malformed("JSON", cause)))
}

/// Validates JSON syntax.
pub(super) fn check(text: &str) -> Result<(), DecodeError> {
    let parsed = serde_json::from_str::<&RawValue>(text);
    parsed
        .map(drop)
        .map_err(|cause| DecodeError::malformed("JSON", cause))
}

struct EntryVisitor<'a, 'f, 's> {
    on_entry: OnEntry<'a, 'f>,
    callback_error: &'s mut Option<DecodeError>,
}

impl<'a> EntryVisitor<'a, '_, '_> {
    fn emit<E: serde::de::Error>(&mut self, key: &str, value: &'a RawValue) -> Result<(), E> {
        (self.on_entry)(key, value.get()).map_err(|error| {
            *self.callback_error = Some(error);
            E::custom("stopped")
        })
    }
}

impl<'a> Visitor<'a> for EntryVisitor<'a, '_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((Text(key), value)) = map.next_entry()? {
            self.emit(&key, value)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<(), A::Error> {
        let mut index = 0_usize;
        while let Some(value) = items.next_element()? {
            self.emit(itoa::Buffer::new().format(index), value)?;
            index += 1;
        }
        Ok(())
    }
}
