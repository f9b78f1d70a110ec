//! Query evaluation on the index.

use super::{DeviceMap, Index, MapView, SortField, SortKey, Tally, bits::BitSet};
use crate::{
    ids::DeviceId,
    query::{Field, FieldValues, Node, Predicate, Query, Value, lower},
};

/// A predicate on a value.
pub(super) struct ValueFilter<'a> {
    pub(super) passes: &'a dyn Fn(Value<'_>) -> bool,
    /// A lowercase prefix of every matching string.
    pub(super) beginning: String,
}

/// Looks up the latest value of a device's metric.
pub type Metrics<'a> = &'a dyn Fn(&DeviceId, &str) -> Option<f64>;

/// Two disjoint sets: definite matches (`sure`), and devices whose records must be checked
/// (`open`).
#[derive(Clone, Debug, Default)]
pub(super) struct MatchSets {
    pub(super) sure: BitSet,
    pub(super) open: BitSet,
}

impl MatchSets {
    fn intersect_with(&mut self, mut other: Self) {
        if !self.open.is_empty() || !other.open.is_empty() {
            self.open.union_with(&self.sure);
            other.open.union_with(&other.sure);
            self.open.intersect_with(&other.open);
        }
        self.sure.intersect_with(&other.sure);
        self.open.difference_with(&self.sure);
    }

    fn union_with(&mut self, other: &Self) {
        self.sure.union_with(&other.sure);
        self.open.union_with(&other.open);
        self.open.difference_with(&self.sure);
    }

    fn is_empty(&self) -> bool {
        self.sure.is_empty() && self.open.is_empty()
    }
}

/// The result of an index search.
#[derive(Clone, Debug)]
pub struct IndexMatches<'a> {
    index: &'a Index,
    answer: MatchSets,
}

