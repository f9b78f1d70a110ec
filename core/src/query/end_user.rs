//! The device scope of an end-user role, which can refer to the caller.

use super::{
    COMPOSED_LIMITS, Field, FieldValues, Node, Predicate, Query, QueryableDevice, Value,
    token::{Token, tokens},
};
use crate::{device::CustomerId, time::Timestamp};

const VARIABLE: &str = "${umbel:Subject}";
/// Stands for the variable while the scope is parsed as an ordinary query.
const PLACEHOLDER: &str = "UmbelSubjectVariable";

/// A query that is not yet bound to a customer.
#[derive(Clone, Debug)]
pub struct EndUserScope(Query);

impl EndUserScope {
    /// The devices that the customer owns or is a guest of.
    pub const DEFAULT: &str = "customer:${umbel:Subject}";

    /// Accepts only terms for which the record shows since when they match.
    pub fn parse(text: &str) -> Result<Self, String> {
        let query = Query::parse(&Self::without_variable(text));
        let query = query.map_err(|error| error.cause.replace(PLACEHOLDER, VARIABLE))?;

        let tokens = tokens(&query.text).map_err(|error| error.cause)?;
        let words = tokens
            .iter()
            .filter(|(_, token)| *token == Token::Word(PLACEHOLDER));
        let uses = query.text.matches(PLACEHOLDER).count();
        if words.count() != uses || query.text.matches(&format!(":{PLACEHOLDER}")).count() != uses {
            return Err(format!(
                "{VARIABLE} must be the whole value of a field, as in `owner:{VARIABLE}`"
            ));
        }

        let is_unsupported = |field: &Field, _: &Predicate| {
            !matches!(field, Field::Id | Field::Customer(_)) && value_kind(field).is_none()
        };
        if query.tree.has_term(&is_unsupported) || query.tree.has_negated_term(false, &|_, _| true)
        {
            return Err("the scope of an end-user role can use only `customer`, `owner`, `viewer`, `id`, `type`, `site`, `region`, `group`, `tags.NAME` and `attributes.NAME`, without `NOT`".to_owned());
        }
        Ok(Self(query))
    }

    /// Returns the text as an ordinary query, for checks that apply to every customer.
    pub(crate) fn without_variable(text: &str) -> String {
        let quoted = format!("\"{VARIABLE}\"");
        text.replace(&quoted, PLACEHOLDER)
            .replace(VARIABLE, PLACEHOLDER)
    }

    /// The ID matches only itself: it is case-sensitive, and has no wildcards or operators.
    pub fn bind(&self, customer: &CustomerId) -> Option<Query> {
        Query::exact(&self.0.text, customer)
    }
}

impl Query {
    fn exact(template: &str, customer: &CustomerId) -> Option<Self> {
        let escaped = customer.as_str().replace('\\', "\\\\").replace('"', "\\\"");
        let text = template.replace(PLACEHOLDER, &format!("=\"{escaped}\""));
        Self::parse_with_limits(&text, &COMPOSED_LIMITS).ok()
    }

    /// Excludes the devices that the customer may only view.
    pub(crate) fn without_viewer(&self, customer: &CustomerId) -> Option<Self> {
        Some(self.and(&Self::exact(
            &format!("NOT viewer:{PLACEHOLDER}"),
            customer,
        )?))
    }

    /// Whether every matching device has this text in one of its fields.
    pub fn requires_text(&self, text: &str) -> bool {
        self.tree.requires_text(text)
    }

    /// Whether a term selects owners or guests. A term that only excludes them does not count.
    pub fn selects_customers(&self) -> bool {
        self.tree
            .has_negated_term(true, &|field, _| matches!(field, Field::Customer(_)))
    }

    /// Whether the previous release cannot read it.
    pub(crate) fn reads_customers(&self) -> bool {
        self.tree
            .has_term(&|field, _| matches!(field, Field::Customer(_)))
    }

