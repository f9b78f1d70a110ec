//! Counts for alert rules: the devices of each group, and those of them that are concerned. Presence and queries are answered
//! from sets; only what is judged by a value is asked for device by device.

use super::{Index, bits::Bits, find::Answer, holders::Holders};
use crate::{
    alert::{Concern, EXAMPLES_MAX, GroupCount, Groups, Probe, Verdict},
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
}

impl Sorted {
    fn add(&mut self, verdict: Verdict, add: impl Fn(&mut Bits)) {
        match verdict {
            Verdict::Fine => {},
            Verdict::Unsure => add(&mut self.unsure),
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
    /// judges the latest value of a device.
    pub fn survey(
        &self,
        probe: &Probe,
        (by, now): (Option<&Field>, Timestamp),
        by_value: &dyn Fn(&DeviceId) -> Verdict,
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
                for number in sure.iter() {
                    let verdict = self.device(number).map_or(Verdict::Fine, by_value);
                    sorted.add(verdict, |set| set.insert(number));
                }
            },
        }
        sorted.population = sure;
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
            if condition.presence() == Presence::Never || condition.is_in_maintenance() {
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
        groups.add(value, count);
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
