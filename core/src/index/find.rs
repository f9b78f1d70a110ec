//! Query evaluation on the index.

use super::{DeviceMap, Index, MapView, SortField, SortKey, Tally, bits::BitSet};
use crate::{
    ids::DeviceId,
    query::{Field, FieldValues, Node, Predicate, Query, Value, lower},
};

/// Up to this many matches, sorting them is cheaper than scanning the sorted IDs.
const SORTED_MATCHES_MAX: usize = 64;

/// A predicate on a value.
pub(super) struct ValueFilter<'a> {
    pub(super) predicate: &'a dyn Fn(Value<'_>) -> bool,
    /// A lowercase prefix of every matching string.
    pub(super) prefix: String,
}

/// Tests the latest value of a device's metric or state.
pub type Metrics<'a> = &'a dyn Fn(&DeviceId, &Field, &dyn Fn(Value<'_>) -> bool) -> bool;

/// Two disjoint sets: definite matches (`matching`), and devices whose records must be checked
/// (`undecided`).
#[derive(Clone, Debug, Default)]
pub(super) struct MatchSets {
    pub(super) matching: BitSet,
    pub(super) undecided: BitSet,
}

impl MatchSets {
    fn intersect_with(&mut self, mut other: Self) {
        if !self.undecided.is_empty() || !other.undecided.is_empty() {
            self.undecided.union_with(&self.matching);
            other.undecided.union_with(&other.matching);
            self.undecided.intersect_with(&other.undecided);
        }
        self.matching.intersect_with(&other.matching);
        self.undecided.difference_with(&self.matching);
    }

    fn union_with(&mut self, other: &Self) {
        self.matching.union_with(&other.matching);
        self.undecided.union_with(&other.undecided);
        self.undecided.difference_with(&self.matching);
    }

    fn is_empty(&self) -> bool {
        self.matching.is_empty() && self.undecided.is_empty()
    }
}

/// The result of an index search.
#[derive(Clone, Debug)]
pub struct IndexMatches<'a> {
    index: &'a Index,
    sets: MatchSets,
}

impl Index {
    /// All devices.
    pub fn all(&self) -> IndexMatches<'_> {
        IndexMatches {
            index: self,
            sets: self.match_all(),
        }
    }

    /// Evaluates a query as if no device had metrics.
    pub fn find(&self, query: &Query) -> IndexMatches<'_> {
        self.find_with(query, &|_, _, _| false)
    }

    /// Evaluates a query. Metrics change too often to index, so a metric term scans every device.
    pub fn find_with(&self, query: &Query, metric_lookup: Metrics<'_>) -> IndexMatches<'_> {
        IndexMatches {
            index: self,
            sets: self.evaluate(query.tree(), true, metric_lookup),
        }
    }

    /// Counts the devices at the site with exactly this name.
    pub fn count_at_site(&self, name: &str) -> usize {
        let prefix: String = lower(name).collect();
        let mut sites = self.values.with_prefix(&Field::Site, &prefix);
        let site = sites.find(|(site, _)| *site == Some(Value::Text(name)));
        site.map_or(0, |(_, postings)| postings.len())
    }

    pub(super) fn match_all(&self) -> MatchSets {
        MatchSets {
            matching: self.used_numbers.clone(),
            undecided: BitSet::default(),
        }
    }

    /// Returns the devices for which a subquery evaluates to `expected`. An unknown result matches
    /// neither `true` nor `false`.
    pub(super) fn evaluate(
        &self,
        node: &Node,
        expected: bool,
        metric_lookup: Metrics<'_>,
    ) -> MatchSets {
        // One pass over the devices, instead of one for each ID.
        if let Some(ids) = node.id_list() {
            let mut id = String::new();
            let matching = self.used_numbers.iter().filter(|number| {
                self.id(*number).clone_into(&mut id);
                id.make_ascii_lowercase();
                ids.contains(id.as_str()) == expected
            });
            return MatchSets {
                matching: matching.collect(),
                undecided: BitSet::default(),
            };
        }

        match (node, expected) {
            (Node::Not(node), _) => self.evaluate(node, !expected, metric_lookup),
            (Node::All(children), true) | (Node::Any(children), false) => {
                let mut intersection = self.match_all();
                for node in children.iter() {
                    if intersection.is_empty() {
                        break;
                    }
                    intersection.intersect_with(self.evaluate(node, expected, metric_lookup));
                }
                intersection
            },
            (Node::Any(children), true) | (Node::All(children), false) => {
                let mut combined = MatchSets::default();
                for node in children.iter() {
                    combined.union_with(&self.evaluate(node, expected, metric_lookup));
                }
                combined
            },
            (Node::Term(term), _) => {
                let (field, predicate) = term.as_ref();
                self.term(field, predicate, expected, metric_lookup)
            },
        }
    }

    fn term(
        &self,
        field: &Field,
        predicate: &Predicate,
        expected: bool,
        metric_lookup: Metrics<'_>,
    ) -> MatchSets {
        if matches!(field, Field::Unsupported(_)) {
            return MatchSets::default();
        }

        let is_match = |value: Value<'_>| predicate.matches(value);
        let filter = ValueFilter {
            predicate: &is_match,
            prefix: predicate.prefix(),
        };
        let mut matches = self.match_field(field, &filter);
        if matches!(field, Field::Metric(_) | Field::ReportedState(_)) {
            let has_match = |device| metric_lookup(device, field, &is_match);
            let numbers = self.used_numbers.iter();
            matches.matching = numbers
                .filter(|number| self.device(*number).is_some_and(has_match))
                .collect();
        }
        if expected {
            return matches;
        }

        let mut complement = self.match_all();
        complement.matching.difference_with(&matches.matching);
        complement.matching.difference_with(&matches.undecided);
        complement.undecided = matches.undecided;
        complement
    }

    /// Returns the devices with a matching value of a field.
    fn match_field(&self, field: &Field, filter: &ValueFilter<'_>) -> MatchSets {
        let mut matches = MatchSets::default();
        match field {
            Field::Any => {
                for field in default_search_fields() {
                    matches.union_with(&self.match_field(&field, filter));
                }
            },
            Field::Id => {
                matches.matching = self.scan(filter, |number| Some(Value::Text(self.id(number))));
            },
            Field::Position => matches.matching = self.scan(filter, |number| self.position(number)),
            Field::State
            | Field::Reason
            | Field::Flapping
            | Field::Listed
            | Field::Maintenance
            | Field::Connected
            | Field::DisconnectReason => matches = self.match_status(field, filter),
            Field::ConnectionChanged => {
                matches.matching = self.scan(filter, |number| self.changed_at(number));
            },
            // It changes with every packet, so the index does not keep it.
            Field::LastSeen => matches.undecided = self.used_numbers.clone(),
            Field::Tag(name) | Field::Attribute(name) | Field::Fact(name) if name.is_empty() => {
                let is_same_kind = |other: &&Field| {
                    std::mem::discriminant(*other) == std::mem::discriminant(field)
                };
                for field in self.values.fields().filter(is_same_kind) {
                    self.values.collect_matches(field, filter, &mut matches);
                }
            },
            Field::Tag(_) | Field::Attribute(_) => {
                self.values.collect_matches(field, filter, &mut matches);
                self.values
                    .collect_matches(&overflow_field(field), filter, &mut matches);
            },
            Field::Type
            | Field::Site
            | Field::Region
            | Field::Group
            | Field::ConfigVersion
            | Field::Customer(_)
            | Field::Revision
            | Field::Fact(_) => self.values.collect_matches(field, filter, &mut matches),
            Field::Metric(_) | Field::ReportedState(_) | Field::Unsupported(_) => {},
        }

        matches.undecided.difference_with(&matches.matching);
        matches
    }

    /// Scans all devices for a matching per-device value.
    fn scan<'a>(
        &self,
        filter: &ValueFilter<'_>,
        value_of: impl Fn(u32) -> Option<Value<'a>>,
    ) -> BitSet {
        self.used_numbers
            .iter()
            .filter(|device_number| value_of(*device_number).is_some_and(filter.predicate))
            .collect()
    }

    fn position(&self, device_number: u32) -> Option<Value<'_>> {
        self.positions
            .get(device_number as usize)?
            .map(Value::Position)
    }

    fn changed_at(&self, device_number: u32) -> Option<Value<'_>> {
        let millis = *self.changed_at.get(device_number as usize)?;
        (!millis.is_nan()).then_some(Value::Number(millis))
    }

    /// Matches a field of the status flags.
    fn match_status(&self, field: &Field, filter: &ValueFilter<'_>) -> MatchSets {
        let is_match = |text: &str| (filter.predicate)(Value::Text(text));
        let depends_on_flapping =
            *field == Field::Flapping && is_match("true") != is_match("false");

        let mut matches = MatchSets::default();
        for (status, devices) in &self.by_status {
            // Flapping ends over time without an index update, so the record must decide.
            if depends_on_flapping && status.is_flapping() {
                matches.undecided.union_with(devices);
            } else if status.any(field, &mut |value| (filter.predicate)(value)) == Some(true) {
                matches.matching.union_with(devices);
            }
        }
        matches
    }
}

