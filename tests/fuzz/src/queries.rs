//! Fuzzes device queries.

use umbel_core::{
    query::{Field, FieldValues, Query, Value},
    time::Timestamp,
};

/// A device that has the same text and number in each field.
struct Uniform;

impl FieldValues for Uniform {
    fn any(&self, _field: &Field, predicate: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        Some(predicate(Value::Text("Lamp-1.2 é")) || predicate(Value::Number(7.0)))
    }
}

/// Invariant: another node, which gets a query as text, reads it with the same result. That also
/// holds inside a caller's scope, which no query can widen.
pub fn run(data: &[u8]) -> bool {
    let now = Timestamp::from_millis(1_800_000_000_000);
    let Ok(query) = Query::parse_at(&String::from_utf8_lossy(data), now) else {
        return false;
    };
    assert_eq!(receive(&query).matches(&Uniform), query.matches(&Uniform));

    let scope = Query::parse("type:other").expect("a valid query");
    assert!(receive(&query.and(&scope)).excludes(&Uniform));
    assert!(receive(&scope.and(&query)).excludes(&Uniform));
    true
}

fn receive(query: &Query) -> Query {
    Query::try_from(query.to_string()).expect("a query that a node sends is valid")
}
