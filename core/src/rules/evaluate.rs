//! Evaluates statements and templates within a budget.

use std::{
    cell::{Cell, OnceCell},
    net::IpAddr,
    rc::Rc,
};

use bytes::Bytes;

use super::{
    functions::Call,
    number::{Arithmetic, Number},
    syntax::{Expression, Operator, Projection, Select, Template},
    value::{Field, Value},
    wanted::WantedFields,
};
use crate::{message::Message, streams::parse_basic_ingest};

/// The work of one evaluation, in bytes processed.
const BUDGET: usize = 8 << 20;
const STEP_COST: usize = 32;
const RESULT_BYTES_MAX: usize = 256 << 10;

/// Supplies the values that are not part of a message.
pub trait Environment {
    fn random(&self) -> u128;

    /// The principal and address of the publisher's connection.
    fn connection(&self, message: &Message) -> Option<(String, IpAddr)>;
}

/// A message that rules read. Its payload is parsed at most once, when the first rule needs it.
pub struct Input<'a> {
    pub(super) message: &'a Message,
    pub(super) environment: &'a dyn Environment,
    pub(super) trace_id: OnceCell<u128>,
    pub(super) wanted: WantedFields,
    payload: OnceCell<Value<'a>>,
    budget: Cell<usize>,
}

/// The current item of a nested query, or `None` for the payload.
type Row<'r, 'a> = Option<&'r Value<'a>>;

impl<'a> Input<'a> {
    pub fn new(message: &'a Message, environment: &'a dyn Environment) -> Self {
        Self {
            message,
            environment,
            trace_id: OnceCell::new(),
            wanted: WantedFields::ALL,
            payload: OnceCell::new(),
            budget: Cell::new(0),
        }
    }

    /// The topic without the prefix of basic ingest.
    pub fn topic(&self) -> &'a str {
        parse_basic_ingest(&self.message.topic).map_or(&self.message.topic, |(_, topic)| topic)
    }

    /// Returns `None` if the `WHERE` clause is not true.
    pub(super) fn select(&self, select: &'a Select) -> Result<Option<Bytes>, String> {
        self.budget.set(BUDGET);
        let result = self
            .accepts(select, None)
            .then(|| match &select.projection {
                Projection::Value(Expression::Row) => self.message.payload.clone(),
                projection @ (Projection::Value(_) | Projection::Items(_)) => self
                    .project(projection, None)
                    .map(|value| value.to_json())
                    .unwrap_or_default()
                    .into(),
            });
        self.check_budget()?;
        if result
            .as_ref()
            .is_some_and(|bytes| bytes.len() > RESULT_BYTES_MAX.max(self.message.payload.len()))
        {
            return Err(format!(
                "the result is larger than {} KiB",
                RESULT_BYTES_MAX >> 10
            ));
        }
        Ok(result)
    }

    pub(super) fn fill(&self, template: &'a Template) -> Result<String, String> {
        self.budget.set(BUDGET);
        let text: Option<String> = template
            .0
            .iter()
            .map(|part| self.weighed(part, None)?.to_text())
            .collect();
        self.check_budget()?;
        text.ok_or_else(|| "a placeholder of the topic has no value in this message".to_owned())
    }

    fn check_budget(&self) -> Result<(), String> {
        if self.budget.get() > 0 {
            Ok(())
        } else {
            Err(format!(
                "the statement processes more than {} MiB for this message",
                BUDGET >> 20
            ))
        }
    }

    /// Returns `None` once the budget is used up. All further expressions are then `Undefined`, which ends the evaluation.
    pub(super) fn charge(&self, cost: usize) -> Option<()> {
        self.budget.update(|left| left.saturating_sub(cost));
        (self.budget.get() > 0).then_some(())
    }

    /// Evaluates an expression whose whole value is then processed or copied.
    fn weighed(&self, expression: &'a Expression, row: Row<'_, 'a>) -> Option<Value<'a>> {
        let value = self.evaluate(expression, row)?;
        self.charge(value.weight()).map(|()| value)
    }

    fn accepts(&self, select: &'a Select, row: Row<'_, 'a>) -> bool {
        select.condition.as_ref().is_none_or(|condition| {
            self.evaluate(condition, row)
                .and_then(|value| value.to_bool())
                == Some(true)
        })
    }

    fn project(&self, projection: &'a Projection, row: Row<'_, 'a>) -> Option<Value<'a>> {
        let items = match projection {
            Projection::Value(expression) => return self.weighed(expression, row),
            Projection::Items(items) => items,
        };
        let mut fields: Vec<Field<'a>> = Vec::with_capacity(items.len());
        for (path, expression) in items {
            self.charge(fields.len() + path.iter().map(String::len).sum::<usize>())?;
            let Some(value) = self.weighed(expression, row) else {
                continue;
            };
            if path.is_empty() {
                self.merge(&mut fields, &value)?;
            } else {
                set(&mut fields, path, value);
            }
        }
        Some(Value::Object(fields.into()))
    }

    /// Copies the fields of an object, and replaces those of the same name.
    pub(super) fn merge(&self, fields: &mut Vec<Field<'a>>, object: &Value<'a>) -> Option<()> {
        let added = object.fields().unwrap_or_default();
        self.charge(fields.len().saturating_mul(added.len()))?;
        fields.retain(|(name, _)| object.get(name).is_none());
        fields.extend_from_slice(added);
        Some(())
    }

    fn current<'r>(&'r self, row: Row<'r, 'a>) -> &'r Value<'a> {
        let payload = &self.message.payload;
        row.unwrap_or_else(|| {
            self.payload
                .get_or_init(|| Value::parse(payload, self.wanted).unwrap_or(Value::Bytes(payload)))
        })
    }

    fn evaluate(&self, expression: &'a Expression, row: Row<'_, 'a>) -> Option<Value<'a>> {
        self.charge(STEP_COST)?;
        let payload = &self.message.payload;
        Some(match expression {
            Expression::Undefined => return None,
            Expression::Null => Value::Null,
            Expression::Bool(flag) => Value::Bool(*flag),
            Expression::Number(number) => Value::Number(Number(number.0.as_ref().into())),
            Expression::Text(text) => text.as_str().into(),
            Expression::Row => self.current(row).clone(),
            Expression::Payload => row.cloned().unwrap_or(Value::Bytes(payload)),
            Expression::Field(object, name) => {
                let object = if matches!(**object, Expression::Row) {
                    self.current(row)
                } else {
                    &self.evaluate(object, row)?
                };
                self.charge(object.fields()?.len())?;
                object.get(name)?.clone()
            },
            Expression::Array(items) => {
                Value::array(items.iter().filter_map(|item| self.weighed(item, row)))
            },
            Expression::Object(fields) => Value::Object(Rc::new(
                fields
                    .iter()
                    .filter_map(|(name, value)| {
                        Some((name.as_str().into(), self.weighed(value, row)?))
                    })
                    .collect(),
            )),
            Expression::Chain(first, rest) => self.chain(first, rest, row)?,
            Expression::Case(subject, branches, otherwise) => {
                self.case(subject, branches, otherwise, row)?
            },
            Expression::Call(function, arguments, regex) => {
                let arguments = arguments
                    .iter()
                    .map(|argument| self.weighed(argument, row))
                    .collect();
                function(&Call {
                    input: self,
                    arguments,
                    regex: regex.as_ref(),
                })?
            },
            Expression::Query(select, source) => self.query(select, &self.weighed(source, row)?)?,
        })
    }

    fn chain(
        &self,
        first: &'a Expression,
        rest: &'a [(Operator, Expression)],
        row: Row<'_, 'a>,
    ) -> Option<Value<'a>> {
        let mut result = self.evaluate(first, row);
        for (operator, right) in rest {
            self.charge(result.as_ref().map_or(0, Value::weight))?;
            result = apply(
                *operator,
                result.as_ref(),
                self.weighed(right, row).as_ref(),
            );
        }
        result
    }

    fn case(
        &self,
        subject: &'a Expression,
        branches: &'a [(Expression, Expression)],
        otherwise: &'a Expression,
        row: Row<'_, 'a>,
    ) -> Option<Value<'a>> {
        let subject = self.evaluate(subject, row)?;
        let matches = |value| {
            self.charge(subject.weight())
                .and_then(|()| self.weighed(value, row))
                .is_some_and(|value| value.equals(&subject))
        };
        self.evaluate(
            branches
                .iter()
                .find(|(value, _)| matches(value))
                .map_or(otherwise, |(_, result)| result),
            row,
        )
    }

    fn query(&self, select: &'a Select, source: &Value<'a>) -> Option<Value<'a>> {
        let result = |item| {
            self.accepts(select, Some(item))
                .then(|| self.project(&select.projection, Some(item)))?
        };
        match source.items() {
            Some(items) => Some(Value::array(items.iter().filter_map(result))),
            None => result(source),
        }
    }
}

