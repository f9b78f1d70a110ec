//! All alerts and deliveries, and the state machine that evaluations, silences and people drive.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    Alert, Delivery, Evaluation, Event, Finding, Level, Members, Rule, Silence, Standing, State,
    TRACKED_MAX, members::Sighting,
};
use crate::{access::Reach, ids::Name, query::Query, time::Timestamp};

/// Open alerts of one rule. More groups than this have one cause, which a coarser rule tells.
const OPEN_OF_RULE_MAX: usize = 200;
/// Open alerts of all rules. A rule that has none gets its first all the same.
const OPEN_MAX: usize = 1_000;
/// After a time in which nobody could see a pending alert, it has to hold for this, or for all of a shorter hold. A long hold
/// that began anew with each restart might never end.
const HOLD_AFTER_GAP: Duration = Duration::from_mins(1);
/// An evaluation that is later than this has left such a time.
const LATE_BY: Duration = Duration::from_secs(5);
/// Resolved alerts that are kept, and for how long.
const RESOLVED_MAX: usize = 1_000;
pub(super) const KEPT_FOR: Duration = Duration::from_hours(30 * 24);

/// What belongs to no alert and no delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub(super) last_alert: u64,
    pub(super) last_delivery: u64,
    /// When each channel would have sent what it has sent, at its steady rate (the theoretical arrival time of GCRA).
    pub(super) paced: BTreeMap<Name, Timestamp>,
}

/// Where a row is stored. In this order they are written: a crash in between repeats a message, and loses none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The head.
    Head,
    /// A delivery.
    Delivery(u64),
    /// An alert.
    Alert(u64),
    /// The devices of an open alert.
    Members(u64),
}

/// What is stored. The order is part of the format on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Row {
    /// The head.
    Head(Head),
    /// A delivery.
    Delivery(Delivery),
    /// An alert.
    Alert(Box<Alert>),
    /// The devices of the open alert with this number. Since release 0.3.
    Members(u64, Members),
}

/// Which alerts or deliveries somebody wants to see. All that is named has to hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// This alert, or the deliveries that tell of it.
    pub alert: Option<u64>,
    /// Alerts in one of these states; in any, if there are none.
    pub states: Vec<State>,
    /// Alerts of this rule, or deliveries of this channel.
    pub name: Option<Name>,
    /// What somebody may see whose rights are for these devices.
    pub within: Option<Query>,
    /// After this one: whether it is open, and its number.
    pub after: Option<(bool, u64)>,
    /// At most so many.
    pub limit: u32,
}

impl Listing {
    pub(super) fn reach(&self) -> Reach {
        self.within
            .clone()
            .map_or(Reach::Everything, Reach::Devices)
    }
}

/// Why an alert was not acknowledged. The order is part of the format between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum NotAcknowledged {
    /// There is no such alert.
    #[error("the alert does not exist")]
    NotFound,
    /// It is pending.
    #[error("cannot acknowledge a pending alert: wait until it fires")]
    Pending,
    /// It is resolved.
    #[error("cannot acknowledge the alert: it is already resolved")]
    Resolved,
}

/// Everything that the evaluating node remembers.
#[derive(Debug, Default)]
pub struct Alerts {
    pub(super) head: Head,
    pub(super) by_id: BTreeMap<u64, Alert>,
    pub(super) deliveries: BTreeMap<u64, Delivery>,
    /// The devices of open alerts.
    members: BTreeMap<u64, Members>,
    /// Rows that differ from what is stored. Counts that only move are not worth a commit: the next evaluation has them again.
    pub(super) changed: BTreeSet<Key>,
    /// Since when this node has found each pending alert breached at every look.
    watched: BTreeMap<u64, Timestamp>,
    /// Alerts that fired or resolved, for the log of the node.
    news: Vec<(u64, String)>,
    /// Of each rule that this node has evaluated: when, and what was missing.
    evaluated: BTreeMap<Name, (Timestamp, Option<String>)>,
}

