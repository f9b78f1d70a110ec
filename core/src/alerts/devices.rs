//! From the owners' counts to findings: thresholds, hysteresis, and whose fault it is.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Cause, Concern, DeviceRule, EXAMPLES_MAX, Evaluation, Finding, GROUPS_MAX, GroupCount, Groups,
    Level, MEMBERS_MAX, Probe, Silence, Standing, Threshold,
    finding::{query_of_ids, quoted, span},
};
use crate::{
    device::ShadowFields,
    ids::Name,
    query::{Query, QueryError},
    resource::{Catalog, Fault},
    time::Timestamp,
};

/// How many devices each group had when all owners last answered. It bounds what missing shards can hide.
#[derive(Debug, Default)]
pub struct Populations(BTreeMap<String, u64>);

impl DeviceRule {
    /// What owners are asked now. Devices that a silence names are in maintenance while it lasts.
    pub fn probe(
        &self,
        name: &Name,
        catalog: &Catalog,
        silences: &[Silence],
        now: Timestamp,
    ) -> Result<Probe, QueryError> {
        let mut among = self.devices.clone();
        let windows = silences.iter().filter(|one| one.is_for(name, now));
        let excluded = windows.filter_map(|one| Some(format!("NOT ({})", one.devices.as_ref()?)));
        let excluded: Vec<_> = excluded.collect();
        if !excluded.is_empty() {
            let others = Query::try_from(excluded.join(" AND "))?;
            among = Some(among.map_or_else(|| others.clone(), |among| among.and(&others)));
        }
        let concern = match &self.concern {
            Concern::Matches(query) => Concern::Matches(catalog.asked(query)?),
            other @ (Concern::Offline | Concern::Metric { .. } | Concern::Absent { .. }) => {
                other.clone()
            },
        };
        Ok(Probe {
            among: among.map(|among| catalog.asked(&among)).transpose()?,
            by: self.by.clone(),
            concern,
        })
    }

    /// Refuses fields of shadows that are not among these: no device would have them.
    pub fn indexed(&self, fields: &ShadowFields) -> Result<(), Fault> {
        let fault = |member: &str, detail| Fault {
            pointer: format!("/spec/{member}"),
            detail,
        };
        let check = |member, query: &Query| {
            query
                .indexed(fields)
                .map_err(|error| fault(member, error.to_string()))
        };
        if let Some(by) = &self.by {
            fields.check(by).map_err(|detail| fault("by", detail))?;
        }
        if let Concern::Matches(query) = &self.concern {
            check("match", query)?;
        }
        self.devices
            .as_ref()
            .map_or(Ok(()), |devices| check("devices", devices))
    }

    /// Judges the counts of all owners but those of `missing` shards. Groups that are clear have a finding only if they are
    /// `open`.
    pub fn judge(
        &self,
        mut groups: Groups,
        missing: usize,
        populations: &mut Populations,
        open: &BTreeSet<String>,
    ) -> Evaluation {
        if groups.is_cut {
            return Evaluation::failed(format!(
                "the rule has more than {GROUPS_MAX} groups: narrow `devices` or change `by`"
            ));
        }
        if missing == 0 {
            let sizes = groups.counts.iter();
            populations.0 = sizes
                .map(|(group, count)| (group.clone(), count.population))
                .collect();
        }
        let mut findings = Vec::new();
        for (group, mut count) in groups.counts {
            let known = populations.0.get(&group);
            // Those that nobody can count are taken for well: what fires then would fire anyway.
            count.population = count.population.max(known.copied().unwrap_or_default());
            let level = match (known, self.above) {
                (None, Threshold::Millionths(_)) => Level::Between,
                (Some(_), _) | (None, Threshold::Devices(_)) => self.level(&count),
            };
            if level == Level::Breached || open.contains(&group) {
                let named = groups.named.groups.remove(&group).unwrap_or_default();
                let level = if level == Level::Clear && hides_silent_devices(&named) {
                    Level::Between
                } else {
                    level
                };
                let finding = self.finding(&group, level, count, &named);
                let named = groups.tracked.is_some().then_some(named);
                findings.push(Finding { named, ..finding });
            }
        }
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.evidence.count));
        let incomplete = (missing > 0).then(|| {
            format!("devices on unavailable shards are not counted (unavailable shards: {missing})")
        });
        Evaluation {
            findings,
            incomplete,
        }
    }

    fn level(&self, count: &GroupCount) -> Level {
        let GroupCount {
            population,
            affected,
            unsure,
            ..
        } = *count;
        // A group that shrinks below the minimum is not well for that.
        if population >= self.min_devices && self.above.is_exceeded(affected, population) {
            Level::Breached
        } else if self.clear.is_exceeded(affected + unsure, population) {
            Level::Between
        } else {
            Level::Clear
        }
    }

    fn finding(
        &self,
        group: &str,
        level: Level,
        mut count: GroupCount,
        named: &BTreeMap<String, Standing>,
    ) -> Finding {
        let (affected, population) = (count.affected, count.population);
        let place = self.by.as_ref().map(|by| format!(" in {by} {group}"));
        let silent = named
            .iter()
            .filter(|(_, standing)| **standing == Standing::NoData);
        let silent: Vec<_> = silent.map(|(device, _)| device.clone()).collect();
        // Or it would read as if nothing kept the alert from resolving.
        let recovering = match (level, count.unsure.saturating_sub(silent.len() as u64)) {
            (Level::Between, unsure @ 1..) => format!("; {unsure} more not yet recovered"),
            _ => String::new(),
        };
        let doubt = match silent.as_slice() {
            [] => recovering,
            [only] => format!("{recovering}; no data from {only}"),
            [first, others @ ..] => format!(
                "{recovering}; no data from {first} and {} more",
                others.len()
            ),
        };
        let summary = format!(
            "{affected} of {population} devices ({}){} {}{doubt}",
            percent(affected, population),
            place.unwrap_or_default(),
            self.concern.predicate(affected == 1),
        );
        count.examples.sort_unstable();
        count.examples.extend(silent);
        count.examples.truncate(EXAMPLES_MAX);
        let mut finding = Finding::new(group, level, &summary);
        let evidence = &mut finding.evidence;
        (evidence.count, evidence.population) = (Some(affected), Some(population));
        evidence.cause = (self.concern == Concern::Offline && affected > 0).then(|| cause(&count));
        evidence.query = self.query(group).or_else(|| query_of_ids(&count.examples));
        evidence.examples = count.examples;
        finding
    }

    /// The query for the devices of a group that are concerned; none if queries cannot ask for the concern.
    pub fn query(&self, group: &str) -> Option<String> {
        let concerned = match &self.concern {
            Concern::Offline => "state:offline".to_owned(),
            Concern::Matches(query) => format!("({query}) AND NOT state:never"),
            Concern::Metric { name, bound, .. } => {
                let sign = if bound.is_upper { '>' } else { '<' };
                format!("metrics.{}:{sign}{}", escaped(name), bound.limit)
            },
            Concern::Absent { .. } => return None,
        };
        let parts = [
            self.devices.as_ref().map(|devices| format!("({devices})")),
            self.by.as_ref().map(|by| format!("{by}:{}", quoted(group))),
            Some("maintenance:false".to_owned()),
            Some(concerned),
        ];
        Some(
            parts
                .into_iter()
                .flatten()
                .collect::<Vec<_>>()
                .join(" AND "),
        )
    }
}

