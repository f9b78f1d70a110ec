//! The `Condition` of a statement, with the semantics of AWS IAM.

#[cfg(test)]
mod tests;

use std::{cmp::Ordering, net::IpAddr, sync::Arc};

use super::{
    document::Subject,
    pattern::{NoValues, Pattern, Token, tokens},
    resource,
    variables::{Context, Variable},
};
use crate::json::Json;

/// Name, comparison, and whether the result is negated.
const OPERATORS: [(&str, Comparison, bool); 20] = {
    use Comparison::{Address, Arn, Bool, Equals, IgnoreCase, Like, Null, Numeric};
    [
        ("StringEquals", Equals, false),
        ("StringNotEquals", Equals, true),
        ("StringEqualsIgnoreCase", IgnoreCase, false),
        ("StringNotEqualsIgnoreCase", IgnoreCase, true),
        ("StringLike", Like, false),
        ("StringNotLike", Like, true),
        ("ArnEquals", Arn, false),
        ("ArnNotEquals", Arn, true),
        ("ArnLike", Arn, false),
        ("ArnNotLike", Arn, true),
        ("NumericEquals", Numeric(Ordering::is_eq), false),
        ("NumericNotEquals", Numeric(Ordering::is_eq), true),
        ("NumericLessThan", Numeric(Ordering::is_lt), false),
        ("NumericLessThanEquals", Numeric(Ordering::is_le), false),
        ("NumericGreaterThan", Numeric(Ordering::is_gt), false),
        ("NumericGreaterThanEquals", Numeric(Ordering::is_ge), false),
        ("IpAddress", Address, false),
        ("NotIpAddress", Address, true),
        ("Bool", Bool, false),
        ("Null", Null, false),
    ]
};

#[derive(Clone, Copy, Debug)]
enum Comparison {
    Equals,
    IgnoreCase,
    Like,
    Arn,
    Numeric(fn(Ordering) -> bool),
    Address,
    Bool,
    Null,
}

/// Clauses that must all hold.
#[derive(Debug)]
pub(super) struct Condition(Vec<Clause>);

#[derive(Debug)]
struct Clause {
    operator: Box<str>,
    key: Arc<str>,
    comparison: Comparison,
    is_negated: bool,
    /// Every value of the key must pass, instead of one.
    needs_all: bool,
    if_exists: bool,
    /// Alternatives.
    expected: Vec<Vec<Token>>,
}

impl Condition {
    pub(super) fn parse(json: &Json, subject: Subject) -> Result<Self, String> {
        let mut clauses = Vec::new();
        for (operator, keys) in json.as_object().ok_or("must be an object")?.iter() {
            let keys = keys.as_object().filter(|keys| !keys.is_empty());
            for (key, values) in keys
                .ok_or_else(|| format!("{operator} must be an object with at least one key"))?
                .iter()
            {
                clauses.push(Clause::parse(operator, key, values, subject)?);
            }
        }
        Ok(Self(clauses))
    }

    /// Whether this condition has every clause of `other`.
    pub(super) fn implies(&self, other: &Self) -> bool {
        other.0.iter().all(|required| {
            self.0.iter().any(|clause| {
                clause.operator == required.operator
                    && clause.key == required.key
                    && clause.expected == required.expected
            })
        })
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.iter().flat_map(|clause| {
            clause
                .expected
                .iter()
                .flatten()
                .filter_map(Token::variable)
                .chain([&clause.key])
        })
    }

    /// Returns `None` if the result depends on a variable that has not been looked up.
    pub(super) fn holds(&self, context: &Context, is_connect: bool) -> Option<bool> {
        self.0.iter().try_fold(true, |all_hold, clause| {
            Some(all_hold && clause.holds(context, is_connect)?)
        })
    }
}

impl Clause {
    fn parse(
        operator: &str,
        key: &Arc<str>,
        values: &Json,
        subject: Subject,
    ) -> Result<Self, String> {
        let variable = Variable::parse_for(key, subject)?;
        let (needs_all, name) = match operator.split_once(':') {
            Some(("ForAllValues", name)) => (Some(true), name),
            Some(("ForAnyValue", name)) => (Some(false), name),
            Some(_) | None => (None, operator),
        };

        let base_operator = name.strip_suffix("IfExists").unwrap_or(name);
        let entry = OPERATORS
            .into_iter()
            .find(|(entry, ..)| *entry == base_operator);
        let (_, comparison, is_negated) =
            entry.ok_or_else(|| format!("the operator {operator} is not supported"))?;

        let expected = values
            .one_or_more()
            .iter()
            .map(|value| parse_expected(value, comparison, variable, subject));
        Ok(Self {
            operator: operator.into(),
            key: Arc::clone(key),
            comparison,
            is_negated,
            // A negated operator holds for a key without a value.
            needs_all: needs_all.unwrap_or(is_negated),
            if_exists: base_operator != name,
            expected: expected.collect::<Result<_, _>>()?,
        })
    }

