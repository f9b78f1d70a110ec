//! Finds `WHERE` clauses that no message satisfies. A clause that the analysis does not understand gets no warning.

use std::cmp::Ordering::{Equal, Greater, Less};

use super::{
    Rule,
    budget::Budget,
    evaluate::apply,
    functions::{Function, topic},
    syntax::{Expression, Operator},
    value::Value,
};

/// Bounds the pairwise check of the comparisons in one conjunction.
const COMPARISONS_MAX: usize = 32;
const CONSTANT: &str = "reads no field and is never true. Write field names without quotes";
const NOT_A_NUMBER: &str = "applies `<` or `>` to a value that is not a number. Compare text with `=`, and write a range as `a > 1 AND a < 9`";
const CONTRADICTION: &str =
    "has conditions on one field that exclude each other. Correct the values, or use `OR`";

/// The error is the reason why a condition is never true.
type Verdict = Result<(), &'static str>;
type Operations = [(Operator, Expression)];

impl Rule {
    /// Explains why the rule has no effect.
    pub(crate) fn warning(&self) -> Option<String> {
        let budget = Budget::without_clock(usize::MAX);
        budget.start_rule();
        let condition = self.select.condition.as_ref();
        let mut comparisons = Vec::new();
        let reason =
            condition.and_then(|condition| check(condition, &mut comparisons, &budget).err());
        if let Some(reason) = reason.filter(|_| budget.result().is_ok()) {
            return Some(format!(
                "The rule cannot match: its `WHERE` clause {reason}."
            ));
        }

        if let Some(filter) = &self.filter {
            let pattern = filter.pattern();
            if comparisons.iter().any(|term| term.excludes_filter(pattern)) {
                return Some(format!(
                    "The rule cannot match: its `WHERE` clause excludes every topic of `{pattern}`. The first level is `topic(1)`."
                ));
            }
            if pattern.contains('*') {
                return Some(format!(
                    "`*` in `{pattern}` is not a wildcard. Use `+` for one level, or `#` for all remaining levels."
                ));
            }
        }

        self.actions.is_empty().then(|| {
            "The rule has no action, so it only counts messages. Add one to `actions`.".to_owned()
        })
    }
}

/// A comparison of a field with a constant.
struct Comparison<'a> {
    field: &'a Expression,
    operator: Operator,
    value: Value<'a>,
}

impl Comparison<'_> {
    /// Finds a comparison of `topic()` or `topic(N)` that fails for every topic of a filter.
    fn excludes_filter(&self, pattern: &str) -> bool {
        let (
            Expression::Call(function, arguments, _),
            Operator::Equal(is_equal),
            Value::Text(text),
        ) = (self.field, self.operator, &self.value)
        else {
            return false;
        };
        let topic_function: Function = topic;
        if !std::ptr::fn_addr_eq(*function, topic_function) {
            return false;
        }
        let [Expression::Number(number)] = arguments.as_slice() else {
            return arguments.is_empty() && is_equal && !crate::topic::matches(pattern, text);
        };

        let index = number
            .to_i64()
            .and_then(|level| usize::try_from(level).ok()?.checked_sub(1));
        match index.and_then(|index| pattern.split('/').nth(index)) {
            Some("+" | "#") => false,
            Some(level) => (*text == level) != is_equal,
            None => is_equal && !pattern.ends_with('#'),
        }
    }

    /// Not symmetric: the caller tries both orders.
    fn excludes(&self, other: &Self, budget: &Budget<'_>) -> bool {
        let is_satisfied = |operator| {
            is_true(apply(operator, Some(&self.value), Some(&other.value), budget).as_ref())
        };
        is_same_field(self.field, other.field)
            && match (self.operator, other.operator) {
                (Operator::Equal(true), operator) => !is_satisfied(operator),
                // A lower and an upper bound overlap if each value is within the other bound.
                (Operator::Order(lower_accepts), Operator::Order(upper_accepts))
                    if lower_accepts(Greater) && upper_accepts(Less) =>
                {
                    !is_satisfied(other.operator)
                        || (!lower_accepts(Equal) && is_satisfied(Operator::Equal(true)))
                },
                _ => false,
            }
    }
}

/// `comparisons` collects the comparisons that must hold together.
fn check<'a>(
    condition: &'a Expression,
    comparisons: &mut Vec<Comparison<'a>>,
    budget: &Budget<'_>,
) -> Verdict {
    let Expression::Chain(first, rest) = condition else {
        return check_term(condition, &[], comparisons, budget);
    };
    // Precedence never increases along a chain: one term, then `AND`, then `OR`.
    let (rest, alternatives) =
        rest.split_at(rest.partition_point(|(operator, _)| !matches!(operator, Operator::Or)));
    let (term, conjuncts) =
        rest.split_at(rest.partition_point(|(operator, _)| !matches!(operator, Operator::And)));
    if alternatives
        .iter()
        .any(|(_, other)| check(other, &mut Vec::new(), budget).is_ok())
    {
        return Ok(());
    }

    if term.is_empty() {
        check(first, comparisons, budget)?;
    } else {
        check_term(first, term, comparisons, budget)?;
    }
    conjuncts
        .iter()
        .try_for_each(|(_, other)| check(other, comparisons, budget))
}