impl Evaluation {
    /// Adds a note to resolving findings if a maintenance window hides devices, because these may not have recovered.
    pub fn mention_maintenance(&mut self, rule: &Name, silences: &[Silence], now: Timestamp) {
        let window = silences
            .iter()
            .find(|one| one.devices.is_some() && one.is_for(rule, now));
        let Some(window) = window.map(|window| &window.name) else {
            return;
        };
        for finding in self
            .findings
            .iter_mut()
            .filter(|one| one.level == Level::Clear)
        {
            let summary = &mut finding.evidence.summary;
            *summary = format!("{summary}; the devices of the silence `{window}` are not counted");
        }
    }
}

impl Concern {
    fn predicate(&self, is_one: bool) -> String {
        let verb = |one, many| if is_one { one } else { many };
        match self {
            Self::Offline => format!("{} offline", verb("is", "are")),
            Self::Matches(query) => format!("{} {query}", verb("matches", "match")),
            Self::Metric { name, bound, .. } => {
                let side = if bound.is_upper { "above" } else { "below" };
                format!("{} {name} {side} {}", verb("has", "have"), bound.limit)
            },
            Self::Absent { name, silent_for } => {
                format!(
                    "{} sent no {name} for {}",
                    verb("has", "have"),
                    span(*silent_for)
                )
            },
        }
    }
}

/// Whether many tracked devices lack data. They are a sample of a larger alert, so its untracked devices may lack data too.
fn hides_silent_devices(named: &BTreeMap<String, Standing>) -> bool {
    let silent = named.values().filter(|one| **one == Standing::NoData);
    silent.count() >= MEMBERS_MAX / 2
}

/// A word of a query that means nothing but itself.
fn escaped(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "._".contains(c);
    let marked = word
        .chars()
        .map(|c| [(!is_plain(c)).then_some('\\'), Some(c)]);
    marked.flatten().flatten().collect()
}

/// Ours if the cluster lost the connections of half of them.
fn cause(count: &GroupCount) -> (Cause, String) {
    let (by_us, affected) = (count.by_us, count.affected);
    if by_us == 0 {
        let detail = "the devices disconnected or stopped sending heartbeats; no gateway failure was involved";
        return (Cause::Theirs, detail.to_owned());
    }
    let detail = format!(
        "{by_us} of the {affected} devices were connected to a gateway that failed or stopped"
    );
    if by_us * 2 >= affected {
        (Cause::Ours, format!("{detail}, and have not reconnected"))
    } else {
        (Cause::Theirs, format!("only {detail}"))
    }
}

/// To a tenth, rounded up: what is more than 10 % never reads as 10 %.
fn percent(part: u64, all: u64) -> String {
    let tenths = (part * 1000).div_ceil(all.max(1));
    match tenths % 10 {
        0 => format!("{}%", tenths / 10),
        tenth => format!("{}.{tenth}%", tenths / 10),
    }
}
