//! Per-group device counts for alert rules. Presence and query conditions use set operations. Only
//! metric conditions are evaluated per device.

use super::{Index, bits::BitSet, find::MatchSets, postings::PostingList};
use crate::{
    alerts::{DeviceCondition, DeviceVerdict, EXAMPLES_MAX, GroupCount, GroupCounts, Probe},
    device::Presence,
    ids::DeviceId,
    query::{Field, Value},
    time::Timestamp,
};

/// The devices of a shard by their verdict.
#[derive(Default)]
struct VerdictSets {
    population: BitSet,
    affected: BitSet,
    by_us: BitSet,
    unsure: BitSet,
    /// A subset of `unsure`.
    no_data: BitSet,
    uncounted: BitSet,
    /// The affected and unsure devices that belong to an open alert.
    tracked: BitSet,
}

impl VerdictSets {
    fn add(&mut self, verdict: DeviceVerdict, add: impl Fn(&mut BitSet)) {
        match verdict {
            DeviceVerdict::Healthy => {},
            DeviceVerdict::Uncertain => add(&mut self.unsure),
            DeviceVerdict::Uncounted => add(&mut self.uncounted),
            DeviceVerdict::Awaited => add(&mut self.by_us),
            DeviceVerdict::NoData => {
                add(&mut self.unsure);
                add(&mut self.no_data);
            },
            DeviceVerdict::Affected => add(&mut self.affected),
            DeviceVerdict::AffectedByCluster => {
                add(&mut self.affected);
                add(&mut self.by_us);
            },
        }
    }
}

impl Index {
    /// Counts the devices into `groups`, and returns those that need their record; see
    /// [`Probe::count`]. `by_value` evaluates a device's latest value, given whether it was ever
    /// online in this cluster.
    pub fn evaluate_probe(
        &self,
        probe: &Probe,
        (by, now): (Option<&Field>, Timestamp),
        by_value: &dyn Fn(&DeviceId, bool) -> DeviceVerdict,
        groups: &mut GroupCounts,
    ) -> Vec<DeviceId> {
        let MatchSets { mut sure, mut open } = self.probe_population(probe, by);
        let mut sorted = VerdictSets::default();
        match &probe.concern {
            DeviceCondition::Offline => self.classify_by_presence(&sure, now, &mut sorted),
            DeviceCondition::Matches(query) => {
                let mut matched = self.evaluate(query.tree(), true, &|_, _| None);
                matched.open.intersect_with(&sure);
                sure.difference_with(&matched.open);
                open.union_with(&matched.open);
                matched.sure.intersect_with(&sure);
                sorted.affected = matched.sure;
            },
            DeviceCondition::Metric { .. } | DeviceCondition::Absent { .. } => {
                let mut never = BitSet::default();
                let conditions = self.conditions.iter();
                for (_, devices) in conditions.filter(|(one, _)| !one.was_online_here()) {
                    never.union_with(devices);
                }
                for (number, device) in sure.iter().filter_map(|at| Some((at, self.device(at)?))) {
                    sorted.add(by_value(device, !never.contains(number)), |set| {
                        set.insert(number);
                    });
                }
                sure.difference_with(&sorted.uncounted);
            },
        }
        sorted.population = sure;
        let tracked = groups.tracked.iter().flat_map(|tracked| tracked.iter());
        let tracked = tracked.filter_map(|id| self.order.get(self.search_order(id).ok()?).copied());
        sorted.tracked = tracked
            .filter(|at| sorted.affected.contains(*at) || sorted.unsure.contains(*at))
            .collect();
        if let Some(field) = by {
            for (value, holders) in self.values.with_prefix(field, "") {
                if let Some(value) = value {
                    self.add_group(value, holders, &sorted, groups);
                }
            }
        } else {
            let all = PostingList::Many(Box::new(sorted.population.clone()));
            self.add_group(Value::Text(""), &all, &sorted, groups);
        }
        open.iter()
            .filter_map(|number| self.device(number).cloned())
            .collect()
    }