impl Index {
    /// All devices.
    pub fn all(&self) -> IndexMatches<'_> {
        IndexMatches {
            index: self,
            answer: self.match_all(),
        }
    }

    /// Evaluates a query as if no device had metrics.
    pub fn find(&self, query: &Query) -> IndexMatches<'_> {
        self.find_with(query, &|_, _| None)
    }

    /// Evaluates a query. Metrics change too often to index, so a metric term scans every device.
    pub fn find_with(&self, query: &Query, metrics: Metrics<'_>) -> IndexMatches<'_> {
        IndexMatches {
            index: self,
            answer: self.evaluate(query.tree(), true, metrics),
        }
    }

    /// Counts the devices at the site with exactly this name.
    pub fn count_at_site(&self, name: &str) -> usize {
        let beginning: String = lower(name).collect();
        let mut sites = self.values.with_prefix(&Field::Site, &beginning);
        let site = sites.find(|(site, _)| *site == Some(Value::Text(name)));
        site.map_or(0, |(_, holders)| holders.len())
    }

    pub(super) fn match_all(&self) -> MatchSets {
        MatchSets {
            sure: self.there.clone(),
            open: BitSet::default(),
        }
    }

    /// Returns the devices for which a subquery evaluates to `holds`. An unknown result matches
    /// neither `true` nor `false`.
    pub(super) fn evaluate(&self, part: &Node, holds: bool, metrics: Metrics<'_>) -> MatchSets {
        // One pass over the devices, instead of one for each ID.
        if let Some(ids) = part.id_list() {
            let mut id = String::new();
            let sure = self.there.iter().filter(|number| {
                self.id(*number).clone_into(&mut id);
                id.make_ascii_lowercase();
                ids.contains(id.as_str()) == holds
            });
            return MatchSets {
                sure: sure.collect(),
                open: BitSet::default(),
            };
        }
        match (part, holds) {
            (Node::Not(part), _) => self.evaluate(part, !holds, metrics),
            (Node::All(parts), true) | (Node::Any(parts), false) => {
                let mut all = self.match_all();
                for part in parts.iter() {
                    if all.is_empty() {
                        break;
                    }
                    all.intersect_with(self.evaluate(part, holds, metrics));
                }
                all
            },
            (Node::Any(parts), true) | (Node::All(parts), false) => {
                let mut any = MatchSets::default();
                for part in parts.iter() {
                    any.union_with(&self.evaluate(part, holds, metrics));
                }
                any
            },
            (Node::Term(term), _) => {
                let (field, test) = term.as_ref();
                self.term(field, test, holds, metrics)
            },
        }
    }

    fn term(
        &self,
        field: &Field,
        test: &Predicate,
        holds: bool,
        metrics: Metrics<'_>,
    ) -> MatchSets {
        if matches!(field, Field::Unsupported(_)) {
            return MatchSets::default();
        }
        let passes = |value: Value<'_>| test.matches(value);
        let ask = ValueFilter {
            passes: &passes,
            beginning: test.prefix(),
        };
        let mut found = self.match_field(field, &ask);
        if let Field::Metric(name) = field {
            found.sure = self.scan(&ask, |at| {
                metrics(self.device(at)?, name).map(Value::Number)
            });
        }
        if holds {
            return found;
        }
        let mut others = self.match_all();
        others.sure.difference_with(&found.sure);
        others.sure.difference_with(&found.open);
        others.open = found.open;
        others
    }

    /// Returns the devices with a matching value of a field.
    fn match_field(&self, field: &Field, ask: &ValueFilter<'_>) -> MatchSets {
        let mut found = MatchSets::default();
        match field {
            Field::Any => {
                for field in default_search_fields() {
                    found.union_with(&self.match_field(&field, ask));
                }
            },
            Field::Id => found.sure = self.scan(ask, |at| Some(Value::Text(self.id(at)))),
            Field::Position => found.sure = self.scan(ask, |at| self.position(at)),
            Field::State
            | Field::Reason
            | Field::Flapping
            | Field::Listed
            | Field::Maintenance
            | Field::Connected
            | Field::DisconnectReason => found = self.match_status(field, ask),
            Field::ConnectionChanged => found.sure = self.scan(ask, |at| self.changed_at(at)),
            // It changes with every packet, so the index does not keep it.
            Field::LastSeen => found.open = self.there.clone(),
            Field::Tag(name) | Field::Attribute(name) | Field::Fact(name) if name.is_empty() => {
                let is_same = |other: &&Field| {
                    std::mem::discriminant(*other) == std::mem::discriminant(field)
                };
                for field in self.values.fields().filter(is_same) {
                    self.values.collect_matches(field, ask, &mut found);
                }
            },
            Field::Tag(_) | Field::Attribute(_) => {
                self.values.collect_matches(field, ask, &mut found);
                self.values
                    .collect_matches(&overflow_field(field), ask, &mut found);
            },
            Field::Type
            | Field::Site
            | Field::Region
            | Field::Group
            | Field::ConfigVersion
            | Field::Revision
            | Field::Fact(_) => self.values.collect_matches(field, ask, &mut found),
            Field::Metric(_) | Field::Unsupported(_) => {},
        }
        found.open.difference_with(&found.sure);
        found
    }

    /// Scans all devices for a matching per-device value.
    fn scan<'a>(&self, ask: &ValueFilter<'_>, value: impl Fn(u32) -> Option<Value<'a>>) -> BitSet {
        self.there
            .iter()
            .filter(|number| value(*number).is_some_and(ask.passes))
            .collect()
    }

    fn position(&self, number: u32) -> Option<Value<'_>> {
        self.positions.get(number as usize)?.map(Value::Position)
    }

    fn changed_at(&self, number: u32) -> Option<Value<'_>> {
        let at = *self.changed.get(number as usize)?;
        (!at.is_nan()).then_some(Value::Number(at))
    }

    /// Matches a field of the status flags.
    fn match_status(&self, field: &Field, ask: &ValueFilter<'_>) -> MatchSets {
        let passes = |text: &str| (ask.passes)(Value::Text(text));
        let is_told_apart = *field == Field::Flapping && passes("true") != passes("false");
        let mut found = MatchSets::default();
        for (condition, devices) in &self.conditions {
            // Flapping ends over time without an index update, so the record must decide.
            if is_told_apart && condition.is_flapping() {
                found.open.union_with(devices);
            } else if condition.any(field, &mut |value| (ask.passes)(value)) == Some(true) {
                found.sure.union_with(devices);
            }
        }
        found
    }
}

