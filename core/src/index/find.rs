//! From a query to the devices that it wants.

use super::{DeviceMap, Index, MapView, SortField, SortKey, Tally, bits::Bits};
use crate::{
    ids::DeviceId,
    query::{Facts, Field, Node, Query, Test, Value, lower},
};

/// What a value has to be.
pub(super) struct Ask<'a> {
    pub(super) passes: &'a dyn Fn(Value<'_>) -> bool,
    /// What each text begins with that passes, in lower case.
    pub(super) beginning: String,
}

/// Tells the latest value of a device's metric.
pub type Metrics<'a> = &'a dyn Fn(&DeviceId, &str) -> Option<f64>;

/// Devices for which something holds, and such that only their records can tell. None is both.
#[derive(Clone, Debug, Default)]
pub(super) struct Answer {
    pub(super) sure: Bits,
    pub(super) open: Bits,
}

impl Answer {
    /// What holds for both.
    fn keep(&mut self, mut other: Self) {
        if !self.open.is_empty() || !other.open.is_empty() {
            self.open.add(&self.sure);
            other.open.add(&other.sure);
            self.open.keep(&other.open);
        }
        self.sure.keep(&other.sure);
        self.open.leave_out(&self.sure);
    }

    /// What holds for either.
    fn add(&mut self, other: &Self) {
        self.sure.add(&other.sure);
        self.open.add(&other.open);
        self.open.leave_out(&self.sure);
    }

    fn is_empty(&self) -> bool {
        self.sure.is_empty() && self.open.is_empty()
    }
}

/// Devices that were found.
#[derive(Clone, Debug)]
pub struct Found<'a> {
    index: &'a Index,
    answer: Answer,
}

