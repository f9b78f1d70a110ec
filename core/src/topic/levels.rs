//! Zero-copy splitting of topics and filters into levels.
//!
//! A `rest` is the remainder after some levels. It is empty or starts with a slash.

use memchr::memchr;

/// The first level, and the rest with its leading slash.
pub(super) fn split_level(text: &str) -> (&str, &str) {
    let end = memchr(b'/', text.as_bytes()).unwrap_or(text.len());
    text.split_at_checked(end).unwrap_or((text, ""))
}

/// Strips the leading slash. Returns `None` if no levels remain.
pub(super) fn strip_separator(rest: &str) -> Option<&str> {
    rest.strip_prefix('/')
}

/// The leading literal levels of `rest`, including slashes.
pub(super) fn literal_run(rest: &str) -> &str {
    let mut end = 0;
    let mut remaining = rest;
    while let Some(text) = strip_separator(remaining) {
        let (level, after) = split_level(text);
        if matches!(level, "+" | "#") {
            break;
        }
        end += 1 + level.len();
        remaining = after;
    }
    rest.get(..end).unwrap_or_default()
}

/// The length in bytes of the common prefix of two remainders, counting only whole levels.
pub(super) fn common_prefix_len(left: &str, right: &str) -> usize {
    let common_len = left
        .bytes()
        .zip(right.bytes())
        .take_while(|(a, b)| a == b)
        .count();
    let is_boundary = |text: &str| {
        text.as_bytes()
            .get(common_len)
            .is_none_or(|byte| *byte == b'/')
    };
    if is_boundary(left) && is_boundary(right) {
        return common_len;
    }

    left.as_bytes()
        .iter()
        .take(common_len)
        .rposition(|byte| *byte == b'/')
        .unwrap_or_default()
}