impl FromIterator<Row> for Alerts {
    fn from_iter<I: IntoIterator<Item = Row>>(rows: I) -> Self {
        let mut all = Self::default();
        for row in rows {
            match row {
                Row::Head(head) => all.head = head,
                Row::Delivery(one) => drop(all.deliveries.insert(one.id, one)),
                Row::Alert(one) => drop(all.by_id.insert(one.id, *one)),
                Row::Members(id, members) => drop(all.members.insert(id, members)),
            }
        }
        // A crash can fall between the last row of an alert and the deletion of its members.
        let is_over = |id: &u64, _: &mut Members| !all.by_id.get(id).is_some_and(Alert::is_open);
        let over = all.members.extract_if(.., is_over);
        all.changed.extend(over.map(|(id, _)| Key::Members(id)));
        all
    }
}

impl Alerts {
    /// The rows that changed since this was last asked; none for those that are gone.
    pub fn take_changes(&mut self) -> Vec<(Key, Option<Row>)> {
        let changed = std::mem::take(&mut self.changed);
        let row = |key| match key {
            Key::Head => Some(Row::Head(self.head.clone())),
            Key::Delivery(id) => self.deliveries.get(&id).cloned().map(Row::Delivery),
            Key::Alert(id) => self.by_id.get(&id).cloned().map(Box::new).map(Row::Alert),
            Key::Members(id) => self
                .members
                .get(&id)
                .map(|one| Row::Members(id, one.clone())),
        };
        changed.into_iter().map(|key| (key, row(key))).collect()
    }

    /// Number and headline of the alerts that fired or resolved since this was last asked.
    pub fn take_news(&mut self) -> Vec<(u64, String)> {
        std::mem::take(&mut self.news)
    }

    /// The alerts that are not over.
    pub fn open(&self) -> impl Iterator<Item = &Alert> {
        self.by_id.values().filter(|alert| alert.is_open())
    }

    /// The devices that belong to the open alerts of a rule. An alert of release 0.2 knows only its examples.
    pub fn tracked(&self, rule: &Name) -> BTreeSet<String> {
        let devices = self
            .open()
            .filter(|alert| alert.rule == *rule)
            .flat_map(|alert| {
                let members = self.members.get(&alert.id);
                let examples = alert
                    .evidence
                    .examples
                    .iter()
                    .filter(move |_| members.is_none());
                members
                    .into_iter()
                    .flat_map(Members::devices)
                    .chain(examples)
            });
        devices.take(TRACKED_MAX).cloned().collect()
    }

    /// Some alerts: the open ones and then the resolved ones, the newest first.
    pub fn list(&self, listing: &Listing) -> Vec<Alert> {
        let reach = listing.reach();
        let place = |alert: &Alert| (alert.is_open(), alert.id);
        let wanted = self.by_id.values().filter(|alert| {
            listing.alert.is_none_or(|id| id == alert.id)
                && (listing.states.is_empty() || listing.states.contains(&alert.state()))
                && listing.name.as_ref().is_none_or(|rule| *rule == alert.rule)
                && listing.after.is_none_or(|after| place(alert) < after)
                && alert.is_within(&reach, false)
        });
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_unstable_by_key(|alert| std::cmp::Reverse(place(alert)));
        let page = wanted.into_iter().take(listing.limit as usize);
        page.cloned().collect()
    }

    /// When a rule was last evaluated: this one, or any.
    pub fn evaluated_at(&self, rule: Option<&Name>) -> Option<Timestamp> {
        let all = self.evaluated.iter();
        let meant = all.filter(|(name, _)| rule.is_none_or(|rule| rule == *name));
        meant.map(|(_, (at, _))| *at).max()
    }

    /// The rules whose last evaluation could not see everything, and why.
    pub fn problems(&self) -> impl Iterator<Item = (&Name, &str)> {
        let all = self.evaluated.iter();
        all.filter_map(|(rule, (_, problem))| Some((rule, problem.as_deref()?)))
    }

