//! Counts for alert rules: the devices of each group, and those of them that are concerned. Presence and queries are answered
//! from sets; only what is judged by a value is asked for device by device.

use super::{Index, bits::Bits, find::Answer, postings::Holders};
use crate::{
    alerts::{Concern, EXAMPLES_MAX, GroupCount, Groups, Probe, Verdict},
    device::Presence,
    ids::DeviceId,
    query::{Field, Value},
    time::Timestamp,
};

/// The devices of a shard by their verdict.
#[derive(Default)]
struct Sorted {
    population: Bits,
    affected: Bits,
    by_us: Bits,
    unsure: Bits,
    /// A part of the unsure devices.
    no_data: Bits,
    uncounted: Bits,
    /// The affected and unsure devices that belong to an open alert.
    tracked: Bits,
}

impl Sorted {
    fn add(&mut self, verdict: Verdict, add: impl Fn(&mut Bits)) {
        match verdict {
            Verdict::Fine => {},
            Verdict::Unsure => add(&mut self.unsure),
            Verdict::Uncounted => add(&mut self.uncounted),
            Verdict::NoData => {
                add(&mut self.unsure);
                add(&mut self.no_data);
            },
            Verdict::Affected => add(&mut self.affected),
            Verdict::AffectedByUs => {
                add(&mut self.affected);
                add(&mut self.by_us);
            },
        }
    }
}

impl Index {
    /// Adds its devices to `groups`, and returns those that only their records can tell of: see [`Probe::count`]. `by_value`
    /// evaluates the latest value of a device, given whether it was ever online in this cluster.
    pub fn survey(
        &self,
        probe: &Probe,
        (by, now): (Option<&Field>, Timestamp),
        by_value: &dyn Fn(&DeviceId, bool) -> Verdict,
        groups: &mut Groups,
    ) -> Vec<DeviceId> {
        let Answer { mut sure, mut open } = self.counted(probe, by);
        let mut sorted = Sorted::default();
        match &probe.concern {
            Concern::Offline => self.sort_by_presence(&sure, now, &mut sorted),
            Concern::Matches(query) => {
                let mut matched = self.verdict(query.tree(), true, &|_, _| None);
                matched.open.keep(&sure);
                sure.leave_out(&matched.open);
                open.add(&matched.open);
                matched.sure.keep(&sure);
                sorted.affected = matched.sure;
            },
            Concern::Metric { .. } | Concern::Absent { .. } => {
                let mut never = Bits::default();
                let conditions = self.conditions.iter();
                for (_, devices) in conditions.filter(|(one, _)| !one.was_online_here()) {
                    never.add(devices);
                }
                for (number, device) in sure.iter().filter_map(|at| Some((at, self.device(at)?))) {
                    sorted.add(by_value(device, !never.contains(number)), |set| {
                        set.insert(number);
                    });
                }
                sure.leave_out(&sorted.uncounted);
            },
        }
        sorted.population = sure;
        let tracked = groups.tracked.iter().flat_map(|tracked| tracked.iter());
        let tracked = tracked.filter_map(|id| self.order.get(self.place(id).ok()?).copied());
        sorted.tracked = tracked
            .filter(|at| sorted.affected.contains(*at) || sorted.unsure.contains(*at))
            .collect();
        if let Some(field) = by {
            for (value, holders) in self.values.of(field, "") {
                if let Some(value) = value {
                    self.add_group(value, holders, &sorted, groups);
                }
            }
        } else {
            let all = Holders::Many(Box::new(sorted.population.clone()));
            self.add_group(Value::Text(""), &all, &sorted, groups);
        }
        open.iter()
            .filter_map(|number| self.device(number).cloned())
            .collect()
    }

    /// The devices that count at all.
    fn counted(&self, probe: &Probe, by: Option<&Field>) -> Answer {
        let mut counted = match &probe.among {
            Some(among) => self.verdict(among.tree(), true, &|_, _| None),
            None => self.everybody(),
        };
        for (condition, devices) in &self.conditions {
            let is_new =
                condition.presence() == Presence::Never && probe.concern.metric().is_none();
            if is_new || condition.is_in_maintenance() {
                counted.sure.leave_out(devices);
                counted.open.leave_out(devices);
            }
        }
        if let Some(field) = by {
            let mut unkept = self.unkept(field);
            unkept.keep(&counted.sure);
            counted.sure.leave_out(&unkept);
            counted.open.add(&unkept);
        }
        counted
    }

    fn sort_by_presence(&self, among: &Bits, now: Timestamp, sorted: &mut Sorted) {
        for (condition, devices) in &self.conditions {
            let (presence, reason) = (condition.presence(), condition.reason());
            let at_worst = Verdict::of_presence(presence, reason, None);
            if at_worst == Verdict::Fine {
                continue;
            }
            let mut devices = devices.clone();
            devices.keep(among);
            if !condition.is_flapping() {
                sorted.add(at_worst, |set| set.add(&devices));
                continue;
            }
            for number in devices.iter() {
                let away = self
                    .changed
                    .get(number as usize)
                    .map(|at| now.since(moment(*at)));
                let verdict = Verdict::of_presence(presence, reason, away);
                sorted.add(verdict, |set| set.insert(number));
            }
        }
    }

    fn add_group(&self, value: Value<'_>, holders: &Holders, sorted: &Sorted, groups: &mut Groups) {
        let among = |set: &Bits| holders.shared(set) as u64;
        let mut count = GroupCount {
            population: among(&sorted.population),
            ..GroupCount::default()
        };
        if count.population == 0 {
            return;
        }
        (count.affected, count.unsure) = (among(&sorted.affected), among(&sorted.unsure));
        if count.affected > 0 {
            count.by_us = among(&sorted.by_us);
        }
        if count.affected > 0 && !groups.has_examples(value) {
            let mut affected = Bits::default();
            holders.add_to(&mut affected);
            affected.keep(&sorted.affected);
            let some = affected.iter().take(EXAMPLES_MAX);
            count.examples = some.map(|number| self.id(number).to_owned()).collect();
        }
        if groups.tracked.is_some() && count.affected + count.unsure > 0 {
            self.name_devices(value, holders, sorted, groups);
        }
        groups.add(value, count);
    }

    /// Names the tracked devices of a group, and as many other affected ones as fit.
    fn name_devices(
        &self,
        value: Value<'_>,
        holders: &Holders,
        sorted: &Sorted,
        groups: &mut Groups,
    ) {
        let mut devices = Bits::default();
        holders.add_to(&mut devices);
        for number in sorted.tracked.iter().filter(|at| devices.contains(*at)) {
            let verdict = match (
                sorted.affected.contains(number),
                sorted.no_data.contains(number),
            ) {
                (true, _) => Verdict::Affected,
                (false, true) => Verdict::NoData,
                (false, false) => Verdict::Unsure,
            };
            groups.name(value, self.id(number), verdict);
        }
        devices.keep(&sorted.affected);
        devices.leave_out(&sorted.tracked);
        for number in devices.iter() {
            if !groups.name(value, self.id(number), Verdict::Affected) {
                break;
            }
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it was made of whole milliseconds"
)]
fn moment(millis: f64) -> Timestamp {
    Timestamp::from_millis(millis as u64)
}
