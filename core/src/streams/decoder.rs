//! Decodes payloads into samples, independently of topics, clients and permissions.

use std::borrow::Cow;

use super::{
    BaseName, Capture, DecodeError, Encoding, Event, EventKind, FrameField, PointerTree, Readings,
    Scale,
    error::FirstError,
    frame, json,
    repair::{repair_json, text},
    scale::parse_number_or_bool,
    senml, time,
};
use crate::{json::truncate_for_display, time::Timestamp, zone::Zone};

/// Maximum reports per message. Covers a day at one value per minute.
pub const REPORTS_MAX: usize = 1500;

/// Decodes payloads of one format.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoder(pub(crate) Format);

/// A payload format.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Format {
    /// A single number, with the metric name to use if the topic has none.
    Number(String, Scale),
    /// A binary frame of packed numbers, raw or text-encoded.
    Frame(Option<Encoding>, Vec<FrameField>),
    /// JSON in which one field may contain a frame.
    Json {
        selection: PointerTree,
        frame: Option<(Encoding, Vec<FrameField>)>,
        event: Option<EventKind>,
        /// The zone of timestamps without an offset.
        zone: Zone,
    },
    SenmlJson(BaseName),
    SenmlCbor(BaseName),
}

/// The data in a payload for one point in time. May be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample<'a> {
    /// The device, if the payload names one.
    pub device: Option<Cow<'a, str>>,
    /// Measurement time, if the payload has one.
    pub at: Option<Timestamp>,
    pub readings: Readings,
    pub event: Option<Box<Event>>,
}

/// Callback that receives the samples of a payload.
pub(super) type OnSample<'f> = &'f mut dyn FnMut(Sample<'_>);

impl Decoder {
    /// Decodes a payload received at `now`, passes each sample to `take` and returns the first
    /// error. `metric` is the name for a plain number.
    pub fn decode(
        &self,
        payload: &[u8],
        metric: Option<&str>,
        now: Timestamp,
        take: &mut dyn FnMut(Sample<'_>),
    ) -> Option<DecodeError> {
        let mut flaw = FirstError::default();
        let read = self.read(payload, metric, now, take, &mut flaw);
        read.err().or(flaw.0)
    }

    fn read(
        &self,
        payload: &[u8],
        metric: Option<&str>,
        now: Timestamp,
        take: OnSample<'_>,
        flaw: &mut FirstError,
    ) -> Result<(), DecodeError> {
        let mut sample = Sample::default();
        match &self.0 {
            Format::Number(name, scale) => {
                let name = metric.unwrap_or(name);
                let value = scale.apply(parse_plain_number(&text(payload)?)?);
                flaw.check(name, sample.readings.push(name, value));
            },
            Format::Frame(None, fields) => frame::read(fields, payload, &mut sample.readings, flaw),
            Format::Frame(Some(encoding), fields) => {
                let bytes = encoding.decode(trim_payload(&text(payload)?))?;
                frame::read(fields, &bytes, &mut sample.readings, flaw);
            },
            Format::Json {
                selection,
                frame,
                event,
                zone,
            } => {
                let document = JsonDecoder {
                    selection,
                    frame: frame.as_ref(),
                    event: event.as_ref(),
                    zone,
                    now,
                };
                return read_json(payload, take, flaw, &mut |text, take, flaw| {
                    document.read(text, take, flaw)
                });
            },
            Format::SenmlJson(base) => {
                return read_json(payload, take, flaw, &mut |text, take, flaw| {
                    senml::decode_json(text, *base, now, take, flaw)
                });
            },
            Format::SenmlCbor(base) => return senml::decode_cbor(payload, *base, now, take, flaw),
        }
        take(sample);
        Ok(())
    }
}

type ReadJson<'f> =
    &'f mut dyn FnMut(&str, OnSample<'_>, &mut FirstError) -> Result<(), DecodeError>;

/// Decodes the payload, with a second pass only if it is malformed and can be repaired.
fn read_json(
    payload: &[u8],
    take: OnSample<'_>,
    flaw: &mut FirstError,
    read: ReadJson<'_>,
) -> Result<(), DecodeError> {
    let text = text(payload)?;
    let (text, mut taken) = (trim_payload(&text), 0_usize);
    let mut count = |sample: Sample<'_>| {
        taken += 1;
        take(sample);
    };
    let first = read(text, &mut count, flaw);
    let Err(DecodeError::Malformed { cause, .. }) = &first else {
        return first;
    };
    let Some(repaired) = repair_json(text) else {
        return first;
    };
    let mut skip_taken = |sample: Sample<'_>| match taken.checked_sub(1) {
        Some(left) => taken = left,
        None => take(sample),
    };
    read(&repaired, &mut skip_taken, flaw)?;
    flaw.record(|| DecodeError::Repaired(cause.clone()));
    Ok(())
}