fn set<'a>(fields: &mut Vec<Field<'a>>, path: &'a [String], mut value: Value<'a>) {
    let Some((name, below)) = path.split_first() else {
        return;
    };
    let old = fields
        .iter()
        .rposition(|(known, _)| known == name)
        .map(|index| fields.remove(index).1);
    if !below.is_empty() {
        let mut inner = if let Some(Value::Object(inner)) = old {
            inner
        } else {
            Rc::default()
        };
        set(Rc::make_mut(&mut inner), below, value);
        value = Value::Object(inner);
    }
    fields.push((name.as_str().into(), value));
}

fn apply<'a>(
    operator: Operator,
    left: Option<&Value<'a>>,
    right: Option<&Value<'a>>,
) -> Option<Value<'a>> {
    Some(match operator {
        Operator::And | Operator::Or => {
            let (decisive, both) = (
                matches!(operator, Operator::Or),
                [left, right].map(|operand| operand?.to_bool()),
            );
            Value::Bool(if both.contains(&Some(decisive)) {
                decisive
            } else {
                both[0].and(both[1])?
            })
        },
        Operator::Equal(wanted) => Value::Bool(left?.equals(right?) == wanted),
        Operator::In(wanted) => {
            let left = left.filter(|left| left.fields().is_none())?;
            Value::Bool(right?.items()?.iter().any(|item| item.equals(left)) == wanted)
        },
        Operator::Order(accepts) => {
            Value::Bool(accepts(left?.to_number()?.compare(&right?.to_number()?)?))
        },
        Operator::Arithmetic(Arithmetic::Add)
            if matches!((left?, right?), (Value::Text(_), _) | (_, Value::Text(_))) =>
        {
            Value::Text(left?.to_text()? + right?.to_text()?)
        },
        Operator::Arithmetic(operation) => Value::Number(
            left?
                .to_number()?
                .calculate(operation, &right?.to_number()?)?,
        ),
    })
}
