//! Expands the shorthands in a user's query, and type-checks its values.
//!
//! Lists, dates and comparisons without a colon become the basic syntax, which every release reads.
//! A relative time becomes a number, so that all nodes compare with the same instant.

use super::{
    Field, QueryError,
    check::{Type, check_bound, check_value, has_decimal_comma, parse_time_bound},
    token::{Token, characters, tokens, unescape},
    value::number,
};
use crate::time::{Timestamp, parse_span};

/// The most values in all lists of a query.
const LISTED_MAX: usize = 100;
const SEPARATORS: [char; 3] = [',', '|', ';'];
const COMPARISONS: [&str; 4] = ["<", "<=", ">", ">="];
/// Operators of other query languages. After a field name, they would be searched for as values.
const FOREIGN_OPERATORS: [&str; 9] = [
    "in", "is", "like", "between", "contains", "eq", "ne", "gt", "lt",
];

/// A query in the basic syntax.
pub(super) struct Rewritten {
    pub(super) text: String,
    /// The original column of each character of the text, and of its end.
    pub(super) columns: Vec<usize>,
    /// The terms that lists added.
    pub(super) added_terms: usize,
}

/// Rewrites a query. Without `now`, a relative time is an error. Syntax errors are left to the parser.
pub(super) fn rewrite(text: &str, now: Option<Timestamp>) -> Result<Rewritten, QueryError> {
    let mut writer = Writer {
        source: text.chars().collect(),
        tokens: tokens(text)?,
        position: 0,
        next_column: 1,
        now,
        out: Rewritten {
            text: String::new(),
            columns: Vec::new(),
            added_terms: 0,
        },
    };

    while let Some(token) = writer.peek_token(0) {
        match (token, writer.peek_token(1)) {
            (Token::Word(name), Some(Token::Symbol(sign)))
                if is_value(token) && (sign == ":" || COMPARISONS.contains(&sign)) =>
            {
                writer.term(name, sign)?;
            },
            _ if is_value(token) => {
                writer.check_foreign_operator()?;
                writer.rewrite_values(&Field::Any)?;
            },
            _ => writer.position += 1,
        }
    }

    let end = writer.source.len() + 1;
    writer.replace(end, end, "");
    writer.out.columns.push(end);
    Ok(writer.out)
}

fn is_value(token: Token<'_>) -> bool {
    !matches!(
        token,
        Token::Symbol(_) | Token::Word("AND" | "OR" | "NOT" | "TO")
    )
}

struct Writer<'a> {
    source: Vec<char>,
    tokens: Vec<(usize, Token<'a>)>,
    /// The index of the next token.
    position: usize,
    /// The first column that is not in the output yet.
    next_column: usize,
    now: Option<Timestamp>,
    out: Rewritten,
}