impl IndexMatches<'_> {
    /// Keeps the devices with a matching value of a field.
    #[must_use]
    pub fn filter_field(mut self, field: &Field, predicate: &dyn Fn(Value<'_>) -> bool) -> Self {
        let filter = ValueFilter {
            predicate,
            prefix: String::new(),
        };
        self.sets
            .intersect_with(self.index.match_field(field, &filter));
        self
    }

    /// Returns a page of IDs after `after`, in ID order, including undecided devices.
    pub fn page(&self, after: Option<&str>, limit: usize) -> Vec<DeviceId> {
        let sorted_numbers = &self.index.sorted_numbers;
        let start = after.map_or(0, |after| {
            sorted_numbers.partition_point(|number| self.index.id(*number) <= after)
        });
        let MatchSets {
            matching,
            undecided,
        } = &self.sets;

        // One customer's list must not cost a pass over the fleet.
        if matching.len() + undecided.len() <= SORTED_MATCHES_MAX {
            let numbers = matching.iter().chain(undecided.iter());
            let mut ids: Vec<_> = numbers
                .filter_map(|number| self.index.device(number))
                .filter(|id| after.is_none_or(|after| id.as_str() > after))
                .collect();
            ids.sort_unstable_by_key(|id| id.as_str());
            return ids.into_iter().take(limit).cloned().collect();
        }

        let rest = sorted_numbers.get(start..).unwrap_or_default().iter();
        rest.filter(|number| matching.contains(**number) || undecided.contains(**number))
            .take(limit)
            .filter_map(|number| self.index.device(*number).cloned())
            .collect()
    }

    /// Returns the unsorted keys, including undecided devices. For `last_seen`, a key has the time
    /// in the record.
    pub fn sort_keys(mut self, field: SortField) -> Vec<SortKey> {
        self.sets.matching.union_with(&self.sets.undecided);
        self.index.sort_keys(&self.sets.matching, field)
    }

    /// Adds the matches to a map, and returns the undecided devices.
    pub fn draw(&self, view: &MapView, map: &mut DeviceMap) -> Vec<DeviceId> {
        self.index.draw(&self.sets.matching, view, map);
        let undecided = self.sets.undecided.iter();
        undecided
            .filter_map(|number| self.index.device(number).cloned())
            .collect()
    }

    /// Counts the matches, in total and per value of a field. Undecided devices are returned
    /// instead of counted.
    pub fn tally(&self, group_by: Option<&Field>) -> (Tally, Vec<DeviceId>) {
        let MatchSets {
            mut matching,
            mut undecided,
        } = self.sets.clone();
        if let Some(field) = group_by {
            let mut unindexed = self.index.unindexed(field);
            unindexed.intersect_with(&matching);
            undecided.union_with(&unindexed);
            matching.difference_with(&unindexed);
        }

        let mut tally = Tally {
            count: matching.len() as u64,
            ..Tally::default()
        };
        if let Some(field) = group_by {
            let with_value = self.index.count_by_value(field, &matching, &mut tally);
            tally.without = tally.count - with_value;
        }

        let undecided = undecided.iter();
        let undecided = undecided.filter_map(|number| self.index.device(number).cloned());
        (tally, undecided.collect())
    }
}