    fn holds(&self, context: &Context, is_connect: bool) -> Option<bool> {
        let mut values = context.values(&self.key)?;
        if !is_connect && Variable::parse(&self.key)?.is_connect_only() {
            values.clear();
        }
        if matches!(self.comparison, Comparison::Null) {
            values = vec![if values.is_empty() { "true" } else { "false" }];
        }

        let mut expected = Vec::new();
        'alternatives: for alternative in &self.expected {
            let mut substituted = Vec::new();
            for token in alternative {
                match token.variable() {
                    // Substituted text is literal, so a client ID cannot add wildcards.
                    Some(name) => match context.values(name)?.first() {
                        Some(value) => substituted.extend(value.chars().map(Token::Character)),
                        None => continue 'alternatives,
                    },
                    None => substituted.push(token.clone()),
                }
            }
            expected.push(substituted);
        }

        let mut results = values.iter().map(|value| {
            expected
                .iter()
                .any(|alternative| self.comparison.matches(value, alternative))
                != self.is_negated
        });
        let is_met = if self.needs_all {
            results.all(|is_match| is_match)
        } else {
            results.any(|is_match| is_match)
        };
        Some(is_met || self.if_exists && values.is_empty())
    }
}

fn parse_expected(
    value: &Json,
    comparison: Comparison,
    key: Variable<'_>,
    subject: Subject,
) -> Result<Vec<Token>, String> {
    let mut text = match value {
        Json::Text(text) => text.to_string(),
        Json::Bool(_) | Json::Number(_) => value.to_text(),
        Json::Null | Json::Array(_) | Json::Object(_) => {
            return Err("a value must be a string, a number or a boolean".to_owned());
        },
    };

    let (is_valid, expected_form) = match comparison {
        Comparison::Equals | Comparison::IgnoreCase | Comparison::Like | Comparison::Arn => {
            (true, "")
        },
        Comparison::Numeric(_) => (text.parse().is_ok_and(f64::is_finite), "a number"),
        Comparison::Address => (parse_cidr(&text).is_some(), "an IP address or a CIDR block"),
        Comparison::Bool | Comparison::Null => {
            (text.to_lowercase().parse::<bool>().is_ok(), "true or false")
        },
    };
    if !is_valid {
        return Err(format!("`{text}` must be {expected_form}"));
    }

    if key == Variable::LastWillTopic && expected_form.is_empty() {
        let local = resource::read(&text, subject)?.into_local();
        text = local
            .ok_or_else(|| format!("`{text}` must be the ARN of a topic"))?
            .into();
    }

    let tokens = tokens(&text).map_err(|_malformed| format!("`{text}` has an invalid variable"))?;
    for name in tokens.iter().filter_map(Token::variable) {
        Variable::check_substitution(name, subject)?;
    }
    Ok(tokens)
}

impl Comparison {
    fn matches(self, value: &str, expected: &[Token]) -> bool {
        let expected_text: String = expected.iter().filter_map(Token::literal).collect();
        match self {
            Self::Equals => value == expected_text,
            Self::IgnoreCase | Self::Bool | Self::Null => {
                value.to_lowercase() == expected_text.to_lowercase()
            },
            Self::Like | Self::Arn => {
                Pattern::new(expected, |_| u16::MAX).matches(value, &NoValues)
            },
            Self::Numeric(accepts_ordering) => {
                let numbers = value
                    .parse::<f64>()
                    .ok()
                    .zip(expected_text.parse::<f64>().ok());
                numbers
                    .and_then(|(value, expected)| value.partial_cmp(&expected))
                    .is_some_and(accepts_ordering)
            },
            Self::Address => parse_cidr(value)
                .zip(parse_cidr(&expected_text))
                .is_some_and(|((address, _), (network, prefix_len))| {
                    address.is_ipv4() == network.is_ipv4()
                        && (left_aligned_bits(address) ^ left_aligned_bits(network)).leading_zeros()
                            >= prefix_len
                }),
        }
    }
}

/// Parses an address with an optional prefix length.
fn parse_cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (address, prefix_len) = text
        .split_once('/')
        .map_or((text, None), |(address, prefix_len)| {
            (address, Some(prefix_len))
        });
    let address: IpAddr = address.parse().ok()?;
    let address_bits = if address.is_ipv4() { 32 } else { 128 };
    let prefix_len = prefix_len.map_or(Ok(address_bits), str::parse).ok()?;
    (prefix_len <= address_bits).then_some((address, prefix_len))
}

/// Returns the bits of an address, aligned to the left.
fn left_aligned_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}