impl Index {
    /// All devices.
    pub fn all(&self) -> Found<'_> {
        Found {
            index: self,
            answer: self.everybody(),
        }
    }

    /// The devices that a query wants, of which none has metrics.
    pub fn find(&self, query: &Query) -> Found<'_> {
        self.find_with(query, &|_, _| None)
    }

    /// The devices that a query wants. Metrics change too often to be indexed: a term about one looks at every device.
    pub fn find_with(&self, query: &Query, metrics: Metrics<'_>) -> Found<'_> {
        Found {
            index: self,
            answer: self.verdict(query.tree(), true, metrics),
        }
    }

    /// How many devices are at the site of exactly this name.
    pub fn at_site(&self, name: &str) -> usize {
        let beginning: String = lower(name).collect();
        let mut sites = self.values.of(&Field::Site, &beginning);
        let site = sites.find(|(site, _)| *site == Some(Value::Text(name)));
        site.map_or(0, |(_, holders)| holders.len())
    }

    pub(super) fn everybody(&self) -> Answer {
        Answer {
            sure: self.there.clone(),
            open: Bits::default(),
        }
    }

    /// The devices for which the verdict of a part is `holds`. One that cannot say is in neither answer.
    pub(super) fn verdict(&self, part: &Node, holds: bool, metrics: Metrics<'_>) -> Answer {
        // One pass over the devices, instead of one for each ID.
        if let Some(ids) = part.id_list() {
            let mut id = String::new();
            let sure = self.there.iter().filter(|number| {
                self.id(*number).clone_into(&mut id);
                id.make_ascii_lowercase();
                ids.contains(id.as_str()) == holds
            });
            return Answer {
                sure: sure.collect(),
                open: Bits::default(),
            };
        }
        match (part, holds) {
            (Node::Not(part), _) => self.verdict(part, !holds, metrics),
            (Node::All(parts), true) | (Node::Any(parts), false) => {
                let mut all = self.everybody();
                for part in parts.iter() {
                    if all.is_empty() {
                        break;
                    }
                    all.keep(self.verdict(part, holds, metrics));
                }
                all
            },
            (Node::Any(parts), true) | (Node::All(parts), false) => {
                let mut any = Answer::default();
                for part in parts.iter() {
                    any.add(&self.verdict(part, holds, metrics));
                }
                any
            },
            (Node::Term(term), _) => {
                let (field, test) = term.as_ref();
                self.term(field, test, holds, metrics)
            },
        }
    }

    fn term(&self, field: &Field, test: &Test, holds: bool, metrics: Metrics<'_>) -> Answer {
        if matches!(field, Field::NotKept(_)) {
            return Answer::default();
        }
        let passes = |value: Value<'_>| test.passes(value);
        let ask = Ask {
            passes: &passes,
            beginning: test.beginning(),
        };
        let mut found = self.passed(field, &ask);
        if let Field::Metric(name) = field {
            found.sure = self.those(&ask, |at| {
                metrics(self.device(at)?, name).map(Value::Number)
            });
        }
        if holds {
            return found;
        }
        let mut others = self.everybody();
        others.sure.leave_out(&found.sure);
        others.sure.leave_out(&found.open);
        others.open = found.open;
        others
    }

    /// The devices with a value of a field that passes.
    fn passed(&self, field: &Field, ask: &Ask<'_>) -> Answer {
        let mut found = Answer::default();
        match field {
            Field::Any => {
                for field in anywhere() {
                    found.add(&self.passed(&field, ask));
                }
            },
            Field::Id => found.sure = self.those(ask, |at| Some(Value::Text(self.id(at)))),
            Field::Position => found.sure = self.those(ask, |at| self.position(at)),
            Field::State
            | Field::Reason
            | Field::Flapping
            | Field::Listed
            | Field::Maintenance
            | Field::Connected
            | Field::DisconnectReason => found = self.standing(field, ask),
            Field::ConnectionChanged => found.sure = self.those(ask, |at| self.changed_at(at)),
            // It changes with every packet, so the index does not keep it.
            Field::LastSeen => found.open = self.there.clone(),
            Field::Tag(name) | Field::Attribute(name) | Field::Fact(name) if name.is_empty() => {
                let is_same = |other: &&Field| {
                    std::mem::discriminant(*other) == std::mem::discriminant(field)
                };
                for field in self.values.fields().filter(is_same) {
                    self.values.ask(field, ask, &mut found);
                }
            },
            Field::Tag(_) | Field::Attribute(_) => {
                self.values.ask(field, ask, &mut found);
                self.values.ask(&unnamed(field), ask, &mut found);
            },
            Field::Type
            | Field::Site
            | Field::Region
            | Field::Group
            | Field::ConfigVersion
            | Field::Revision
            | Field::Fact(_) => self.values.ask(field, ask, &mut found),
            Field::Metric(_) | Field::NotKept(_) => {},
        }
        found.open.leave_out(&found.sure);
        found
    }

    /// The devices whose own value passes.
    fn those<'a>(&self, ask: &Ask<'_>, value: impl Fn(u32) -> Option<Value<'a>>) -> Bits {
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

    /// Likewise, of a field that changes with connections.
    fn standing(&self, field: &Field, ask: &Ask<'_>) -> Answer {
        let passes = |text: &str| (ask.passes)(Value::Text(text));
        let is_told_apart = *field == Field::Flapping && passes("true") != passes("false");
        let mut found = Answer::default();
        for (condition, devices) in &self.conditions {
            // That it comes and goes too often passes with time, and nobody tells.
            if is_told_apart && condition.is_flapping() {
                found.open.add(devices);
            } else if condition.any(field, &mut |value| (ask.passes)(value)) == Some(true) {
                found.sure.add(devices);
            }
        }
        found
    }
}

