//! Numbers in JSON. No tree is built: the text is walked beside the pointers of the stream, and what nobody asks for is skipped.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer as _,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{
    DecodeError, EVENT_BYTES_MAX, Event, METRIC_BYTES_MAX, ReadingError, Readings, Scale,
    error::Flaw, is_metric_name, repair::is_not_finite, scale::spelled,
};
use crate::json::unescape_token;

/// Most levels of nesting that are looked into. Each reads its part of the text once more.
pub(super) const DEPTH_MAX: usize = 8;

/// What a member says, other than a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    Time,
    Device,
    Frame,
    EventKind,
    EventData,
}

/// What the events of a stream are called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    /// Every message is one of this kind.
    Fixed(String),
    /// [`Capture::EventKind`] says it; a message without that member is none.
    Captured,
}

/// The JSON pointers (RFC 6901) of a stream, as one tree.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Selection {
    /// The last level of the pointer.
    key: String,
    below: Vec<Selection>,
    /// The name of the number that stands here, or what the names of those below begin with. May be empty.
    metric: Option<(String, Scale)>,
    captures: Vec<Capture>,
}

/// What was found in one object.
#[derive(Debug, Default)]
pub(super) struct Found<'a> {
    pub(super) readings: Readings,
    captured: Vec<(Capture, &'a str)>,
}

impl Selection {
    /// Makes a metric of the number at a pointer, or one of each number below it.
    pub(crate) fn add_metric(
        &mut self,
        pointer: &str,
        name: &str,
        scale: Scale,
    ) -> Result<(), String> {
        match self.at(pointer)?.metric.replace((name.to_owned(), scale)) {
            Some(_) => Err("another metric has this pointer".to_owned()),
            None => Ok(()),
        }
    }

    pub(crate) fn add_capture(&mut self, pointer: &str, capture: Capture) -> Result<(), String> {
        self.at(pointer)?.captures.push(capture);
        Ok(())
    }

    fn at(&mut self, pointer: &str) -> Result<&mut Self, String> {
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
        let at = self.below.iter().position(|known| known.key == key);
        let at = at.unwrap_or_else(|| {
            self.below.push(Self {
                key,
                ..Self::default()
            });
            self.below.len() - 1
        });
        self.below.get_mut(at).expect("it was found or added")
    }

    /// Whether a pointer leads into an array that is the whole payload. Else such an array is a batch of reports.
    pub(super) fn indexes_root(&self) -> bool {
        self.below
            .iter()
            .any(|one| one.key.parse::<usize>().is_ok())
    }

    /// Whether `{ts, values}` is unwrapped: all numbers are wanted, and no pointer gives these members another meaning.
    pub(super) fn takes_timed_values(&self) -> bool {
        let is_free = |one: &Self| one.key != "ts" && one.key != "values";
        self.metric.is_some() && self.below.iter().all(is_free)
    }

    /// Walks one value.
    pub(super) fn find<'a>(
        &self,
        text: &'a str,
        flaw: &mut Flaw,
    ) -> Result<Found<'a>, DecodeError> {
        let mut walk = Walk {
            found: Found {
                readings: Readings::for_text(text.len()),
                captured: Vec::new(),
            },
            path: String::with_capacity(64),
            flaw,
        };
        walk.visit(text, Some(self), None, 0)?;
        Ok(walk.found)
    }
}

/// Below a pointer to metrics.
#[derive(Clone, Copy)]
struct Within {
    /// Where in the path the name of a metric begins.
    start: usize,
    scale: Scale,
}

struct Walk<'a, 'f> {
    found: Found<'a>,
    /// Keys down to here, with dots between them.
    path: String,
    flaw: &'f mut Flaw,
}

