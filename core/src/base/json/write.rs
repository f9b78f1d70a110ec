//! Compact JSON serialization into a string.

use std::fmt::{Display, Write as _};

use super::{Json, Number};

/// Appends a string literal.
pub fn write_string(out: &mut String, text: &str) {
    out.push('"');
    let mut rest = text;
    while let Some(offset) = rest
        .bytes()
        .position(|byte| byte < 0x20 || byte == b'"' || byte == b'\\')
    {
        let (safe_prefix, tail) = rest.split_at(offset);
        out.push_str(safe_prefix);
        let mut characters = tail.chars();
        match characters.next() {
            Some('"') => out.push_str("\\\""),
            Some('\\') => out.push_str("\\\\"),
            Some('\n') => out.push_str("\\n"),
            Some('\r') => out.push_str("\\r"),
            Some('\t') => out.push_str("\\t"),
            Some(control) => write_display(out, format_args!("\\u{:04x}", u32::from(control))),
            None => {},
        }
        rest = characters.as_str();
    }

    out.push_str(rest);
    out.push('"');
}

/// Appends a number.
pub fn write_number(out: &mut String, number: &Number) {
    match number {
        Number::Exact(text) => out.push_str(text),
        Number::Plain(number) => match number.as_u64() {
            Some(integer) => write_u64(out, integer),
            None => write_display(out, number),
        },
    }
}

/// Appends an integer. Avoids `fmt`, whose cost would dominate for documents and metadata.
pub(crate) fn write_u64(out: &mut String, integer: u64) {
    out.push_str(itoa::Buffer::new().format(integer));
}

/// Appends a value without whitespace.
pub fn write_value(out: &mut String, value: &Json) {
    match value {
        Json::Null => out.push_str("null"),
        Json::Bool(flag) => out.push_str(if *flag { "true" } else { "false" }),
        Json::Number(number) => write_number(out, number),
        Json::Text(text) => write_string(out, text),
        Json::Array(items) => write_list(out, items.iter(), write_value),
        Json::Object(fields) => write_fields(out, fields.iter(), write_value),
    }
}

/// Appends an array.
pub(crate) fn write_list<T>(
    out: &mut String,
    items: impl Iterator<Item = T>,
    mut write: impl FnMut(&mut String, T),
) {
    out.push('[');
    for (index, item) in items.enumerate() {
        if index > 0 {
            out.push(',');
        }
        write(out, item);
    }
    out.push(']');
}

/// Appends an object.
pub(crate) fn write_fields<K: AsRef<str>, T>(
    out: &mut String,
    fields: impl Iterator<Item = (K, T)>,
    mut write: impl FnMut(&mut String, T),
) {
    out.push('{');
    for (index, (key, value)) in fields.enumerate() {
        if index > 0 {
            out.push(',');
        }
        write_string(out, key.as_ref());
        out.push(':');
        write(out, value);
    }
    out.push('}');
}

/// Appends a value's `Display` output.
pub(crate) fn write_display(out: &mut String, value: impl Display) {
    write!(out, "{value}").expect("writing to a String cannot fail");
}