    /// Returns since when the device has matched without a break, or `None` if it does not match.
    /// `unknown_until` replaces the time of an edit that the record lacks.
    pub fn matches_since(
        &self,
        device: QueryableDevice<'_>,
        unknown_until: Timestamp,
    ) -> Option<Timestamp> {
        let since = self.tree.matches_since(device, unknown_until)?;
        Some(since.max(device.record.created_at))
    }
}

impl Node {
    fn requires_text(&self, text: &str) -> bool {
        match self {
            Self::All(parts) => parts.iter().any(|part| part.requires_text(text)),
            Self::Any(parts) => parts.iter().all(|part| part.requires_text(text)),
            Self::Not(_) => false,
            Self::Term(term) => matches!(&term.1, Predicate::Exactly(exact) if **exact == *text),
        }
    }

    fn matches_since(
        &self,
        device: QueryableDevice<'_>,
        unknown_until: Timestamp,
    ) -> Option<Timestamp> {
        let record = device.record;
        let since = |part: &Self| part.matches_since(device, unknown_until);
        match self {
            Self::All(parts) => parts.iter().try_fold(record.created_at, |latest, part| {
                Some(latest.max(since(part)?))
            }),
            Self::Any(parts) => parts.iter().filter_map(since).min(),
            Self::Term(term) if let Field::Customer(relation) = term.0 => {
                let customers = relation.select(record);
                let matching =
                    customers.filter(|customer| term.1.matches(Value::Text(customer.id.as_str())));
                matching.map(|customer| customer.since).min()
            },
            Self::Term(term) if let Some(field) = value_kind(&term.0) => {
                let values = record.attributes.registered_values();
                let matching = values.filter(|(kind, name, text)| {
                    (*kind, *name) == field && term.1.matches(Value::Text(text))
                });
                matching
                    .map(|value| record.has_value_since(value).unwrap_or(unknown_until))
                    .min()
            },
            // These only narrow a role's scope, for a viewer or for a token.
            Self::Term(_) | Self::Not(_) => {
                let values: &dyn FieldValues = &device;
                (self.evaluate(values) == Some(true)).then_some(record.created_at)
            },
        }
    }
}

impl QueryableDevice<'_> {
    /// The texts that [`Query::requires_text`] can find in this device.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        let values = self
            .record
            .attributes
            .registered_values()
            .map(|(_, _, text)| text);
        let customers = self
            .record
            .customers()
            .iter()
            .map(|customer| customer.id.as_str());
        values.chain(customers).chain([self.id])
    }
}

