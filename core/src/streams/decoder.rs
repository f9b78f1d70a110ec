//! From a payload to samples. Topics, clients and rights are not known here.

use std::borrow::Cow;

use super::{
    BaseName, Capture, DecodeError, Encoding, Event, EventKind, FrameField, Readings, Scale,
    Selection,
    error::Flaw,
    frame, json,
    repair::{repair_json, text},
    scale::spelled,
    senml, time,
};
use crate::{json::shown, time::Timestamp, zone::Zone};

/// Most reports of one message: a day's values of one a minute.
pub const REPORTS_MAX: usize = 1500;

/// Reads payloads of one format.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoder(pub(crate) Format);

/// What payloads are.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Format {
    /// One number, with the name that it has unless the topic says one.
    Number(String, Scale),
    /// Packed numbers, as they are or as text.
    Frame(Option<Encoding>, Vec<FrameField>),
    /// JSON, in which one member may be a frame.
    Json {
        selection: Selection,
        frame: Option<(Encoding, Vec<FrameField>)>,
        event: Option<EventKind>,
        /// The zone of timestamps without an offset.
        zone: Zone,
    },
    SenmlJson(BaseName),
    SenmlCbor(BaseName),
}

/// What a payload says of one time. It may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample<'a> {
    /// The device, if the payload names one.
    pub device: Option<Cow<'a, str>>,
    /// When it was measured, if the payload says so.
    pub at: Option<Timestamp>,
    /// The numbers.
    pub readings: Readings,
    /// What happened.
    pub event: Option<Box<Event>>,
}

/// Takes the samples of a payload.
pub(super) type Take<'f> = &'f mut dyn FnMut(Sample<'_>);

impl Decoder {
    /// Tells the samples of a payload that came `now`, and the first thing that was wrong with it. `metric` is the name for a
    /// plain number.
    pub fn decode(
        &self,
        payload: &[u8],
        metric: Option<&str>,
        now: Timestamp,
        take: &mut dyn FnMut(Sample<'_>),
    ) -> Option<DecodeError> {
        let mut flaw = Flaw::default();
        let read = self.read(payload, metric, now, take, &mut flaw);
        read.err().or(flaw.0)
    }

    fn read(
        &self,
        payload: &[u8],
        metric: Option<&str>,
        now: Timestamp,
        take: Take<'_>,
        flaw: &mut Flaw,
    ) -> Result<(), DecodeError> {
        let mut sample = Sample::default();
        match &self.0 {
            Format::Number(name, scale) => {
                let name = metric.unwrap_or(name);
                let value = scale.apply(number(&text(payload)?)?);
                flaw.check(name, sample.readings.push(name, value));
            },
            Format::Frame(None, fields) => frame::read(fields, payload, &mut sample.readings, flaw),
            Format::Frame(Some(encoding), fields) => {
                let bytes = encoding.bytes(trimmed(&text(payload)?))?;
                frame::read(fields, &bytes, &mut sample.readings, flaw);
            },
            Format::Json {
                selection,
                frame,
                event,
                zone,
            } => {
                let document = Document {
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
                    senml::of_json(text, *base, now, take, flaw)
                });
            },
            Format::SenmlCbor(base) => return senml::of_cbor(payload, *base, now, take, flaw),
        }
        take(sample);
        Ok(())
    }
}

type ReadJson<'f> = &'f mut dyn FnMut(&str, Take<'_>, &mut Flaw) -> Result<(), DecodeError>;

/// Reads the payload as it is, and a second time only if it is malformed and can be repaired.
fn read_json(
    payload: &[u8],
    take: Take<'_>,
    flaw: &mut Flaw,
    read: ReadJson<'_>,
) -> Result<(), DecodeError> {
    let text = text(payload)?;
    let (text, mut taken) = (trimmed(&text), 0_usize);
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
    flaw.note(|| DecodeError::Repaired(cause.clone()));
    Ok(())
}

/// How a JSON payload is read.
struct Document<'a> {
    selection: &'a Selection,
    frame: Option<&'a (Encoding, Vec<FrameField>)>,
    event: Option<&'a EventKind>,
    zone: &'a Zone,
    now: Timestamp,
}

impl Document<'_> {
    fn read(&self, text: &str, take: Take<'_>, flaw: &mut Flaw) -> Result<(), DecodeError> {
        let is_batch = text.strip_prefix('[').map(str::trim_start);
        let is_batch = is_batch.is_some_and(|items| items.starts_with('{'));
        if !is_batch || self.selection.indexes_root() {
            // The walk checks an object or an array as it goes.
            if !text.starts_with(['{', '[']) {
                json::check(text)?;
            }
            take(self.sample(text, flaw)?);
            return Ok(());
        }
        let mut count = 0;
        json::each(text, &mut |_, item| {
            count += 1;
            if count > REPORTS_MAX {
                return Err(DecodeError::TooManyReports);
            }
            match self.sample(item, flaw) {
                Ok(sample) => take(sample),
                Err(error) => flaw.note(|| error),
            }
            Ok(())
        })
    }

    fn sample<'a>(&self, text: &'a str, flaw: &mut Flaw) -> Result<Sample<'a>, DecodeError> {
        let is_plain = self.event.is_none() && self.selection.takes_timed_values();
        if let Some((time, values)) = is_plain.then(|| json::timed_values(text)).flatten() {
            return Ok(Sample {
                readings: self.selection.find(values, flaw)?.readings,
                at: self.time(&time, flaw),
                ..Sample::default()
            });
        }
        let mut found = self.selection.find(text, flaw)?;
        if let Some(((encoding, fields), text)) = self.frame.zip(found.text(Capture::Frame)) {
            frame::read(fields, &encoding.bytes(&text)?, &mut found.readings, flaw);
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

    fn time(&self, text: &str, flaw: &mut Flaw) -> Option<Timestamp> {
        let at = time::of_text(text, self.zone, self.now);
        if at.is_none() {
            flaw.note(|| DecodeError::Time(shown(text)));
        }
        at
    }
}

/// Without a byte-order mark, and without the zero that firmware in C sends along.
pub(crate) fn trimmed(text: &str) -> &str {
    text.trim_matches([' ', '\t', '\r', '\n', '\0', '\u{feff}'])
}

fn number(text: &str) -> Result<f64, DecodeError> {
    let text = json::text(trimmed(text));
    spelled(&text).ok_or_else(|| {
        let cause = format!(
            "`{}` is not like `21.5`, `-3e2`, `true` or `off`",
            shown(&text)
        );
        DecodeError::malformed("a number", cause)
    })
}