impl<'a> Writer<'a> {
    fn peek_token(&self, offset: usize) -> Option<Token<'a>> {
        self.tokens
            .get(self.position + offset)
            .map(|(_, token)| *token)
    }

    /// The first column of a token, and the column after it.
    fn span(&self, index: usize) -> (usize, usize) {
        let end = self.source.len() + 1;
        self.tokens
            .get(index)
            .map_or((end, end), |(column, token)| {
                let length = match token {
                    Token::Symbol(text) | Token::Word(text) => text.chars().count(),
                    Token::Phrase(text) => text.chars().count() + 2,
                };
                (*column, column + length)
            })
    }

    fn replace(&mut self, from: usize, to: usize, text: &str) {
        let unchanged = self
            .source
            .get(self.next_column - 1..from - 1)
            .unwrap_or_default();
        self.out.text.extend(unchanged);
        self.out.columns.extend(self.next_column..from);
        self.out.text.push_str(text);
        self.out.columns.extend(text.chars().map(|_| from));
        self.next_column = to;
    }

    /// Rejects `site IN (hq, plant)` and `site NOT LIKE hq`.
    fn check_foreign_operator(&self) -> Result<(), QueryError> {
        let offset = 1 + usize::from(self.peek_token(1) == Some(Token::Word("NOT")));
        if let (Some(Token::Word(name)), Some(Token::Word(keyword))) =
            (self.peek_token(0), self.peek_token(offset))
            && FOREIGN_OPERATORS
                .iter()
                .any(|operator| keyword.eq_ignore_ascii_case(operator))
            && Field::parse(name).is_ok()
        {
            return Err(QueryError {
                column: self.span(self.position + offset).0,
                cause: format!(
                    "`{keyword}` is not an operator: write `field:value`, `field:(a OR b)` or `field>5`"
                ),
            });
        }
        Ok(())
    }

    /// A field and its value, comparison, range or parentheses.
    fn term(&mut self, name: &str, sign: &str) -> Result<(), QueryError> {
        let (column, end) = self.span(self.position);
        if sign != ":" && name.ends_with(['=', '!']) {
            let cause = "a comparison is one of `<`, `<=`, `>` and `>=`".to_owned();
            return Err(QueryError {
                column: end - 1,
                cause,
            });
        }

        let field = Field::parse(&unescape(name)).map_err(|cause| QueryError { column, cause })?;
        self.position += 1;
        if sign == ":" {
            self.position += 1;
        } else {
            self.replace(end, end, ":");
        }

        if let (Field::Customer(_), Some(Token::Word("=")), Some(Token::Phrase(_))) =
            (&field, self.peek_token(0), self.peek_token(1))
        {
            self.position += 2;
            return Ok(());
        }
        let Some(Token::Symbol(sign)) = self.peek_token(0) else {
            return self.rewrite_values(&field);
        };
        self.position += 1;
        match sign {
            "(" => self.rewrite_parentheses(&field),
            "[" | "{" => self.range(&field),
            _ => self.rewrite_bound(&field).map(drop),
        }
    }

    /// Both ends of a range.
    fn range(&mut self, field: &Field) -> Result<(), QueryError> {
        let column = self.span(self.position).0;
        let from = self.rewrite_bound(field)?;
        if self.peek_token(0) != Some(Token::Word("TO")) {
            return Ok(());
        }

        self.position += 1;
        if from
            .zip(self.rewrite_bound(field)?)
            .is_some_and(|(from, to)| from > to)
        {
            let cause = "the range is empty: write the lower bound first".to_owned();
            return Err(QueryError { column, cause });
        }
        Ok(())
    }

    /// The values of a field, up to the closing parenthesis.
    fn rewrite_parentheses(&mut self, field: &Field) -> Result<(), QueryError> {
        let mut depth = 1;
        while let Some(token) = self.peek_token(0).filter(|_| depth > 0) {
            if is_value(token) || self.is_negative_number() {
                self.rewrite_values(field)?;
                self.check_adjacent_value(field, token)?;
                continue;
            }
            depth +=
                i32::from(token == Token::Symbol("(")) - i32::from(token == Token::Symbol(")"));
            self.position += 1;
        }
        Ok(())
    }

    /// Rejects `site:(hq plant)`: it asks for both values, and a device has one.
    fn check_adjacent_value(&self, field: &Field, previous: Token<'_>) -> Result<(), QueryError> {
        let is_exact = |token: Token<'_>| match token {
            Token::Word(word) => {
                let is_operator = ["and", "or", "not"]
                    .iter()
                    .any(|operator| word.eq_ignore_ascii_case(operator));
                !is_operator && !word.contains(['*', '?', '|', '&', '!'])
            },
            Token::Phrase(_) => true,
            Token::Symbol(_) => false,
        };

        let is_multi_valued = matches!(field, Field::Group | Field::Fact(_))
            || matches!(field, Field::Tag(name) | Field::Attribute(name) if name.is_empty());
        if is_multi_valued || !is_exact(previous) || !self.peek_token(0).is_some_and(is_exact) {
            return Ok(());
        }

        let cause =
            "a device has only one value in this field: put `OR` or a comma between the values"
                .to_owned();
        Err(QueryError {
            column: self.span(self.position).0,
            cause,
        })
    }

    fn is_negative_number(&self) -> bool {
        let is_number = |word: &str| word.split(SEPARATORS).next().and_then(number).is_some();
        self.peek_token(0) == Some(Token::Symbol("-"))
            && matches!(self.peek_token(1), Some(Token::Word(word)) if is_number(word))
            && self.span(self.position).1 == self.span(self.position + 1).0
    }

    /// One value, or a list of them.
    fn rewrite_values(&mut self, field: &Field) -> Result<(), QueryError> {
        let start_position = self.position;
        let (column, _) = self.span(self.position);
        let to_error = |cause| QueryError { column, cause };
        let bare_word = match self.peek_token(0) {
            // The parser reports a missing value, and the operators of other languages.
            None | Some(Token::Word("AND" | "OR" | "NOT" | "TO")) => return Ok(()),
            Some(Token::Word(word)) => Some(word),
            Some(Token::Symbol(_) | Token::Phrase(_)) => None,
        };

        let is_operator = bare_word.is_some_and(|word| word.chars().all(|c| ",|!=".contains(c)));
        let is_decimal = bare_word.is_some_and(has_decimal_comma);
        let is_version = field.holds_versions() || *field == Field::ConfigVersion;
        if Type::from_field(field) == Type::Area
            || is_operator && *field == Field::Any
            || is_decimal && is_version
        {
            self.position += 1;
            return Ok(());
        }
        if is_decimal && Type::from_field(field) == Type::Number {
            return Err(to_error(
                "write a decimal number with a point, or a list with `OR`".to_owned(),
            ));
        }

        let is_negative = self.is_negative_number();
        let mut items = self.read_list_items()?;
        items
            .iter()
            .try_for_each(|item| check_value(field, item))
            .map_err(to_error)?;
        if items.len() == 1 && !is_negative {
            return Ok(());
        }

        // Text can contain the separator itself.
        let unsplit_text = bare_word.filter(|_| {
            self.position == start_position + 1 && Type::from_field(field) == Type::Text
        });
        items.extend(unsplit_text.map(escape_separators));
        self.out.added_terms += items.len() - 1;
        if self.out.added_terms > LISTED_MAX {
            return Err(to_error(format!(
                "the lists of a query have at most {LISTED_MAX} values: use a group"
            )));
        }

        let items: Vec<_> = items.iter().map(|item| literal(item)).collect();
        self.replace(
            column,
            self.span(self.position - 1).1,
            &format!("({})", items.join(" OR ")),
        );
        Ok(())
    }

    /// Reads the items of a list as they are written. A value without a separator is a list of one.
    fn read_list_items(&mut self) -> Result<Vec<String>, QueryError> {
        let mut items = Vec::new();
        loop {
            let sign = if self.is_negative_number() { "-" } else { "" };
            self.position += sign.len();
            let is_field = !items.is_empty()
                && matches!(
                    self.peek_token(1),
                    Some(Token::Symbol(":" | "<" | ">" | "<=" | ">="))
                );

            let mut ends_with_separator = false;
            match self
                .peek_token(0)
                .filter(|token| is_value(*token) && !is_field)
            {
                Some(Token::Phrase(text)) => items.push(format!("\"{text}\"")),
                Some(Token::Word(word)) => {
                    let parts = split_list(&format!("{sign}{word}"));
                    ends_with_separator = parts.last().is_some_and(String::is_empty);
                    items.extend(parts.into_iter().filter(|part| !part.is_empty()));
                },
                Some(Token::Symbol(_)) | None => {
                    let cause =
                        "a value is missing after the separator: join terms with `AND` or `OR`"
                            .to_owned();
                    return Err(QueryError {
                        column: self.span(self.position).0,
                        cause,
                    });
                },
            }

            self.position += 1;
            if !ends_with_separator
                && !matches!(self.peek_token(0), Some(Token::Word(next)) if next.starts_with(','))
            {
                return Ok(items);
            }
        }
    }

    /// The value of a comparison, or one end of a range. Returns it if it is a whole number or a time.
    fn rewrite_bound(&mut self, field: &Field) -> Result<Option<i128>, QueryError> {
        let (mut text, is_quoted) = match self.peek_token(0) {
            Some(token @ Token::Word(word)) if is_value(token) => (unescape(word), false),
            Some(Token::Phrase(text)) => (unescape(text), true),
            Some(Token::Word(_) | Token::Symbol(_)) | None => return Ok(None),
        };

        let column = self.span(self.position).0;
        self.position += 1;
        let to_error = |cause| QueryError { column, cause };
        if Type::from_field(field) != Type::Time {
            check_bound(field, &text, is_quoted).map_err(to_error)?;
            return Ok(text.parse().ok());
        }

        // The colons of a time of day are tokens.
        while let (Some(Token::Symbol(":")), Some(Token::Word(rest))) =
            (self.peek_token(0), self.peek_token(1))
        {
            text = format!("{text}:{rest}");
            self.position += 2;
        }
        if text == "now" && self.is_offset_next() {
            return Err(to_error(
                "write a relative time without spaces, like `now-2h`".to_owned(),
            ));
        }

        let Some(timestamp) = parse_time_bound(&text, self.now).map_err(to_error)? else {
            return Ok(text.parse().ok());
        };
        self.replace(
            column,
            self.span(self.position - 1).1,
            &timestamp.millis().to_string(),
        );
        Ok(Some(timestamp.millis().into()))
    }

    /// Whether `- 2h` or `+2h` follows, which would be a term of its own.
    fn is_offset_next(&self) -> bool {
        match (self.peek_token(0), self.peek_token(1)) {
            (Some(Token::Symbol("-")), Some(Token::Word(span))) => {
                parse_span(span).is_some() || number(span).is_some()
            },
            (Some(Token::Word(word)), _) => word.starts_with('+'),
            _ => false,
        }
    }
}

/// Splits a word at the separators that are not escaped.
fn split_list(text: &str) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    for (c, is_escaped) in characters(text) {
        if !is_escaped && SEPARATORS.contains(&c) {
            parts.push(std::mem::take(&mut part));
        } else {
            part.extend(is_escaped.then_some('\\').into_iter().chain([c]));
        }
    }
    parts.push(part);
    parts
}

fn escape_separators(text: &str) -> String {
    let escaped = characters(text).flat_map(|(c, is_escaped)| {
        [
            (is_escaped || SEPARATORS.contains(&c)).then_some('\\'),
            Some(c),
        ]
    });
    escaped.flatten().collect()
}

/// Escapes an item that would be an operator inside parentheses.
fn literal(item: &str) -> String {
    let is_operator = ["and", "or", "not", "to"]
        .iter()
        .any(|operator| item.eq_ignore_ascii_case(operator));
    let escape = if is_operator || item.starts_with('-') {
        "\\"
    } else {
        ""
    };
    format!("{escape}{item}")
}