/// The kind and name under which the record stores the edit times of a field.
fn value_kind(field: &Field) -> Option<(&'static str, &str)> {
    let unnamed = [
        (Field::Type, "type"),
        (Field::Site, "site"),
        (Field::Region, "region"),
        (Field::Group, "group"),
    ];
    if let Field::Tag(name) = field {
        (!name.is_empty()).then_some(("tag", name))
    } else if let Field::Attribute(name) = field {
        (!name.is_empty()).then_some(("attribute", name))
    } else {
        unnamed
            .into_iter()
            .find_map(|(other, kind)| (other == *field).then_some((kind, "")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        device::{DeviceRecord, Input, Kind, RecordChange, Rules, handle},
        ids::ClientId,
    };

    const UNKNOWN_UNTIL: u64 = 500;

    fn edit(record: &DeviceRecord, patch: &str, at: u64, stores_edit_times: bool) -> DeviceRecord {
        let input = Input::SetAttributes {
            patch: patch.to_owned().into(),
            if_match: None,
        };
        let rules = Rules {
            stores_edit_times,
            ..Rules::default()
        };
        let client = ClientId::parse("pump").unwrap();
        match handle(
            &client,
            Some(record),
            input,
            Timestamp::from_millis(at),
            &rules,
        )
        .record
        {
            RecordChange::Put(record) => DeviceRecord::clone(&record),
            RecordChange::Keep | RecordChange::Remove => panic!("{patch} was rejected"),
        }
    }

    fn since(scope: &str, customer: &str, record: &DeviceRecord) -> Option<u64> {
        let query = EndUserScope::parse(scope)
            .unwrap()
            .bind(&CustomerId::parse(customer).unwrap())
            .unwrap();
        let query = Query::try_from(String::from(query)).unwrap();
        let device = QueryableDevice {
            id: "pump",
            record,
            flapping: false,
        };
        let since = query.matches_since(device, Timestamp::from_millis(UNKNOWN_UNTIL));
        assert_eq!(since.is_some(), query.matches(&device));
        since.map(Timestamp::millis)
    }

    #[test]
    fn a_customer_id_matches_only_itself() {
        let new = DeviceRecord::new(Kind::Device, Timestamp::from_millis(1));
        let scope = "tags.owner:${umbel:Subject}";
        let record = edit(&new, r#"{"tags":{"owner":"anna"}}"#, 10, true);
        assert_eq!(since(scope, "anna", &record), Some(10));
        for other in [
            "Anna",
            "*",
            "ann?",
            "x OR anna",
            "x\" OR id:\"pump",
            "anna\\",
            "x,anna",
        ] {
            assert_eq!(since(scope, other, &record), None, "{other}");
            let patch = serde_json::json!({"tags": {"owner": other}}).to_string();
            assert_eq!(
                since(scope, other, &edit(&new, &patch, 10, true)),
                Some(10),
                "{other}"
            );
        }
    }

    #[test]
    fn a_search_can_match_a_customer_id_exactly() {
        assert!(
            Query::parse(r#"customer:="Anna""#)
                .unwrap()
                .requires_text("Anna")
        );
    }

    #[test]
    fn a_device_enters_a_scope_with_the_last_value_that_the_scope_needs() {
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::from_millis(1));
        record.attributes.site = Some("hq".to_owned());
        for (at, patch) in [
            (10, r#"{"tags":{"owner":"anna"}}"#),
            (20, r#"{"tags":{"owner":"ben"}}"#),
            (30, r#"{"tags":{"owner":"anna"}}"#),
            (40, r#"{"tags":{"installer":"anna"},"groups":["a"]}"#),
            (50, r#"{"groups":["a","b"]}"#),
        ] {
            record = edit(&record, patch, at, true);
        }
        for (scope, expected) in [
            ("site:hq", Some(1)),
            ("tags.owner:${umbel:Subject}", Some(30)),
            ("tags.owner:anna OR tags.installer:anna", Some(30)),
            ("tags.owner:anna group:a id:pump", Some(40)),
            ("tags.owner:ben", None),
        ] {
            assert_eq!(since(scope, "anna", &record), expected, "{scope}");
        }
    }

    #[test]
    fn an_edit_of_an_earlier_release_counts_as_recent() {
        let new = DeviceRecord::new(Kind::Device, Timestamp::from_millis(1));
        let sold = edit(&new, r#"{"tags":{"owner":"anna"}}"#, 10, false);
        for record in [edit(&sold, r#"{"site":"hq"}"#, 900, true), sold] {
            assert_eq!(
                since("tags.owner:anna", "anna", &record),
                Some(UNKNOWN_UNTIL)
            );
        }
    }

    #[test]
    fn a_scope_that_a_device_can_enter_unnoticed_is_rejected() {
        for scope in [
            "firmware:2",
            "state:online",
            "NOT site:hq",
            "anna",
            "tags:anna",
            "tags.a:x${umbel:Subject}",
            "tags.a:${umbel:Subject}*",
            "tags.a:${iot:ClientId}",
        ] {
            EndUserScope::parse(scope).expect_err(scope);
        }
        EndUserScope::parse("type:a,b AND owner:\"${umbel:Subject}\"").unwrap();
    }
}