impl Index {
    /// Returns the devices whose value of a field is not indexed.
    pub(super) fn unindexed(&self, field: &Field) -> BitSet {
        let match_nothing = |_: Value<'_>| false;
        let filter = ValueFilter {
            predicate: &match_nothing,
            prefix: String::new(),
        };

        if *field == Field::Flapping {
            let is_flapping = |value: Value<'_>| value == Value::Text("true");
            let predicate = &is_flapping;
            return self
                .match_status(
                    field,
                    &ValueFilter {
                        predicate,
                        ..filter
                    },
                )
                .undecided;
        }
        self.match_field(field, &filter).undecided
    }

    /// Counts devices by the values of a field. Returns how many have a value.
    fn count_by_value(&self, field: &Field, selected: &BitSet, tally: &mut Tally) -> u64 {
        let selects_all = selected.len() == self.sorted_numbers.len();
        // A device with several values counts once in the total.
        let mut with_value = matches!(field, Field::Group | Field::Fact(_)).then(BitSet::default);
        let mut total = 0;
        let mut add_count = |value: Value<'_>, devices: usize| {
            if devices > 0 {
                tally.add_value(value, devices as u64);
                total += devices;
            }
        };

        for (value, postings) in self.values.with_prefix(field, "") {
            let Some(value) = value else { continue };
            add_count(
                value,
                if selects_all {
                    postings.len()
                } else {
                    postings.intersection_len(selected)
                },
            );
            if let Some(with_value) = &mut with_value {
                postings.add_to(with_value);
            }
        }

        for (status, devices) in &self.by_status {
            status.any(field, &mut |value| {
                add_count(value, devices.intersection_len(selected));
                false
            });
        }
        with_value.map_or(total, |with_value| with_value.intersection_len(selected)) as u64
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
