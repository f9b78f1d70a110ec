//! "Did you mean": the nearest known key for a mistyped one.

use umbel_core::spelling::nearest;

/// Adds a suggestion to serde's "unknown field `x`, expected one of `a`, `b`" text.
pub(super) fn with_suggestion(message: &str) -> String {
    let mut quoted = message.split('`').skip(1).step_by(2);
    let is_unknown = message.starts_with("unknown ");
    let suggestion = match quoted.next() {
        // Keys and enum values are lowercase.
        Some(unknown_name) if is_unknown => nearest(&unknown_name.to_lowercase(), quoted),
        _ => None,
    };
    match suggestion {
        Some(candidate) => format!("{message}; did you mean `{candidate}`?"),
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggestion_is_added_to_the_message_of_serde() {
        let text = "unknown field `bnd`, expected `bind` or `name`";
        assert_eq!(
            with_suggestion(text),
            format!("{text}; did you mean `bind`?")
        );
        let text = "unknown variant `TCP`, expected one of `tcp`, `tls`";
        assert!(with_suggestion(text).ends_with("did you mean `tcp`?"));
        assert_eq!(with_suggestion("invalid type `x`"), "invalid type `x`");
    }
}