    /// Returns the devices that the probe covers.
    fn probe_population(&self, probe: &Probe, by: Option<&Field>) -> MatchSets {
        let mut counted = match &probe.among {
            Some(among) => self.evaluate(among.tree(), true, &|_, _| None),
            None => self.match_all(),
        };
        for (condition, devices) in &self.conditions {
            let is_new =
                condition.presence() == Presence::Never && probe.concern.metric().is_none();
            if is_new || condition.is_in_maintenance() {
                counted.sure.difference_with(devices);
                counted.open.difference_with(devices);
            }
        }
        if let Some(field) = by {
            let mut unkept = self.unindexed(field);
            unkept.intersect_with(&counted.sure);
            counted.sure.difference_with(&unkept);
            counted.open.union_with(&unkept);
        }
        counted
    }

    fn classify_by_presence(&self, among: &BitSet, now: Timestamp, sorted: &mut VerdictSets) {
        for (condition, devices) in &self.conditions {
            let (presence, reason) = (condition.presence(), condition.reason());
            let at_worst = DeviceVerdict::from_presence(presence, reason, None);
            if at_worst == DeviceVerdict::Healthy {
                continue;
            }
            let mut devices = devices.clone();
            devices.intersect_with(among);
            if !condition.is_flapping() {
                sorted.add(at_worst, |set| set.union_with(&devices));
                continue;
            }
            for number in devices.iter() {
                let away = self
                    .changed
                    .get(number as usize)
                    .map(|at| now.since(to_timestamp(*at)));
                let verdict = DeviceVerdict::from_presence(presence, reason, away);
                sorted.add(verdict, |set| set.insert(number));
            }
        }
    }

    fn add_group(
        &self,
        value: Value<'_>,
        holders: &PostingList,
        sorted: &VerdictSets,
        groups: &mut GroupCounts,
    ) {
        let among = |set: &BitSet| holders.intersection_len(set) as u64;
        let mut count = GroupCount {
            population: among(&sorted.population),
            ..GroupCount::default()
        };
        if count.population == 0 {
            return;
        }
        (count.affected, count.unsure) = (among(&sorted.affected), among(&sorted.unsure));
        count.by_us = among(&sorted.by_us);
        if count.affected > 0 && !groups.has_examples(value) {
            let mut affected = BitSet::default();
            holders.add_to(&mut affected);
            affected.intersect_with(&sorted.affected);
            let some = affected.iter().take(EXAMPLES_MAX);
            count.examples = some.map(|number| self.id(number).to_owned()).collect();
        }
        if groups.tracked.is_some() && count.affected + count.unsure > 0 {
            self.report_devices(value, holders, sorted, groups);
        }
        groups.add(value, count);
    }

    /// Names the tracked devices of a group, and as many other affected ones as fit.
    fn report_devices(
        &self,
        value: Value<'_>,
        holders: &PostingList,
        sorted: &VerdictSets,
        groups: &mut GroupCounts,
    ) {
        let mut devices = BitSet::default();
        holders.add_to(&mut devices);
        for number in sorted.tracked.iter().filter(|at| devices.contains(*at)) {
            let verdict = match (
                sorted.affected.contains(number),
                sorted.no_data.contains(number),
            ) {
                (true, _) => DeviceVerdict::Affected,
                (false, true) => DeviceVerdict::NoData,
                (false, false) => DeviceVerdict::Uncertain,
            };
            groups.report_device(value, self.id(number), verdict);
        }
        devices.intersect_with(&sorted.affected);
        devices.difference_with(&sorted.tracked);
        for number in devices.iter() {
            if !groups.report_device(value, self.id(number), DeviceVerdict::Affected) {
                break;
            }
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value was converted from whole milliseconds"
)]
fn to_timestamp(millis: f64) -> Timestamp {
    Timestamp::from_millis(millis as u64)
}