impl IndexMatches<'_> {
    /// Keeps the devices with a matching value of a field.
    #[must_use]
    pub fn filter_field(mut self, field: &Field, passes: &dyn Fn(Value<'_>) -> bool) -> Self {
        let ask = ValueFilter {
            passes,
            beginning: String::new(),
        };
        self.answer
            .intersect_with(self.index.match_field(field, &ask));
        self
    }

    /// Returns a page of IDs after `after`, in ID order, including undecided devices.
    pub fn page(&self, after: Option<&str>, limit: usize) -> Vec<DeviceId> {
        let order = &self.index.order;
        let from = after.map_or(0, |after| {
            order.partition_point(|number| self.index.id(*number) <= after)
        });
        let MatchSets { sure, open } = &self.answer;
        let rest = order.get(from..).unwrap_or_default().iter();
        rest.filter(|number| sure.contains(**number) || open.contains(**number))
            .take(limit)
            .filter_map(|number| self.index.device(*number).cloned())
            .collect()
    }

    /// Returns the unsorted keys, including undecided devices. For `last_seen`, a key has the time
    /// in the record.
    pub fn sort_keys(mut self, field: SortField) -> Vec<SortKey> {
        self.answer.sure.union_with(&self.answer.open);
        self.index.sort_keys(&self.answer.sure, field)
    }

    /// Adds the matches to a map, and returns the undecided devices.
    pub fn draw(&self, view: &MapView, map: &mut DeviceMap) -> Vec<DeviceId> {
        self.index.draw(&self.answer.sure, view, map);
        let open = self.answer.open.iter();
        open.filter_map(|number| self.index.device(number).cloned())
            .collect()
    }

    /// Counts the matches, in total and per value of a field. Undecided devices are returned
    /// instead of counted.
    pub fn tally(&self, by: Option<&Field>) -> (Tally, Vec<DeviceId>) {
        let MatchSets { mut sure, mut open } = self.answer.clone();
        if let Some(field) = by {
            let mut unkept = self.index.unindexed(field);
            unkept.intersect_with(&sure);
            open.union_with(&unkept);
            sure.difference_with(&unkept);
        }
        let mut tally = Tally {
            count: sure.len() as u64,
            ..Tally::default()
        };
        if let Some(field) = by {
            let with = self.index.count_by_value(field, &sure, &mut tally);
            tally.without = tally.count - with;
        }
        let open = open.iter();
        let open = open.filter_map(|number| self.index.device(number).cloned());
        (tally, open.collect())
    }
}

impl Index {
    /// Returns the devices whose value of a field is not indexed.
    pub(super) fn unindexed(&self, field: &Field) -> BitSet {
        let nothing = |_: Value<'_>| false;
        let ask = ValueFilter {
            passes: &nothing,
            beginning: String::new(),
        };
        if *field == Field::Flapping {
            let is_flapping = |value: Value<'_>| value == Value::Text("true");
            let passes = &is_flapping;
            return self
                .match_status(field, &ValueFilter { passes, ..ask })
                .open;
        }
        self.match_field(field, &ask).open
    }

    /// Counts devices by the values of a field. Returns how many have a value.
    fn count_by_value(&self, field: &Field, among: &BitSet, tally: &mut Tally) -> u64 {
        let is_everybody = among.len() == self.order.len();
        // A device with several values counts once in the total.
        let mut with = matches!(field, Field::Group | Field::Fact(_)).then(BitSet::default);
        let mut sum = 0;
        let mut count = |value: Value<'_>, devices: usize| {
            if devices > 0 {
                tally.add_value(value, devices as u64);
                sum += devices;
            }
        };
        for (value, holders) in self.values.with_prefix(field, "") {
            let Some(value) = value else { continue };
            count(
                value,
                if is_everybody {
                    holders.len()
                } else {
                    holders.intersection_len(among)
                },
            );
            if let Some(with) = &mut with {
                holders.add_to(with);
            }
        }
        for (condition, devices) in &self.conditions {
            condition.any(field, &mut |value| {
                count(value, devices.intersection_len(among));
                false
            });
        }
        with.map_or(sum, |with| with.intersection_len(among)) as u64
    }
}

/// Returns the fields searched by a term without a field name.
fn default_search_fields() -> [Field; 9] {
    [
        Field::Fact(Box::default()),
        Field::Id,
        Field::State,
        Field::Type,
        Field::Site,
        Field::Region,
        Field::Group,
        Field::Tag(Box::default()),
        Field::Attribute(Box::default()),
    ]
}

/// Returns the placeholder field for tags or attributes beyond the indexing limit.
fn overflow_field(field: &Field) -> Field {
    if matches!(field, Field::Tag(_)) {
        Field::Tag(Box::default())
    } else {
        Field::Attribute(Box::default())
    }
}