impl Found<'_> {
    /// Those of them with a value of a field that passes.
    #[must_use]
    pub fn with(mut self, field: &Field, passes: &dyn Fn(Value<'_>) -> bool) -> Self {
        let ask = Ask {
            passes,
            beginning: String::new(),
        };
        self.answer.keep(self.index.passed(field, &ask));
        self
    }

    /// The first of them after an id, in the order of ids, with those in doubt.
    pub fn page(&self, after: Option<&str>, limit: usize) -> Vec<DeviceId> {
        let order = &self.index.order;
        let from = after.map_or(0, |after| {
            order.partition_point(|number| self.index.id(*number) <= after)
        });
        let Answer { sure, open } = &self.answer;
        let rest = order.get(from..).unwrap_or_default().iter();
        rest.filter(|number| sure.contains(**number) || open.contains(**number))
            .take(limit)
            .filter_map(|number| self.index.device(*number).cloned())
            .collect()
    }

    /// The unsorted keys of the devices, including those in doubt. For `last_seen`, a key has the time in the record.
    pub fn sort_keys(mut self, field: SortField) -> Vec<SortKey> {
        self.answer.sure.add(&self.answer.open);
        self.index.sort_keys(&self.answer.sure, field)
    }

    /// Adds them to a map, but for those in doubt, which are given back.
    pub fn draw(&self, view: &MapView, map: &mut DeviceMap) -> Vec<DeviceId> {
        self.index.draw(&self.answer.sure, view, map);
        let open = self.answer.open.iter();
        open.filter_map(|number| self.index.device(number).cloned())
            .collect()
    }

    /// How many they are, and how many have each value of a field; and those in doubt, which are not counted.
    pub fn tally(&self, by: Option<&Field>) -> (Tally, Vec<DeviceId>) {
        let Answer { mut sure, mut open } = self.answer.clone();
        if let Some(field) = by {
            let mut unkept = self.index.unkept(field);
            unkept.keep(&sure);
            open.add(&unkept);
            sure.leave_out(&unkept);
        }
        let mut tally = Tally {
            count: sure.len() as u64,
            ..Tally::default()
        };
        if let Some(field) = by {
            let with = self.index.share(field, &sure, &mut tally);
            tally.without = tally.count - with;
        }
        let open = open.iter();
        let open = open.filter_map(|number| self.index.device(number).cloned());
        (tally, open.collect())
    }
}

impl Index {
    /// Devices whose value of a field only their record tells.
    pub(super) fn unkept(&self, field: &Field) -> Bits {
        let nothing = |_: Value<'_>| false;
        let ask = Ask {
            passes: &nothing,
            beginning: String::new(),
        };
        if *field == Field::Flapping {
            let is_flapping = |value: Value<'_>| value == Value::Text("true");
            let passes = &is_flapping;
            return self.standing(field, &Ask { passes, ..ask }).open;
        }
        self.passed(field, &ask).open
    }

    /// Counts some devices by the values of a field; gives back how many have one.
    fn share(&self, field: &Field, among: &Bits, tally: &mut Tally) -> u64 {
        let is_everybody = among.len() == self.order.len();
        // Who may have several values is still one device.
        let mut with = matches!(field, Field::Group | Field::Fact(_)).then(Bits::default);
        let mut sum = 0;
        let mut count = |value: Value<'_>, devices: usize| {
            if devices > 0 {
                tally.add_value(value, devices as u64);
                sum += devices;
            }
        };
        for (value, holders) in self.values.of(field, "") {
            let Some(value) = value else { continue };
            count(
                value,
                if is_everybody {
                    holders.len()
                } else {
                    holders.shared(among)
                },
            );
            if let Some(with) = &mut with {
                holders.add_to(with);
            }
        }
        for (condition, devices) in &self.conditions {
            condition.any(field, &mut |value| {
                count(value, devices.shared(among));
                false
            });
        }
        with.map_or(sum, |with| with.shared(among)) as u64
    }
}

/// Where a word is looked for that stands without a field.
fn anywhere() -> [Field; 9] {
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

/// Stands for further tags, or attributes, that are not kept by name.
fn unnamed(field: &Field) -> Field {
    if matches!(field, Field::Tag(_)) {
        Field::Tag(Box::default())
    } else {
        Field::Attribute(Box::default())
    }
}
