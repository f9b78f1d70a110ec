//! A pre-scan that enforces the limits before a value is built.

use std::ops::Range;

use super::{
    DEPTH_MAX, JsonError, JsonLimits, build::ParseState, number::parse_precise,
    truncate_for_display,
};

/// The result of a successful pre-scan.
pub(super) struct Prescan {
    pub(super) state: ParseState,
    /// The text with out-of-range numbers replaced by zero, or `None` if it has none.
    pub(super) sanitized: Option<String>,
}

impl Prescan {
    /// Checks the limits. Syntax errors are left to the parser.
    pub(super) fn scan(text: &str, limits: &JsonLimits) -> Result<Self, JsonError> {
        let depth_max = limits.depth.min(DEPTH_MAX);
        let mut depth = 0_usize;
        let mut node_count = 1_usize;
        let mut number_count = 0;
        let mut string_bytes = 0_usize;
        let mut prescan = Self {
            state: ParseState::new(limits.repeated_keys),
            sanitized: None,
        };

        let mut rest = text.as_bytes();
        while let Some((&byte, after)) = rest.split_first() {
            let start = text.len() - rest.len();
            rest = after;
            match byte {
                b'"' => (string_bytes, rest) = skip_string(rest),
                b'{' | b'[' => {
                    depth += 1;
                    node_count += 1;
                },
                b'}' | b']' => depth = depth.saturating_sub(1),
                b',' => node_count += 1,
                b':' if string_bytes > limits.key_bytes => {
                    let max = limits.key_bytes;
                    return Err(JsonError::KeyTooLong { max });
                },
                b'-' | b'0'..=b'9' => {
                    rest = skip_number(rest);
                    prescan.number(text, start..text.len() - rest.len(), number_count, limits)?;
                    number_count += 1;
                },
                _ => {},
            }

            if depth > depth_max {
                return Err(JsonError::TooDeep { max: depth_max });
            }
            if node_count > limits.nodes {
                return Err(JsonError::TooManyNodes { max: limits.nodes });
            }
        }
        Ok(prescan)
    }

    /// Parses a number precisely if the parser would round or reject it.
    fn number(
        &mut self,
        text: &str,
        range: Range<usize>,
        index: usize,
        limits: &JsonLimits,
    ) -> Result<(), JsonError> {
        let literal = text.get(range.clone()).unwrap_or_default();
        let Some(precise) = parse_precise(literal) else {
            return Ok(());
        };

        if precise.is_wide {
            if !limits.wide_numbers {
                return Err(JsonError::Number(truncate_for_display(literal)));
            }
            // Keep the length, so that error positions stay correct.
            let zero = format!("{:<1$}", 0, literal.len());
            let sanitized = self.sanitized.get_or_insert_with(|| text.to_owned());
            sanitized.replace_range(range, &zero);
        }

        self.state.precise_numbers.push((index, precise.number));
        Ok(())
    }
}

/// The length of the string that begins here, and what follows its closing quote.
fn skip_string(text: &[u8]) -> (usize, &[u8]) {
    let mut escaped = false;
    for (index, &byte) in text.iter().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return (index, text.get(index + 1..).unwrap_or_default()),
            _ => {},
        }
    }
    (text.len(), &[])
}

/// Skips the rest of a number whose first character was already consumed.
fn skip_number(text: &[u8]) -> &[u8] {
    let length = text
        .iter()
        .position(|byte| !matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-'))
        .unwrap_or(text.len());
    text.get(length..).unwrap_or_default()
}
