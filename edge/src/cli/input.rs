//! `umbel-edge send`: queues items from the command line or a pipe.

use std::{
    io::{self, BufRead as _, BufReader, Cursor, Read},
    path::Path,
};

use serde_json::Value;

use super::{args::SendCommand, print_line, queue};
use crate::{Error, Item, Queue, Result, files, queue::ITEM_BYTES_MAX};

/// Input that is available at once is queued in one write, up to this size.
const BUFFER_BYTES: usize = 64 << 10;
const READ_MAX: u64 = ITEM_BYTES_MAX as u64 + 1;

pub(super) fn send(dir: &Path, command: &SendCommand) -> Result<()> {
    let queue = queue(dir)?;
    match command {
        SendCommand::Event { json } => send_json(&queue, json.as_deref(), &Item::event),
        SendCommand::Telemetry { json } => send_json(&queue, json.as_deref(), &Item::telemetry),
        SendCommand::Report { json, shadow } => send_json(&queue, json.as_deref(), &|values| {
            Item::report(shadow.as_deref(), values)
        }),
        SendCommand::Message { topic, payload } => {
            let mut bytes = payload.clone().unwrap_or_default().into_bytes();
            if payload.is_none() {
                let result = io::stdin().take(READ_MAX).read_to_end(&mut bytes);
                result.map_err(stdin_error)?;
            }
            print_line(queue.push(&Item::message(topic, bytes)?)?)
        },
    }
}

type ItemFactory<'a> = dyn Fn(Value) -> Result<Item> + 'a;

/// Queues JSON input. Items before an invalid one are still queued, and their IDs are printed.
fn send_json(queue: &Queue, argument: Option<&str>, make_item: &ItemFactory<'_>) -> Result<()> {
    let source = match argument {
        // Probably an unset shell variable.
        Some(text) if text.trim().is_empty() => {
            return Err(Error::invalid("the JSON", "it is empty"));
        },
        Some(text) => Box::new(text.as_bytes()),
        None => standard_input()?,
    };

    let mut reader = BufReader::with_capacity(BUFFER_BYTES, source);
    let mut items = Vec::new();
    let mut line_number = 0;
    let mut batch_bytes = 0;
    loop {
        let result =
            read_json_values(&mut reader, &mut line_number, &mut batch_bytes).and_then(|values| {
                let Some(values) = values else {
                    return Ok(false);
                };
                for value in values {
                    let line_error =
                        |error| Error::invalid(format_args!("line {line_number}"), error);
                    items.push(make_item(value).map_err(line_error)?);
                }
                Ok(true)
            });

        let has_more = matches!(result, Ok(true));
        let has_buffered_line =
            has_more && batch_bytes < BUFFER_BYTES && reader.buffer().contains(&b'\n');
        if !has_buffered_line && !items.is_empty() {
            print_line(queue.push_all(&items)?.join("\n"))?;
            items.clear();
            batch_bytes = 0;
        }
        if !has_more {
            return result.map(drop);
        }
    }
}

/// Reads the values of the next line, or of several lines if a value spans them. Flattens arrays. Returns `None` at the end.
fn read_json_values(
    reader: &mut BufReader<impl Read>,
    line_number: &mut usize,
    batch_bytes: &mut usize,
) -> Result<Option<Vec<Value>>> {
    let mut text = Vec::new();
    let first_line = *line_number + 1;
    let invalid = |reason: &dyn std::fmt::Display| {
        Error::invalid(format_args!("from line {first_line} on"), reason)
    };

    loop {
        let line_start = text.len();
        let bytes_read = reader
            .take(READ_MAX)
            .read_until(b'\n', &mut text)
            .map_err(stdin_error)?;
        *line_number += 1;
        *batch_bytes += bytes_read;
        if text.is_empty() {
            return Ok(None);
        }
        if text.len() > ITEM_BYTES_MAX {
            return Err(invalid(&"it has more than 32 MiB"));
        }

        // In a multi-line value, an indented line is rarely the last one, so postpone parsing.
        let is_continuation =
            line_start > 0 && text.get(line_start).is_some_and(u8::is_ascii_whitespace);
        if is_continuation {
            continue;
        }

        let json = text.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(&text);
        match serde_json::Deserializer::from_slice(json)
            .into_iter()
            .collect::<Result<Vec<Value>, _>>()
        {
            Ok(values) => return Ok(Some(values.into_iter().flat_map(flatten_array).collect())),
            Err(error) if error.is_eof() && bytes_read > 0 => {},
            Err(error) => return Err(invalid(&format_args!("it is not JSON: {error}"))),
        }
    }
}

fn flatten_array(value: Value) -> Vec<Value> {
    if let Value::Array(values) = value {
        values
    } else {
        vec![value]
    }
}

/// Returns standard input as UTF-8. Converts UTF-16 files from Windows.
fn standard_input<'a>() -> Result<Box<dyn Read + 'a>> {
    let mut input = io::stdin().lock();
    if !matches!(
        input.fill_buf().map_err(stdin_error)?,
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]
    ) {
        return Ok(Box::new(input));
    }

    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes).map_err(stdin_error)?;
    let text =
        files::decode(bytes).ok_or_else(|| Error::invalid("standard input", "it is not text"))?;
    Ok(Box::new(Cursor::new(text)))
}

fn stdin_error(error: io::Error) -> Error {
    Error::file(Path::new("standard input"), error)
}