impl<'a> Walk<'a, '_> {
    fn visit(
        &mut self,
        value: &'a str,
        selection: Option<&Selection>,
        mut within: Option<Within>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        let before = self.path.len();
        for capture in selection.iter().flat_map(|here| &here.captures) {
            self.found.captured.push((*capture, value));
            if *capture != Capture::EventData {
                within = None;
            }
        }
        let named = selection.and_then(|here| here.metric.as_ref());
        if let Some((name, scale)) = named {
            self.path.push_str(name);
            if name.is_empty() && !value.starts_with(['{', '[']) {
                self.path.push_str(selection.map_or("", |here| &here.key));
            }
            within = Some(Within {
                start: before,
                scale: *scale,
            });
        }
        let below = selection.map_or(&[][..], |here| &here.below);
        match (value.as_bytes().first(), within) {
            // The payload itself is read in any case, so that it is known to be JSON.
            (Some(b'{' | b'['), None) if below.is_empty() && depth > 0 => {},
            (Some(b'{' | b'['), _) if depth >= DEPTH_MAX => self.flaw.note(|| DecodeError::TooDeep),
            (Some(b'{' | b'['), _) => each(value, &mut |key, member| {
                let selection = below.iter().find(|one| one.key == key);
                self.descend(key, member, selection, within, depth)
            })?,
            (_, Some(within)) => self.take(value, within, named.is_some()),
            (_, None) => {},
        }
        self.path.truncate(before);
        Ok(())
    }

    fn descend(
        &mut self,
        key: &str,
        value: &'a str,
        selection: Option<&Selection>,
        within: Option<Within>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        let before = self.path.len();
        if let Some(within) = within {
            if before > within.start {
                self.path.push('.');
            }
            // One byte too many is enough to be refused.
            let kept = key.ceil_char_boundary(METRIC_BYTES_MAX + 1);
            self.path.push_str(key.get(..kept).unwrap_or(key));
        }
        self.visit(value, selection, within, depth + 1)?;
        self.path.truncate(before);
        Ok(())
    }

    /// Takes a number, also one in quotes. Where a pointer names this very value, a switch will do, too.
    fn take(&mut self, value: &str, within: Within, is_named: bool) {
        let name = match self.path.get(within.start..) {
            Some("") | None => "value",
            Some(name) => name,
        };
        let number = match value.as_bytes().first() {
            Some(b'-' | b'0'..=b'9') => value.parse().ok(),
            Some(b'"') if !is_named => match quoted_number(value) {
                Some(number) => Some(number),
                None => return,
            },
            _ if !is_named || value == "null" => return,
            _ => spelled(&text(value)),
        };
        let number = number.map(|number| within.scale.apply(number));
        let pushed = number.ok_or(ReadingError::NotFinite);
        let pushed = pushed.and_then(|number| self.found.readings.push(name, number));
        self.flaw.check(name, pushed);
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

/// The time and the values of `{"ts": …, "values": {…}}`, as devices of `ThingsBoard` send it.
pub(super) fn timed_values(object: &str) -> Option<(Cow<'_, str>, &str)> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Timed<'a> {
        #[serde(borrow)]
        ts: &'a RawValue,
        #[serde(borrow)]
        values: &'a RawValue,
    }
    // Looks at the first key only, so that other payloads pay nothing.
    let first = object.strip_prefix('{')?.trim_start();
    if !first.starts_with("\"ts\"") && !first.starts_with("\"values\"") {
        return None;
    }
    let Timed { ts, values } = serde_json::from_str(object).ok()?;
    let values = Some(values.get()).filter(|values| values.starts_with('{'))?;
    Some((text(ts.get()), values))
}

impl<'a> Found<'a> {
    /// The JSON at the pointer of a capture, unless it is `null`.
    fn raw(&self, capture: Capture) -> Option<&'a str> {
        let (_, value) = self.captured.iter().rfind(|(known, _)| *known == capture)?;
        Some(*value).filter(|value| *value != "null")
    }

    /// The same as a text.
    pub(super) fn text(&self, capture: Capture) -> Option<Cow<'a, str>> {
        self.raw(capture).map(text)
    }

    /// The event that it tells of.
    pub(super) fn event(&self, kind: &EventKind, flaw: &mut Flaw) -> Option<Box<Event>> {
        let kind = match kind {
            EventKind::Fixed(kind) => Cow::Borrowed(kind.as_str()),
            EventKind::Captured => self.text(Capture::EventKind)?,
        };
        let data = self.raw(Capture::EventData).unwrap_or("null");
        if !is_metric_name(&kind) || data.len() > EVENT_BYTES_MAX {
            flaw.note(|| DecodeError::Event);
            return None;
        }
        Some(Box::new(Event {
            kind: kind.into_owned(),
            // Outside of texts only, where they are blanks: one event stays one line for whoever writes it on.
            data: data.replace(['\n', '\r'], " "),
        }))
    }
}

/// A text that is borrowed unless it has escapes.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// What a JSON text says, or any other value as it is written.
pub(super) fn text(value: &str) -> Cow<'_, str> {
    if !value.starts_with('"') {
        return Cow::Borrowed(value);
    }
    serde_json::from_str(value).map_or(Cow::Borrowed(value), |Text(text)| text)
}

type Tell<'a, 'f> = &'f mut dyn FnMut(&str, &'a str) -> Result<(), DecodeError>;

/// Tells each member of an object, or each item of an array with its index as the key.
pub(super) fn each<'a>(container: &'a str, tell: Tell<'a, '_>) -> Result<(), DecodeError> {
    let mut reader = serde_json::Deserializer::from_str(container);
    let mut stopped = None;
    let read = reader.deserialize_any(Members {
        tell,
        stopped: &mut stopped,
    });
    let read = read.and_then(|()| reader.end());
    read.map_err(|cause| stopped.unwrap_or_else(|| DecodeError::malformed("JSON", cause)))
}

/// Refuses what is no JSON.
pub(super) fn check(text: &str) -> Result<(), DecodeError> {
    let read = serde_json::from_str::<&RawValue>(text);
    read.map(drop)
        .map_err(|cause| DecodeError::malformed("JSON", cause))
}

struct Members<'a, 'f, 's> {
    tell: Tell<'a, 'f>,
    stopped: &'s mut Option<DecodeError>,
}

impl<'a> Members<'a, '_, '_> {
    fn tell<E: serde::de::Error>(&mut self, key: &str, value: &'a RawValue) -> Result<(), E> {
        (self.tell)(key, value.get()).map_err(|error| {
            *self.stopped = Some(error);
            E::custom("stopped")
        })
    }
}

impl<'a> Visitor<'a> for Members<'a, '_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some((Text(key), value)) = members.next_entry()? {
            self.tell(&key, value)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<(), A::Error> {
        let mut index = 0_usize;
        while let Some(value) = items.next_element()? {
            self.tell(itoa::Buffer::new().format(index), value)?;
            index += 1;
        }
        Ok(())
    }
}