fn check_term<'a>(
    first: &'a Expression,
    rest: &'a Operations,
    comparisons: &mut Vec<Comparison<'a>>,
    budget: &Budget<'_>,
) -> Verdict {
    if let Some(value) = constant(first, rest, budget) {
        return is_true(Some(&value)).then_some(()).ok_or(CONSTANT);
    }
    let is_not_numeric = |operand: &Expression| {
        constant(operand, &[], budget).is_some_and(|value| value.to_number(budget).is_none())
    };
    let (operator, right) = match rest {
        [.., (Operator::Order(_), _), (Operator::Order(_), _)] => return Err(NOT_A_NUMBER),
        [(Operator::Order(_), _)] if is_not_numeric(first) => return Err(CONSTANT),
        [.., (Operator::Order(_), right)] if is_not_numeric(right) => return Err(NOT_A_NUMBER),
        [(operator @ (Operator::Order(_) | Operator::Equal(_)), right)] => (*operator, right),
        _ => return Ok(()),
    };

    let Some(value) = constant(right, &[], budget) else {
        return Ok(());
    };
    let comparison = Comparison {
        field: first,
        operator,
        value,
    };
    if comparisons
        .iter()
        .any(|other| other.excludes(&comparison, budget) || comparison.excludes(other, budget))
    {
        return Err(CONTRADICTION);
    }
    if comparisons.len() < COMPARISONS_MAX {
        comparisons.push(comparison);
    }
    Ok(())
}

/// Evaluates a chain of literals.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other expression may depend on the message"
)]
fn constant<'a>(
    first: &'a Expression,
    rest: &'a Operations,
    budget: &Budget<'_>,
) -> Option<Value<'a>> {
    let first_value = match first {
        Expression::Null => Value::Null,
        Expression::Bool(flag) => Value::Bool(*flag),
        Expression::Number(number) => Value::Number(number.clone()),
        Expression::Text(text) => text.as_str().into(),
        Expression::Chain(inner, operations) => constant(inner, operations, budget)?,
        _ => return None,
    };
    rest.iter()
        .try_fold(first_value, |left, (operator, right)| {
            let right = constant(right, &[], budget)?;
            apply(*operator, Some(&left), Some(&right), budget)
        })
}

fn is_true(value: Option<&Value<'_>>) -> bool {
    value.and_then(Value::to_bool) == Some(true)
}

fn is_same_field(left: &Expression, right: &Expression) -> bool {
    match (left, right) {
        (Expression::Row, Expression::Row) => true,
        (Expression::Field(left, name), Expression::Field(right, other_name)) => {
            name == other_name && is_same_field(left, right)
        },
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::rules::tests::rule;

    #[test]
    fn only_a_condition_that_is_never_true_has_a_warning() {
        for (condition, warns) in [
            ("false", true),
            ("a AND 1 = 2", true),
            (r#""state" = 'on'"#, true),
            ("'temp' > 30", true),
            ("a > 'warm'", true),
            ("1 < a < 9", true),
            ("a > 30 AND b AND (a < -5)", true),
            ("a > 3 AND a <= 3", true),
            ("a.b = 'x' AND a.b = 'y'", true),
            ("a >= 3 AND a <= 3", false),
            ("a < 9 AND a > '1'", false),
            ("a = 1 AND b = 2", false),
            ("a = 1 AND a = 2 OR b", false),
            ("(a = 1 OR a = 2) AND a = 2", false),
            ("NOT false", false),
            ("a > 30 -- celsius", false),
        ] {
            let sql = format!("SELECT * FROM 't' WHERE {condition}");
            let spec = json!({"sql": sql, "actions": [{"type": "republish", "topic": "u"}]});
            assert_eq!(rule(&spec).unwrap().warning().is_some(), warns, "{sql}");
        }
    }

    #[test]
    fn a_filter_that_excludes_the_condition_or_has_a_star_has_a_warning() {
        for (source, warns) in [
            ("'a/*'", true),
            ("'a/+' WHERE topic(1) = 'b'", true),
            ("'a/+' WHERE topic(3) = 'b'", true),
            ("'a/+' WHERE topic() = 'b/c'", true),
            ("'a/+' WHERE topic(2) = 'b'", false),
            ("'a/#' WHERE topic(3) = 'b'", false),
            ("'a/+' WHERE topic(1) = 'b' OR c", false),
        ] {
            let sql = format!("SELECT * FROM {source}");
            let spec = json!({"sql": sql, "actions": [{"type": "republish", "topic": "u"}]});
            assert_eq!(rule(&spec).unwrap().warning().is_some(), warns, "{sql}");
        }
    }
}
