//! Parses AWS `IoT` SQL. General SQL parsers do not accept its topics, object literals and double-quoted strings.

use std::cmp::Ordering;

use regex_lite::RegexBuilder;

use super::{
    functions,
    number::{Arithmetic, Number},
    syntax::{Expression, Operator, Projection, Select, Template},
};
use crate::{
    json::truncate_for_display,
    topic::{Filter, Limits},
};

const DEPTH_MAX: usize = 32;
const REGEX_BYTES_MAX: usize = 64 << 10;
const RESERVED: [&str; 10] = [
    "select", "from", "where", "as", "and", "or", "when", "then", "else", "end",
];
const COMPARISON: u8 = 3;
const UNARY: u8 = 6;
/// Spelling, precedence and meaning. A spelling comes before its prefixes.
const OPERATORS: [(&str, u8, Operator); 16] = [
    ("or", 1, Operator::Or),
    ("and", 2, Operator::And),
    ("in", COMPARISON, Operator::In(true)),
    ("not", COMPARISON, Operator::In(false)),
    ("=", COMPARISON, Operator::Equal(true)),
    ("<>", COMPARISON, Operator::Equal(false)),
    ("!=", COMPARISON, Operator::Equal(false)),
    ("<=", COMPARISON, Operator::Order(Ordering::is_le)),
    (">=", COMPARISON, Operator::Order(Ordering::is_ge)),
    ("<", COMPARISON, Operator::Order(Ordering::is_lt)),
    (">", COMPARISON, Operator::Order(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(Arithmetic::Add)),
    ("-", 4, Operator::Arithmetic(Arithmetic::Subtract)),
    ("*", 5, Operator::Arithmetic(Arithmetic::Multiply)),
    ("/", 5, Operator::Arithmetic(Arithmetic::Divide)),
    ("%", 5, Operator::Arithmetic(Arithmetic::Remainder)),
];

/// The error starts with the column.
type Parsed<T> = Result<T, String>;

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    depth: usize,
}

/// Parses a statement. Without `FROM`, it applies only to basic ingest.
pub(super) fn statement(text: &str) -> Parsed<(Select, Option<Filter>)> {
    let text = text.trim_start_matches('\u{feff}');
    let mut parser = Parser {
        text,
        rest: text,
        depth: 0,
    };
    parser.expect("SELECT")?;
    let projection = parser.projection()?;
    let filter = parser.eat("from").then(|| parser.filter()).transpose()?;
    let select = parser.finish_select(projection)?;
    parser.eat(";");
    if parser.peek().is_empty() {
        Ok((select, filter))
    } else {
        Err(parser.expected("FROM, WHERE or the end of the statement"))
    }
}

