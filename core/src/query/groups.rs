//! Expands dynamic groups in a query. A record lists only its static groups, so each dynamic
//! group's query is substituted before evaluation.

use super::{
    COMPOSED_LIMITS, Query, QueryError,
    field::Field,
    token::{Token, tokens, unescape},
    value::{Literal, Predicate, Value},
};
use crate::ids::Name;

impl Query {
    /// Expands the dynamic groups in this query. Calls `groups` only if the query has a group term.
    /// Group terms inside the expanded queries match only static groups.
    pub fn expand_groups(
        &self,
        groups: impl FnOnce() -> Vec<(Name, Self)>,
    ) -> Result<Self, QueryError> {
        let tokens = tokens(&self.text)?;
        let tokens: Vec<_> = tokens.into_iter().map(|(_, token)| token).collect();
        if !(0..tokens.len()).any(|index| is_group_term(&tokens, index)) {
            return Ok(self.clone());
        }

        let groups = groups();
        let mut expander = GroupExpander::default();
        let mut position = 0;
        while let Some(token) = tokens.get(position) {
            if expander.state == ScanState::Outside && is_group_term(&tokens, position) {
                expander.state = ScanState::Next;
                position += 2;
            } else {
                expander.add(*token, &groups);
                position += 1;
            }
        }

        if expander.has_changed {
            Self::parse_with_limits(&expander.texts.join(" "), &COMPOSED_LIMITS)
        } else {
            Ok(self.clone())
        }
    }
}

/// Returns whether a group term starts at this token.
fn is_group_term(tokens: &[Token<'_>], index: usize) -> bool {
    let Some(Token::Word(name)) = tokens.get(index) else {
        return false;
    };
    tokens.get(index + 1) == Some(&Token::Symbol(":"))
        && Field::parse(&unescape(name)) == Ok(Field::Group)
}

/// Tracks whether the next tokens are values of the group field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ScanState {
    /// Outside a group term.
    #[default]
    Outside,
    /// The next token starts the value of a group term.
    Next,
    /// Inside a group term's parentheses, at this depth.
    Within(usize),
}

/// The rewritten query under construction.
#[derive(Default)]
struct GroupExpander {
    texts: Vec<String>,
    state: ScanState,
    has_changed: bool,
}

impl GroupExpander {
    fn add(&mut self, token: Token<'_>, groups: &[(Name, Query)]) {
        let next_state = match (self.state, token) {
            (ScanState::Next, Token::Symbol("(")) => ScanState::Within(1),
            (ScanState::Within(depth), Token::Symbol("(")) => ScanState::Within(depth + 1),
            (ScanState::Within(depth), Token::Symbol(")")) if depth > 1 => {
                ScanState::Within(depth - 1)
            },
            (ScanState::Within(_), Token::Symbol(")"))
            | (ScanState::Next | ScanState::Outside, _) => ScanState::Outside,
            (ScanState::Within(_), _) => self.state,
        };

        let is_value = !matches!(token, Token::Symbol(_) | Token::Word("AND" | "OR" | "NOT"));
        let text = if self.state == ScanState::Outside {
            token_text(token)
        } else if is_value {
            self.value(token, groups)
        } else if (self.state, next_state) == (ScanState::Next, ScanState::Outside) {
            // A range matches only static groups.
            format!("group:{}", token_text(token))
        } else {
            token_text(token)
        };

        self.texts.push(text);
        self.state = next_state;
    }

    /// Expands a group value with the queries of all dynamic groups that it matches.
    fn value(&mut self, token: Token<'_>, groups: &[(Name, Query)]) -> String {
        let predicate = match token {
            Token::Phrase(text) => Predicate::Equals(Literal::new(text)),
            Token::Word(text) | Token::Symbol(text) => Predicate::from_unquoted(text),
        };

        let matching_groups = groups
            .iter()
            .filter(|(name, _)| predicate.matches(Value::Text(name.as_str())));
        let queries: Vec<_> = matching_groups
            .map(|(_, query)| format!(" OR ({query})"))
            .collect();
        let term = format!("group:{}", token_text(token));
        if queries.is_empty() {
            return term;
        }

        self.has_changed = true;
        format!("({term}{})", queries.concat())
    }
}

pub(super) fn token_text(token: Token<'_>) -> String {
    match token {
        Token::Symbol(text) | Token::Word(text) => text.to_owned(),
        Token::Phrase(text) => format!("\"{text}\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        device::{DeviceRecord, Kind},
        query::QueryableDevice,
        time::Timestamp,
    };

    fn groups() -> Vec<(Name, Query)> {
        let groups = [
            ("cameras", "type:camera OR type:webcam"),
            ("upstairs", "tags.floor:>0"),
        ];
        let groups = groups.map(|(name, query)| {
            let name = Name::parse(name).expect("a name");
            (name, Query::parse(query).expect("a query"))
        });
        groups.into()
    }

    fn device(kind: &str, floor: &str, group: &str) -> DeviceRecord {
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
        let attributes = &mut record.attributes;
        attributes.device_type = Some(kind.to_owned());
        attributes.tags = [("floor".to_owned(), floor.to_owned())].into();
        attributes.groups = Name::parse(group).into_iter().collect();
        record
    }

    #[test]
    fn a_dynamic_group_contains_the_matching_devices() {
        let camera = device("camera", "0", "hall");
        let lamp = device("lamp", "2", "floor-2");
        let matches = |query: &str, record: &DeviceRecord| {
            let query = Query::parse(query).expect(query);
            let query = query.expand_groups(groups).expect("short enough");
            // Round-trip through the wire format.
            let query = Query::try_from(String::from(query)).expect("readable");
            query.matches(&QueryableDevice {
                id: "x",
                record,
                flapping: false,
            })
        };
        for (query, of_camera, of_lamp) in [
            ("group:cameras", true, false),
            ("thingGroupNames:CAMERAS", true, false),
            ("group:\"upstairs\"", false, true),
            ("group:hall", true, false),
            ("NOT group:cameras", false, true),
            ("-group:(upstairs OR hall)", false, false),
            ("group:(cameras hall) type:camera", true, false),
            (
                "group:(NOT (cameras OR floor-3)) tags.floor:[2 TO 3]",
                false,
                true,
            ),
            ("group:cam* OR tags.floor:>-1", true, true),
            ("group:*", true, true),
            ("group:[h TO i] OR id:y", true, false),
            ("site:cameras OR cameras", false, false),
        ] {
            let found = (matches(query, &camera), matches(query, &lamp));
            assert_eq!(found, (of_camera, of_lamp), "{query}");
        }
    }

    #[test]
    fn a_query_that_names_no_such_group_stays_as_it_is() {
        for text in ["site:hq  OR x", "group:hall", "group:(a OR b)"] {
            let query = Query::parse(text).expect(text);
            let same = query.expand_groups(groups).expect(text);
            assert_eq!(same.as_str(), text);
        }
        let query = Query::parse("site:hq").expect("a query");
        let same = query.expand_groups(|| panic!("groups must not be loaded"));
        assert_eq!(same.expect("the same"), query);
    }
}