/// Settings for decoding a JSON payload.
struct JsonDecoder<'a> {
    selection: &'a PointerTree,
    frame: Option<&'a (Encoding, Vec<FrameField>)>,
    event: Option<&'a EventKind>,
    zone: &'a Zone,
    now: Timestamp,
}

impl JsonDecoder<'_> {
    fn read(
        &self,
        text: &str,
        take: OnSample<'_>,
        flaw: &mut FirstError,
    ) -> Result<(), DecodeError> {
        let is_batch = text.strip_prefix('[').map(str::trim_start);
        let is_batch = is_batch.is_some_and(|items| items.starts_with('{'));
        if !is_batch || self.selection.indexes_root() {
            // Objects and arrays are validated during traversal.
            if !text.starts_with(['{', '[']) {
                json::check(text)?;
            }
            take(self.sample(text, flaw)?);
            return Ok(());
        }
        let mut count = 0;
        json::for_each_entry(text, &mut |_, item| {
            count += 1;
            if count > REPORTS_MAX {
                return Err(DecodeError::TooManyReports);
            }
            match self.sample(item, flaw) {
                Ok(sample) => take(sample),
                Err(error) => flaw.record(|| error),
            }
            Ok(())
        })
    }

    fn sample<'a>(&self, text: &'a str, flaw: &mut FirstError) -> Result<Sample<'a>, DecodeError> {
        let is_plain = self.event.is_none() && self.selection.unwraps_timed_values();
        if let Some((time, values)) = is_plain.then(|| json::timed_values(text)).flatten() {
            return Ok(Sample {
                readings: self.selection.extract(values, flaw)?.readings,
                at: self.time(&time, flaw),
                ..Sample::default()
            });
        }
        let mut found = self.selection.extract(text, flaw)?;
        if let Some(((encoding, fields), text)) = self.frame.zip(found.text(Capture::Frame)) {
            frame::read(fields, &encoding.decode(&text)?, &mut found.readings, flaw);
        }
        Ok(Sample {
            device: found.text(Capture::Device),
            at: found
                .text(Capture::Time)
                .and_then(|text| self.time(&text, flaw)),
            event: self.event.and_then(|kind| found.event(kind, flaw)),
            readings: found.readings,
        })
    }

    fn time(&self, text: &str, flaw: &mut FirstError) -> Option<Timestamp> {
        let at = time::parse_timestamp(text, self.zone, self.now);
        if at.is_none() {
            flaw.record(|| DecodeError::Time(truncate_for_display(text)));
        }
        at
    }
}

/// Applies `metric_prefix`.
pub(crate) fn prefixed(readings: Readings, prefix: Option<&str>) -> Result<Readings, DecodeError> {
    let Some(prefix) = prefix else {
        return Ok(readings);
    };
    let mut named = Readings::default();
    for (name, value) in readings.iter() {
        let pushed = named.push(&format!("{prefix}.{name}"), value);
        pushed.map_err(|cause| DecodeError::Mapping(cause.to_string()))?;
    }
    Ok(named)
}

/// Trims whitespace, byte-order marks and the NUL terminator that C firmware sends.
pub(crate) fn trim_payload(text: &str) -> &str {
    text.trim_matches([' ', '\t', '\r', '\n', '\0', '\u{feff}'])
}

fn parse_plain_number(text: &str) -> Result<f64, DecodeError> {
    let text = json::text(trim_payload(text));
    parse_number_or_bool(&text).ok_or_else(|| {
        let cause = format!(
            "`{}` is not like `21.5`, `-3e2`, `true` or `off`",
            truncate_for_display(&text)
        );
        DecodeError::malformed("a number", cause)
    })
}