pub(super) fn template(text: &str) -> Parsed<Template> {
    let (mut parser, mut parts) = (
        Parser {
            text,
            rest: text,
            depth: 0,
        },
        Vec::new(),
    );
    while let Some((literal, rest)) = parser.rest.split_once("${") {
        parser.rest = rest;
        parts.extend([Expression::Text(literal.to_owned()), parser.expression(0)?]);
        parser.expect("}")?;
    }
    parts.push(Expression::Text(parser.rest.to_owned()));
    Ok(Template(parts))
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

impl<'a> Parser<'a> {
    fn error(&self, at: &str, message: &str) -> String {
        let before = self.text.strip_suffix(at).unwrap_or_default();
        let column = before
            .rsplit('\n')
            .next()
            .unwrap_or_default()
            .chars()
            .count()
            + 1;
        match before.matches('\n').count() {
            0 => format!("column {column}: {message}"),
            lines => format!("line {}, column {column}: {message}", lines + 1),
        }
    }

    fn expected(&self, what: &str) -> String {
        let found = self.rest.split_whitespace().next().map_or_else(
            || "the end".to_owned(),
            |word| format!("`{}`", truncate_for_display(word)),
        );
        self.error(self.rest, &format!("expected {what}, found {found}"))
    }

    fn peek(&mut self) -> &'a str {
        self.rest = self.rest.trim_start();
        self.rest
    }

    /// Consumes a symbol, or a keyword in any case.
    fn eat(&mut self, token: &str) -> bool {
        let found = self
            .peek()
            .split_at_checked(token.len())
            .filter(|(head, rest)| {
                head.eq_ignore_ascii_case(token)
                    && !(token.starts_with(is_word) && rest.starts_with(is_word))
            });
        self.rest = found.map_or(self.rest, |(_, rest)| rest);
        found.is_some()
    }

    fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.eat(token) {
            Ok(())
        } else {
            Err(self.expected(&format!("`{token}`")))
        }
    }

    fn take_while(&mut self, mut accepts: impl FnMut(char) -> bool) -> &'a str {
        let text = self.peek();
        let (taken, rest) = text.split_at(
            text.find(|character| !accepts(character))
                .unwrap_or(text.len()),
        );
        self.rest = rest;
        taken
    }

    /// Reads a quoted string, if one follows. Unknown escapes stay as written, for regular expressions.
    fn string(&mut self) -> Parsed<Option<String>> {
        let mut characters = self.peek().chars();
        let Some(quote @ ('\'' | '"')) = characters.next() else {
            return Ok(None);
        };
        let mut text = String::new();
        while let Some(character) = characters.next() {
            let next = characters.clone().next();
            if next == Some(quote) && character == quote
                || character == '\\' && matches!(next, Some('\\' | '\'' | '"'))
            {
                text.extend(characters.next());
            } else if character == quote {
                self.rest = characters.as_str();
                return Ok(Some(text));
            } else {
                text.push(character);
            }
        }
        Err(self.error(self.rest, "the string has no closing quote"))
    }

    fn name(&mut self) -> Parsed<String> {
        match self.take_while(is_word) {
            "" => self.string()?.ok_or_else(|| self.expected("a name")),
            word => Ok(word.to_owned()),
        }
    }

    fn filter(&mut self) -> Parsed<Filter> {
        let at = self.peek();
        let text = self.string()?.unwrap_or_else(|| {
            self.take_while(|c| is_word(c) || "/+#$-".contains(c))
                .to_owned()
        });
        if text.is_empty() || text.starts_with("$share/") {
            return Err(self.error(
                at,
                "expected a topic filter such as 'sensors/+', in straight quotes",
            ));
        }
        Filter::parse(&text, &Limits::default()).map_err(|error| self.error(at, &error.to_string()))
    }

    fn finish_select(&mut self, projection: Projection) -> Parsed<Select> {
        Ok(Select {
            projection,
            condition: self.eat("where").then(|| self.expression(0)).transpose()?,
        })
    }

    fn projection(&mut self) -> Parsed<Projection> {
        // `value` is also a common field name.
        let start = self.rest;
        if self.eat("value") {
            let is_lone_star = self
                .peek()
                .strip_prefix('*')
                .is_some_and(|rest| Parser { rest, ..*self }.eat("from"));
            let ends_field = [
                "from", "as", "where", ",", ".", "*", "/", "+", "-", "%", "=", "<", ">",
            ]
            .into_iter()
            .any(|token| Parser { ..*self }.eat(token));
            if is_lone_star || !ends_field && !self.rest.is_empty() {
                return self.expression(0).map(Projection::Value);
            }
        }
        self.rest = start;
        let mut items = Vec::new();
        while items.is_empty() || self.eat(",") {
            let (at, expression, mut path) = (self.peek(), self.expression(0)?, Vec::new());
            while path.len() < DEPTH_MAX && self.eat(if path.is_empty() { "as" } else { "." }) {
                path.push(self.name()?);
            }
            if let ([], Expression::Field(_, name)) = (path.as_slice(), &expression) {
                path.push(name.clone());
            }
            if path.is_empty() && !matches!(expression, Expression::Row) && !self.eat(".*") {
                path.push(at.strip_suffix(self.rest).unwrap_or(at).trim().to_owned());
            } else if self.eat(".*") {
                path.clear();
            }
            items.push((path, expression));
        }
        Ok(match items.as_slice() {
            [(path, Expression::Row)] if path.is_empty() => Projection::Value(Expression::Row),
            _ => Projection::Items(items),
        })
    }

    fn descend(&mut self) -> Parsed<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.error(
                self.rest,
                &format!("expressions can be nested at most {DEPTH_MAX} levels deep"),
            ));
        }
        Ok(())
    }

    /// Parses operations whose precedence is at least `level`.
    fn expression(&mut self, level: u8) -> Parsed<Expression> {
        let depth = self.depth;
        self.descend()?;
        let mut first = self.operand()?;
        while !self.peek().starts_with(".*") && self.eat(".") {
            self.descend()?;
            first = Expression::Field(first.into(), self.name()?);
        }
        let mut rest = Vec::new();
        while let Some((_, precedence, operator)) = OPERATORS
            .into_iter()
            .find(|(token, precedence, _)| *precedence >= level && self.eat(token))
        {
            if matches!(operator, Operator::In(false)) {
                self.expect("IN")?;
            }
            rest.push((operator, self.expression(precedence + 1)?));
        }
        self.depth = depth;
        Ok(if rest.is_empty() {
            first
        } else {
            Expression::Chain(first.into(), rest)
        })
    }

    fn list<T>(&mut self, end: &str, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = Vec::new();
        while !self.eat(end) {
            if !items.is_empty() && !self.eat(",") {
                return Err(self.expected(&format!("`,` or `{end}`")));
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn operand(&mut self) -> Parsed<Expression> {
        let at = self.peek();
        if let Some(text) = self.string()? {
            return Ok(Expression::Text(text));
        }
        if at.starts_with(|c: char| c.is_ascii_digit()) {
            return self.number();
        }
        let starts = [
            "*",
            "-",
            "[",
            "{",
            "(",
            "not",
            "exists",
            "case",
            "null",
            "undefined",
            "true",
            "false",
        ];
        Ok(match starts.into_iter().find(|token| self.eat(token)) {
            Some("*") => Expression::Row,
            Some("-") => Expression::Chain(
                Expression::Number(Number("0".into())).into(),
                vec![(
                    Operator::Arithmetic(Arithmetic::Subtract),
                    self.expression(UNARY)?,
                )],
            ),
            Some("[") => Expression::Array(self.list("]", |parser| parser.expression(0))?),
            Some("{") => Expression::Object(self.list("}", |parser| {
                let name = parser.name()?;
                parser.expect(":")?;
                Ok((name, parser.expression(0)?))
            })?),
            Some("(") => self.parenthesized()?,
            Some("not") => {
                Expression::Call(functions::NOT, vec![self.expression(COMPARISON)?], None)
            },
            Some("exists") => {
                Expression::Call(functions::EXISTS, vec![self.expression(UNARY)?], None)
            },
            Some("case") => self.case()?,
            Some("null") => Expression::Null,
            Some("undefined") => Expression::Undefined,
            Some(word) => Expression::Bool(word == "true"),
            None => self.field_or_call()?,
        })
    }

    fn number(&mut self) -> Parsed<Expression> {
        let at = self.peek();
        let mut previous = ' ';
        let digits = self.take_while(|c| {
            matches!(
                (std::mem::replace(&mut previous, c), c),
                ('e' | 'E', '+' | '-') | (_, '.')
            ) || is_word(c)
        });
        Number::parse(digits)
            .map(Expression::Number)
            .ok_or_else(|| self.error(at, "this is not a valid number"))
    }

    fn parenthesized(&mut self) -> Parsed<Expression> {
        let inner = if self.eat("select") {
            let projection = self.projection()?;
            self.expect("FROM")?;
            let source = self.expression(0)?;
            Expression::Query(self.finish_select(projection)?.into(), source.into())
        } else {
            self.expression(0)?
        };
        self.expect(")").map(|()| inner)
    }

    fn case(&mut self) -> Parsed<Expression> {
        let subject = if self.eat("when") {
            Expression::Bool(true)
        } else {
            let subject = self.expression(0)?;
            self.expect("WHEN").map(|()| subject)?
        };
        let mut branches = Vec::new();
        while branches.is_empty() || self.eat("when") {
            let value = self.expression(0)?;
            self.expect("THEN")?;
            branches.push((value, self.expression(0)?));
        }
        let otherwise = if self.eat("else") {
            self.expression(0)?
        } else {
            Expression::Undefined
        };
        self.expect("END")
            .map(|()| Expression::Case(subject.into(), branches, otherwise.into()))
    }

    fn field_or_call(&mut self) -> Parsed<Expression> {
        let (at, word) = (self.peek(), self.take_while(is_word));
        let name = word.to_lowercase();
        if word.is_empty() || RESERVED.contains(&name.as_str()) {
            self.rest = at;
            return Err(self.expected("an expression"));
        }
        if !self.eat("(") {
            return Ok(Expression::Field(Expression::Row.into(), word.to_owned()));
        }
        if name == "cast" {
            let value = self.expression(0)?;
            self.expect("AS")?;
            let at = self.peek();
            let cast = functions::cast(&self.name()?.to_lowercase()).ok_or_else(|| {
                self.error(
                    at,
                    "the type must be String, Int, Decimal, Double or Boolean",
                )
            })?;
            return self
                .expect(")")
                .map(|()| Expression::Call(cast, vec![value], None));
        }
        let mut arguments = self.list(")", |parser| parser.expression(0))?;
        let function =
            functions::find(&name, arguments.len()).map_err(|why| self.error(at, &why))?;
        let regex = match (name.as_str(), arguments.as_mut_slice()) {
            ("encode", [row @ Expression::Row, _]) => {
                *row = Expression::Payload;
                None
            },
            _ if !name.starts_with("regexp_") => None,
            (_, [_, Expression::Text(pattern), ..]) => {
                let regex = RegexBuilder::new(pattern)
                    .size_limit(REGEX_BYTES_MAX)
                    .build();
                Some(regex.map_err(|error| {
                    self.error(at, &format!("invalid regular expression: {error}"))
                })?)
            },
            _ => return Err(self.error(at, "the regular expression must be a string literal")),
        };
        Ok(Expression::Call(function, arguments, regex))
    }
}
