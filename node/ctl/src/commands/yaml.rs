//! `-o yaml`. It does not use serde, whose numbers would round the wide numbers of shadows.

use std::fmt::Write as _;

use umbel_core::json::{Json, write_value};

use crate::terminal::is_terminal_safe;

/// Words that some YAML reader takes for a Boolean, a number or null.
const KEYWORDS: [&str; 12] = [
    "true", "false", "yes", "no", "on", "off", "y", "n", "null", "nan", "inf", "infinity",
];

pub(super) fn document(value: &Json) -> String {
    let mut out = String::new();
    write_block(&mut out, value, 0);
    out + "\n"
}

fn write_block(out: &mut String, value: &Json, depth: usize) {
    match value {
        Json::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    new_line(out, depth);
                }
                out.push_str("- ");
                write_block(out, item, depth + 1);
            }
        },
        Json::Object(fields) if !fields.is_empty() => {
            for (index, (name, value)) in fields.iter().enumerate() {
                if index > 0 {
                    new_line(out, depth);
                }

                write_text(out, name);
                out.push(':');
                if is_block(value) {
                    new_line(out, depth + 1);
                } else {
                    out.push(' ');
                }
                write_block(out, value, depth + 1);
            }
        },
        Json::Text(text) => write_text(out, text),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Array(_) | Json::Object(_) => {
            write_value(out, value);
        },
    }
}

fn is_block(value: &Json) -> bool {
    matches!(value, Json::Array(items) if !items.is_empty())
        || value.as_object().is_some_and(|fields| !fields.is_empty())
}

fn new_line(out: &mut String, depth: usize) {
    out.push('\n');
    out.extend(std::iter::repeat_n("  ", depth));
}

fn write_text(out: &mut String, text: &str) {
    let is_bare = text.starts_with(char::is_alphabetic)
        && !text.ends_with(' ')
        && text
            .chars()
            .all(|c| c.is_alphanumeric() || " _-./".contains(c))
        && !KEYWORDS
            .iter()
            .any(|keyword| text.eq_ignore_ascii_case(keyword));
    if is_bare {
        return out.push_str(text);
    }

    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\t' => out.extend(character.escape_default()),
            _ if is_terminal_safe(character) && !matches!(character, '\u{fffe}' | '\u{ffff}') => {
                out.push(character);
            },
            _ => {
                write!(out, "\\U{:08x}", u32::from(character))
                    .expect("writing to a String cannot fail");
            },
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::commands::client::read_json;

    #[test]
    fn yaml_reads_back_as_the_same_value() {
        let value = json!({
            "on": ["no", "007", "a: b #c", "", "x ", "a\n\"\\", "\u{1b}[2J\u{e0041}", "Büro 3"],
            "nested": [[1, [2.5]], {"a": {}, "b": [], "c": {"d": null}}],
        });
        let yaml = document(&read_json(value.to_string().as_bytes()).unwrap());
        assert_eq!(
            serde_saphyr::from_str::<Value>(&yaml).unwrap(),
            value,
            "{yaml}"
        );
    }
}