    /// Takes in what an evaluation of a rule found.
    pub fn evaluate(&mut self, rule: &Rule, evaluation: Evaluation, now: Timestamp) {
        let is_complete = evaluation.incomplete.is_none();
        let of_rule = self.open().filter(|alert| alert.rule == rule.name);
        let mut open: BTreeMap<_, _> = of_rule.map(|one| (one.group.clone(), one.id)).collect();
        let room = OPEN_MAX.saturating_sub(self.open().count());
        let mut room = room.min(OPEN_OF_RULE_MAX.saturating_sub(open.len()));
        room = room.max(open.is_empty().into());
        let last = self.evaluated_at(Some(&rule.name));
        if last.is_some_and(|last| now.since(last) > rule.every + LATE_BY) {
            self.watched
                .retain(|id, _| !open.values().any(|its| its == id));
        }
        let mut left_out = 0;
        for finding in evaluation.findings {
            let id = match open.remove(&finding.group) {
                Some(id) => id,
                None if finding.level != Level::Breached => continue,
                None if room == 0 => {
                    left_out += 1;
                    continue;
                },
                None => {
                    room -= 1;
                    self.begin(rule, finding.group.clone(), now)
                },
            };
            self.step(id, rule, Some(finding), is_complete, now);
        }
        for id in open.into_values() {
            self.step(id, rule, None, is_complete, now);
        }
        let crowded = (left_out > 0).then(|| {
            format!("{left_out} more groups are affected, but the limit of open alerts is reached")
        });
        let problem = evaluation.incomplete.or(crowded);
        self.evaluated.insert(rule.name.clone(), (now, problem));
    }

    fn begin(&mut self, rule: &Rule, group: String, now: Timestamp) -> u64 {
        self.head.last_alert += 1;
        let id = self.head.last_alert;
        self.by_id.insert(id, Alert::new(id, rule, group, now));
        self.changed.extend([Key::Head, Key::Alert(id)]);
        id
    }

    fn step(
        &mut self,
        id: u64,
        rule: &Rule,
        mut finding: Option<Finding>,
        is_complete: bool,
        now: Timestamp,
    ) {
        let has_grown = finding
            .as_mut()
            .is_some_and(|finding| self.follow_members(id, rule, finding, is_complete, now));
        let Some(alert) = self.by_id.get_mut(&id) else {
            return;
        };
        let level = finding.as_ref().map_or(Level::Clear, |found| found.level);
        let lacks_data = finding.as_ref().is_some_and(names_silent_device);
        let was_incomplete =
            std::mem::replace(&mut alert.is_incomplete, !is_complete || lacks_data);
        alert.severity = rule.severity;
        alert.description.clone_from(&rule.description);
        let is_found = finding.is_some();
        // Numbers of a part would read as if things were better.
        if let Some(finding) = finding.filter(|_| is_complete || level == Level::Breached) {
            alert.evidence = finding.evidence;
        }
        if has_grown {
            alert.fire_again(now);
            self.news.push((id, alert.headline(Event::Firing)));
            self.changed.insert(Key::Alert(id));
        } else if lacks_data && !was_incomplete && alert.fired_at.is_some() {
            let summary = alert.evidence.summary.clone();
            alert.note(alert.state(), None, Some(&summary), now);
            self.changed.insert(Key::Alert(id));
        }
        let is_held = if (alert.fired_at, level) == (None, Level::Breached) {
            let watched = now.since(*self.watched.entry(id).or_insert(now));
            now.since(alert.since) >= rule.hold && watched >= rule.hold.min(HOLD_AFTER_GAP)
        } else {
            self.watched.remove(&id);
            false
        };
        match (alert.fired_at, level) {
            (None, Level::Breached) if is_held => {
                alert.fired_at = Some(now);
                let summary = alert.evidence.summary.clone();
                alert.note(State::Firing, None, Some(&summary), now);
                self.news.push((id, alert.headline(Event::Firing)));
                self.changed.insert(Key::Alert(id));
            },
            (None, Level::Between | Level::Clear) | (Some(_), Level::Clear) if is_complete => {
                let detail = if is_found {
                    alert.evidence.summary.clone()
                } else {
                    format!("no longer applies: {}", alert.evidence.summary)
                };
                self.end(id, &detail, now);
            },
            _ => {},
        }
    }

