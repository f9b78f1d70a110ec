//! A single-pass query parser.

use std::ops::Bound;

use super::{
    Limits, QueryError,
    field::Field,
    token::{Token, tokens, unescape},
    tree::Node,
    value::{Literal, Predicate},
};
use crate::{device::Presence, geo::Geofence, json::truncate_for_display, spelling::nearest};

/// Parses a query. Also returns an error for its first unsupported field, if any.
pub(super) fn parse(text: &str, limits: &Limits) -> Result<(Node, Option<QueryError>), QueryError> {
    if text.len() > limits.max_bytes {
        return Err(QueryError {
            column: 1,
            cause: format!("a query can have at most {} bytes", limits.max_bytes),
        });
    }

    let mut parser = QueryParser {
        tokens: tokens(text)?,
        position: 0,
        term_count: 0,
        end_column: text.chars().count() + 1,
        limits,
        unsupported_error: None,
    };

    let tree = parser.query(0, None)?;
    match parser.peek() {
        None => Ok((tree, parser.unsupported_error)),
        Some(_) => Err(parser.error("this parenthesis was never opened")),
    }
}

struct QueryParser<'a> {
    tokens: Vec<(usize, Token<'a>)>,
    position: usize,
    term_count: usize,
    end_column: usize,
    limits: &'a Limits,
    unsupported_error: Option<QueryError>,
}

