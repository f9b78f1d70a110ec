//! Groups that choose their devices by a query of their own. A record knows only those that somebody put its device into, so
//! the queries of the others stand in the place of their names before a record is asked.

use super::{
    COMPOSED, Query, QueryError,
    field::Field,
    token::{Token, plain, tokens},
    value::{Test, Value, Word},
};
use crate::ids::Name;

impl Query {
    /// The same question, where groups that have a query are asked for with it. `groups` are these, and are only looked for
    /// if the question is about groups. What their queries say of groups is about those that devices were put into.
    pub fn with_groups(
        &self,
        groups: impl FnOnce() -> Vec<(Name, Self)>,
    ) -> Result<Self, QueryError> {
        let tokens = tokens(&self.text)?;
        let tokens: Vec<_> = tokens.into_iter().map(|(_, token)| token).collect();
        if !(0..tokens.len()).any(|at| is_about_groups(&tokens, at)) {
            return Ok(self.clone());
        }
        let groups = groups();
        let mut parts = Parts::default();
        let mut rest = 0;
        while let Some(token) = tokens.get(rest) {
            if parts.values == Values::OfOthers && is_about_groups(&tokens, rest) {
                parts.values = Values::Next;
                rest += 2;
            } else {
                parts.add(*token, &groups);
                rest += 1;
            }
        }
        if parts.has_changed {
            Self::read(&parts.texts.join(" "), &COMPOSED)
        } else {
            Ok(self.clone())
        }
    }
}

/// Whether the field of groups stands there.
fn is_about_groups(tokens: &[Token<'_>], at: usize) -> bool {
    let Some(Token::Word(name)) = tokens.get(at) else {
        return false;
    };
    tokens.get(at + 1) == Some(&Token::Sign(":")) && Field::parse(&plain(name)) == Ok(Field::Group)
}

/// Whose values the words are that come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Values {
    /// Those of other fields, or of none.
    #[default]
    OfOthers,
    /// What comes next is that of the field of groups.
    Next,
    /// Those up to the end of so many parentheses are.
    Within(usize),
}

/// A query that is written anew.
#[derive(Default)]
struct Parts {
    texts: Vec<String>,
    values: Values,
    has_changed: bool,
}

impl Parts {
    fn add(&mut self, token: Token<'_>, groups: &[(Name, Query)]) {
        let next = match (self.values, token) {
            (Values::Next, Token::Sign("(")) => Values::Within(1),
            (Values::Within(depth), Token::Sign("(")) => Values::Within(depth + 1),
            (Values::Within(depth), Token::Sign(")")) if depth > 1 => Values::Within(depth - 1),
            (Values::Within(_), Token::Sign(")")) | (Values::Next | Values::OfOthers, _) => {
                Values::OfOthers
            },
            (Values::Within(_), _) => self.values,
        };
        let is_value = !matches!(token, Token::Sign(_) | Token::Word("AND" | "OR" | "NOT"));
        let text = if self.values == Values::OfOthers {
            written(token)
        } else if is_value {
            self.value(token, groups)
        } else if (self.values, next) == (Values::Next, Values::OfOthers) {
            // A range is about names that were given by hand.
            format!("group:{}", written(token))
        } else {
            written(token)
        };
        self.texts.push(text);
        self.values = next;
    }

    /// A value of the field of groups, with the queries of all groups that it names.
    fn value(&mut self, token: Token<'_>, groups: &[(Name, Query)]) -> String {
        let test = match token {
            Token::Phrase(text) => Test::Same(Word::new(text)),
            Token::Word(text) | Token::Sign(text) => Test::of_word(text),
        };
        let named = groups
            .iter()
            .filter(|(name, _)| test.passes(Value::Text(name.as_str())));
        let queries: Vec<_> = named.map(|(_, query)| format!(" OR ({query})")).collect();
        let value = format!("group:{}", written(token));
        if queries.is_empty() {
            return value;
        }
        self.has_changed = true;
        format!("({value}{})", queries.concat())
    }
}

pub(super) fn written(token: Token<'_>) -> String {
    match token {
        Token::Sign(text) | Token::Word(text) => text.to_owned(),
        Token::Phrase(text) => format!("\"{text}\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        device::{DeviceRecord, Kind},
        query::Known,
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
        let said = &mut record.attributes;
        said.device_type = Some(kind.to_owned());
        said.tags = [("floor".to_owned(), floor.to_owned())].into();
        said.groups = Name::parse(group).into_iter().collect();
        record
    }

    #[test]
    fn a_group_with_a_query_holds_whoever_matches_it() {
        let camera = device("camera", "0", "hall");
        let lamp = device("lamp", "2", "floor-2");
        let matches = |query: &str, record: &DeviceRecord| {
            let query = Query::parse(query).expect(query);
            let query = query.with_groups(groups).expect("short enough");
            // As another node reads it.
            let query = Query::try_from(String::from(query)).expect("readable");
            query.matches(&Known {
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
            let same = query.with_groups(groups).expect(text);
            assert_eq!(same.as_str(), text);
        }
        let query = Query::parse("site:hq").expect("a query");
        let same = query.with_groups(|| panic!("nobody asks for groups"));
        assert_eq!(same.expect("the same"), query);
    }
}