    /// Updates the devices of an alert. Returns whether further devices have to be announced.
    fn follow_members(
        &mut self,
        id: u64,
        rule: &Rule,
        finding: &mut Finding,
        is_complete: bool,
        now: Timestamp,
    ) -> bool {
        let Some(alert) = self.by_id.get(&id) else {
            return false;
        };
        let Some(named) = &finding.named else {
            // Until all nodes run release 0.3, the examples are the only record of the alert's devices.
            let examples = &mut finding.evidence.examples;
            if finding.level == Level::Between && examples.is_empty() {
                examples.clone_from(&alert.evidence.examples);
            }
            return false;
        };
        let before = self.members.get(&id).cloned();
        let is_announced = alert.fired_at.is_some() && before.is_some();
        // Below the threshold, a newcomer waits until the alert is breached again.
        let hold = if finding.level == Level::Breached {
            rule.hold
        } else {
            Duration::MAX
        };
        let seen = Sighting {
            named,
            affected: finding.evidence.count.unwrap_or_default(),
            is_complete,
            hold: is_announced.then_some(hold),
        };
        let members = self
            .members
            .entry(id)
            .or_insert_with(|| Members::of_examples(&alert.evidence.examples));
        let has_grown = members.follow(&seen, now);
        members.lead(&mut finding.evidence.examples);
        if before.as_ref() != Some(members) {
            self.changed.insert(Key::Members(id));
        }
        has_grown
    }

    /// One that never fired leaves no trace.
    fn end(&mut self, id: u64, detail: &str, now: Timestamp) {
        self.changed.insert(Key::Alert(id));
        self.watched.remove(&id);
        self.changed
            .extend(self.members.remove(&id).map(|_| Key::Members(id)));
        match self.by_id.get_mut(&id) {
            Some(alert) if alert.fired_at.is_some() => {
                alert.resolved_at = Some(now);
                alert.note(State::Resolved, None, Some(detail), now);
                self.news.push((id, alert.headline(Event::Resolved)));
            },
            Some(_) | None => drop(self.by_id.remove(&id)),
        }
    }

    /// Follows the rules that are in force and the silences, and forgets what is old.
    pub fn reconcile(
        &mut self,
        rules: &BTreeMap<Name, Rule>,
        silences: &[Silence],
        now: Timestamp,
    ) {
        self.evaluated.retain(|rule, _| rules.contains_key(rule));
        let orphans = self.open().filter_map(|alert| {
            let why = match rules.get(&alert.rule) {
                Some(rule) if alert.fits(rule) => return None,
                Some(_) => "the rule's type, `devices` or `by` changed",
                None => "the rule was disabled or deleted",
            };
            Some((alert.id, format!("{why}: {}", alert.evidence.summary)))
        });
        for (id, why) in orphans.collect::<Vec<_>>() {
            self.end(id, &why, now);
        }
        let fired = self.by_id.values_mut();
        for alert in fired.filter(|alert| alert.is_open() && alert.fired_at.is_some()) {
            if alert.follow(silences, now) {
                self.changed.insert(Key::Alert(alert.id));
            }
        }
        let resolved = self.by_id.values();
        let resolved = resolved.filter_map(|alert| Some((alert.resolved_at?, alert.id)));
        let mut resolved: Vec<_> = resolved.collect();
        resolved.sort_unstable();
        let excess = resolved.len().saturating_sub(RESOLVED_MAX);
        for (place, (at, id)) in resolved.into_iter().enumerate() {
            if place < excess || now.since(at) > KEPT_FOR {
                self.by_id.remove(&id);
                self.changed.insert(Key::Alert(id));
            }
        }
    }

    /// Somebody sees to an alert. The first who says so counts.
    pub fn acknowledge(
        &mut self,
        id: u64,
        (by, comment): (&str, Option<&str>),
        now: Timestamp,
    ) -> Result<&Alert, NotAcknowledged> {
        let alert = self.by_id.get_mut(&id).ok_or(NotAcknowledged::NotFound)?;
        match alert.state() {
            State::Pending => return Err(NotAcknowledged::Pending),
            State::Resolved => return Err(NotAcknowledged::Resolved),
            State::Firing | State::Acknowledged | State::Silenced => {},
        }
        if alert.acknowledged_by.is_none() {
            alert.acknowledged_by = Some(by.to_owned());
            alert.note(State::Acknowledged, Some(by), comment, now);
            self.changed.insert(Key::Alert(id));
        }
        Ok(alert)
    }
}

fn names_silent_device(finding: &Finding) -> bool {
    let mut named = finding.named.iter().flatten();
    named.any(|(_, standing)| *standing == Standing::NoData)
}