impl<'a> QueryParser<'a> {
    fn peek(&self) -> Option<Token<'a>> {
        self.tokens.get(self.position).map(|(_, token)| *token)
    }

    fn error(&self, cause: impl Into<String>) -> QueryError {
        let column = self.tokens.get(self.position);
        QueryError {
            column: column.map_or(self.end_column, |(column, _)| *column),
            cause: cause.into(),
        }
    }

    fn eat_sign(&mut self, signs: &[&str]) -> Option<&'static str> {
        match self.peek() {
            Some(Token::Symbol(sign)) if signs.contains(&sign) => {
                self.position += 1;
                Some(sign)
            },
            Some(_) | None => None,
        }
    }

    fn eat_keyword(&mut self, keyword: &str) -> bool {
        let is_match = self.peek() == Some(Token::Word(keyword));
        self.position += usize::from(is_match);
        is_match
    }

    /// Parses up to the end or a closing parenthesis. Within the field `outer_field`, only values
    /// are allowed.
    fn query(&mut self, depth: usize, outer_field: Option<&Field>) -> Result<Node, QueryError> {
        if depth > self.limits.max_depth {
            let cause = format!(
                "parentheses are nested more than {} levels deep",
                self.limits.max_depth
            );
            return Err(self.error(cause));
        }

        let mut or_operands = Vec::new();
        let mut and_operands = Vec::new();
        loop {
            and_operands.push(self.part(depth, outer_field)?);
            if self.eat_keyword("OR") {
                or_operands.push(Node::all(std::mem::take(&mut and_operands)));
            } else if !self.eat_keyword("AND")
                && matches!(self.peek(), None | Some(Token::Symbol(")")))
            {
                or_operands.push(Node::all(and_operands));
                return Ok(Node::any(or_operands));
            }
        }
    }

    fn part(&mut self, depth: usize, outer_field: Option<&Field>) -> Result<Node, QueryError> {
        let mut is_negated = false;
        while self.eat_keyword("NOT") || self.eat_sign(&["-"]).is_some() {
            is_negated = !is_negated;
        }
        let operand = if self.eat_sign(&["("]).is_some() {
            self.rest_of_parentheses(depth, outer_field)?
        } else {
            self.term(depth, outer_field)?
        };
        Ok(if is_negated {
            operand.negated()
        } else {
            operand
        })
    }

    fn rest_of_parentheses(
        &mut self,
        depth: usize,
        outer_field: Option<&Field>,
    ) -> Result<Node, QueryError> {
        let inner = self.query(depth + 1, outer_field)?;
        match self.eat_sign(&[")"]) {
            Some(_) => Ok(inner),
            None => Err(self.error("a parenthesis is never closed")),
        }
    }

    fn term(&mut self, depth: usize, outer_field: Option<&Field>) -> Result<Node, QueryError> {
        let has_field_name = matches!(
            self.tokens.get(self.position + 1),
            Some((_, Token::Symbol(":")))
        );
        if !has_field_name {
            self.check_operator(outer_field)?;
            let start = self.position;
            let predicate = self.value()?;
            let field = outer_field.cloned().unwrap_or(Field::Any);
            self.check_versions(&field, start)?;
            self.check_state(&field, &predicate)?;
            return Ok(match (field, predicate) {
                (Field::Any, Predicate::Exists) => Node::all(Vec::new()),
                (field, predicate) => Node::Term((field, predicate).into()),
            });
        }

        if outer_field.is_some() {
            return Err(self.error("a field cannot appear inside the values of another field"));
        }
        let field = self.field()?;
        if field == Field::Position {
            return Ok(Node::Term((field, self.parse_geofence()?).into()));
        }

        self.position += 2;
        if self.eat_sign(&["("]).is_some() {
            return self.rest_of_parentheses(depth, Some(&field));
        }

        let start = self.position;
        let predicate = match self.eat_sign(&["[", "{", "<=", ">=", "<", ">"]) {
            Some(sign @ ("[" | "{")) => self.rest_of_range(sign, &field)?,
            Some(sign) => {
                let literal = Literal::bound(self.expect_value()?, &field);
                self.count_term()?;
                match sign {
                    "<=" => Predicate::Within(Bound::Unbounded, Bound::Included(literal)),
                    "<" => Predicate::Within(Bound::Unbounded, Bound::Excluded(literal)),
                    ">=" => Predicate::Within(Bound::Included(literal), Bound::Unbounded),
                    _ => Predicate::Within(Bound::Excluded(literal), Bound::Unbounded),
                }
            },
            None => match self.tokens.get(start..start + 2) {
                Some(&[(_, Token::Word("=")), (_, Token::Phrase(text))]) => {
                    self.position += 2;
                    self.count_term()?;
                    Predicate::Exactly(unescape(text).into())
                },
                Some(_) | None => self.value()?,
            },
        };

        if self.peek() == Some(Token::Symbol(":")) {
            return Err(self.error("a value with a colon needs quotes, like id:\"a:1\""));
        }
        self.check_versions(&field, start)?;
        self.check_state(&field, &predicate)?;
        Ok(Node::Term((field, predicate).into()))
    }

    /// Rejects a misspelled version in the tokens since `start`. It would be compared as a number
    /// or a string and select the wrong devices.
    fn check_versions(&self, field: &Field, start: usize) -> Result<(), QueryError> {
        for (column, token) in self.tokens.get(start..self.position).unwrap_or_default() {
            let (Token::Word(text) | Token::Phrase(text)) = token else {
                continue;
            };

            let dotted = text.replace(',', ".");
            let is_numeric = |c: char| c.is_ascii_digit() || matches!(c, '.' | 'v' | 'V');
            if !dotted.contains('.') || !dotted.chars().all(is_numeric) {
                continue;
            }

            let suggestion = if *field == Field::ConfigVersion {
                format!("v{}", dotted.trim_start_matches(['v', 'V']))
            } else if field.holds_versions() {
                dotted
            } else {
                continue;
            };
            if !suggestion.eq_ignore_ascii_case(text) {
                let suggestion = truncate_for_display(&suggestion);
                let text = truncate_for_display(text);
                return Err(QueryError {
                    column: *column,
                    cause: format!("write `{suggestion}` in place of `{text}`"),
                });
            }
        }
        Ok(())
    }

    /// Parses `near:…`, `bbox:…` or `polygon:…`, starting at the field name.
    fn parse_geofence(&mut self) -> Result<Predicate, QueryError> {
        let is_circle = self.peek() == Some(Token::Word("near"));
        let is_polygon = self.peek() == Some(Token::Word("polygon"));
        self.position += 2;

        let predicate = match self.expect_value()? {
            "*" => Ok(Predicate::Exists),
            text if is_circle => Geofence::circle(text).map(Predicate::Inside),
            text if is_polygon => text.parse().map(Predicate::InPolygon),
            text => Geofence::bounding_box(text).map(Predicate::Inside),
        };
        self.count_term()?;
        predicate.map_err(|cause| {
            self.position -= 1;
            self.error(cause)
        })
    }

    /// Rejects the operators of other query languages, which would silently match nothing.
    fn check_operator(&self, outer_field: Option<&Field>) -> Result<(), QueryError> {
        let Some(Token::Word(text)) = self.peek() else {
            return Ok(());
        };

        let left_side = text
            .split_once('=')
            .map(|(name, _)| name.trim_end_matches('!'));
        let is_comparison =
            left_side.is_some_and(|name| name.is_empty() || Field::parse(name).is_ok());
        let suggestion = match text.to_ascii_lowercase().as_str() {
            "and" | "&&" | "&" => "AND",
            "or" | "||" | "|" | "," => "OR",
            "not" | "!" => "NOT",
            _ if is_comparison && outer_field.is_none() => "field:value",
            _ => text,
        };
        if suggestion == text {
            return Ok(());
        }

        let text = truncate_for_display(text);
        Err(self.error(format!(
            "write `{suggestion}` in place of `{text}`, or \"{text}\" in quotes to look for that text"
        )))
    }

    /// Rejects an impossible state, which is a typo and would silently match nothing.
    fn check_state(&mut self, field: &Field, predicate: &Predicate) -> Result<(), QueryError> {
        let allowed_values = Presence::ALL.map(Presence::as_str);
        let (value, allowed_values) = match (field, predicate) {
            (Field::State, Predicate::Equals(literal)) => (literal.text(), &allowed_values[..]),
            (
                Field::Flapping | Field::Listed | Field::Connected | Field::Maintenance,
                Predicate::Equals(literal),
            ) => (literal.text(), &["true", "false"][..]),
            _ => return Ok(()),
        };
        if allowed_values.contains(&value) {
            return Ok(());
        }

        self.position -= 1;
        let hint = match nearest(value, allowed_values.iter().copied()) {
            Some(literal) => format!("did you mean `{literal}`?"),
            None => format!("expected one of {}", allowed_values.join(", ")),
        };
        Err(self.error(format!(
            "unknown state `{}`; {hint}",
            truncate_for_display(value)
        )))
    }

    /// `1 TO 5]`, after its first bracket. `*` leaves an end open.
    fn rest_of_range(
        &mut self,
        opening_bracket: &str,
        field: &Field,
    ) -> Result<Predicate, QueryError> {
        let from = self.expect_value()?;
        if !self.eat_keyword("TO") {
            return Err(self.error("a range must be like [1 TO 5]"));
        }
        let to = self.expect_value()?;
        let Some(closing_bracket) = self.eat_sign(&["]", "}"]) else {
            return Err(self.error("a range must end with ] or }"));
        };
        self.count_term()?;

        let to_bound = |text: &str, is_included| match text {
            "*" => Bound::Unbounded,
            _ if is_included => Bound::Included(Literal::bound(text, field)),
            _ => Bound::Excluded(Literal::bound(text, field)),
        };
        Ok(Predicate::Within(
            to_bound(from, opening_bracket == "["),
            to_bound(to, closing_bracket == "]"),
        ))
    }

    fn field(&mut self) -> Result<Field, QueryError> {
        let Some(Token::Word(name)) = self.peek() else {
            return Err(self.error("a field name must be a word without quotes"));
        };

        let name = unescape(name);
        let field = match Field::parse(&name) {
            Err(_) if self.limits.allows_unknown_fields => Field::Unsupported(name.into()),
            parsed => parsed.map_err(|cause| self.error(cause))?,
        };

        if let Field::Unsupported(name) = &field
            && self.unsupported_error.is_none()
        {
            let cause = format!("devices cannot be queried by `{name}` yet");
            self.unsupported_error = Some(self.error(cause));
        }
        Ok(field)
    }

    fn value(&mut self) -> Result<Predicate, QueryError> {
        let is_phrase = matches!(self.peek(), Some(Token::Phrase(_)));
        let text = self.expect_value()?;
        self.count_term()?;
        Ok(if is_phrase {
            Predicate::Equals(Literal::new(text))
        } else {
            Predicate::from_unquoted(text)
        })
    }

    fn expect_value(&mut self) -> Result<&'a str, QueryError> {
        let is_keyword = |word: &str| ["AND", "OR", "NOT", "TO"].contains(&word);
        match self.peek() {
            Some(Token::Phrase(text)) => {
                self.position += 1;
                Ok(text)
            },
            Some(Token::Word(word)) if !is_keyword(word) => {
                self.position += 1;
                Ok(word)
            },
            Some(Token::Word(_) | Token::Symbol(_)) | None => {
                Err(self.error("a value is missing here"))
            },
        }
    }

    fn count_term(&mut self) -> Result<(), QueryError> {
        self.term_count += 1;
        if self.term_count > self.limits.max_terms {
            self.position -= 1;
            return Err(self.error(format!(
                "a query can have at most {} terms",
                self.limits.max_terms
            )));
        }
        Ok(())
    }
}
