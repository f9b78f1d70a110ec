//! Who has to be told what, and when: grouping, reminders, the rate cap and retries.
//!
//! A channel has one delivery under way at a time. What becomes due meanwhile is noted in its alert and goes into the next, so
//! that nothing queues up and nothing is lost.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use super::{
    Alert, Alerts, Channel, Delivery, DeliveryStatus, Event, Failure, Key, Listing, Notification,
    Rule, State, delivery::Notice, state::KEPT_FOR,
};
use crate::{ids::Name, time::Timestamp};

/// Messages that a channel may send one after the other before its rate holds it back.
const BURST_MAX: u32 = 10;
/// Alerts in one delivery.
const EVENTS_MAX: usize = 250;
/// Entries of the log of deliveries.
const DELIVERIES_MAX: usize = 2_000;

impl Alerts {
    /// Makes the deliveries that are due, and returns those that are to be tried now. `channels` are those that are switched on,
    /// and `is_busy` knows the deliveries that are being tried.
    pub fn dispatch(
        &mut self,
        (rules, channels): (&BTreeMap<Name, Rule>, &BTreeMap<Name, Channel>),
        is_busy: impl Fn(u64) -> bool,
        now: Timestamp,
    ) -> Vec<Notification> {
        for alert in self.by_id.values_mut() {
            if alert.review(rules.get(&alert.rule), channels, now) {
                self.changed.insert(Key::Alert(alert.id));
            }
        }
        let mut under_way = self.tidy(channels, now);
        let mut due = Vec::new();
        for channel in channels.values() {
            let id = under_way
                .remove(&channel.name)
                .or_else(|| self.group(channel, now));
            let Some(delivery) = id.and_then(|id| self.deliveries.get_mut(&id)) else {
                continue;
            };
            // Whoever has changed a channel wants to see whether it works now.
            let is_due = delivery.next_attempt_at.is_none_or(|at| at <= now)
                || delivery.revision != channel.revision;
            if is_due && !is_busy(delivery.id) {
                delivery.revision = channel.revision;
                let events = delivery.events.iter();
                let alerts =
                    events.filter_map(|(id, event)| Some((*event, self.by_id.get(id)?.clone())));
                due.push(Notification {
                    alerts: alerts.collect(),
                    delivery: delivery.clone(),
                });
            }
        }
        due
    }

    /// Whether a channel has still to be told something.
    pub fn has_work(&self) -> bool {
        let mut notices = self.by_id.values().flat_map(|alert| alert.notices.values());
        let mut deliveries = self.deliveries.values();
        notices.any(|notice| matches!(notice, Notice::Due(..)))
            || deliveries.any(|one| one.status == DeliveryStatus::Sending)
    }

    /// How many channels there are whose last delivery has failed, or its last attempt.
    pub fn failing_channels(&self) -> usize {
        let told = self.deliveries.values().filter(|one| one.attempts > 0);
        let last: BTreeMap<_, _> = told.map(|one| (&one.channel, one.status)).collect();
        let in_use = last
            .iter()
            .filter(|(channel, _)| self.head.paced.contains_key(*channel));
        in_use
            .filter(|(_, status)| **status != DeliveryStatus::Delivered)
            .count()
    }

    /// Notes how an attempt ended, unless its delivery has ended meanwhile.
    pub fn attempted(
        &mut self,
        id: u64,
        outcome: Result<(), Failure>,
        now: Timestamp,
    ) -> Option<&Delivery> {
        let delivery = self.deliveries.get_mut(&id);
        let delivery = delivery.filter(|one| one.status == DeliveryStatus::Sending)?;
        delivery.attempted(outcome, now);
        self.changed.insert(Key::Delivery(id));
        if delivery.status == DeliveryStatus::Failed {
            for (alert, _) in &delivery.events {
                let notices = self.by_id.get_mut(alert).map(|alert| &mut alert.notices);
                let notice = notices.and_then(|notices| notices.get_mut(&delivery.channel));
                if let Some(notice @ Notice::Told(_)) = notice {
                    *notice = Notice::Failed(now, delivery.revision);
                    self.changed.insert(Key::Alert(*alert));
                }
            }
        }
        Some(delivery)
    }

    /// Enters a delivery into the log, and gives it its number.
    pub fn record(&mut self, mut delivery: Delivery) -> &Delivery {
        self.head.last_delivery += 1;
        delivery.id = self.head.last_delivery;
        self.changed.extend([Key::Head, Key::Delivery(delivery.id)]);
        self.deliveries.entry(delivery.id).or_insert(delivery)
    }

    /// Some deliveries, the newest first.
    pub fn deliveries(&self, listing: &Listing) -> Vec<Delivery> {
        let reach = listing.reach();
        let is_seen = |(id, _): &(u64, Event)| {
            let alert = self.by_id.get(id);
            alert.is_some_and(|alert| alert.is_within(&reach, false))
        };
        let wanted = self.deliveries.values().rev().filter(|one| {
            let tells_of = |alert| one.events.iter().any(|(id, _)| *id == alert);
            listing.alert.is_none_or(tells_of)
                && listing
                    .name
                    .as_ref()
                    .is_none_or(|name| *name == one.channel)
                && listing.after.is_none_or(|(_, after)| one.id < after)
                && (listing.within.is_none() || one.events.iter().all(is_seen))
        });
        wanted.take(listing.limit as usize).cloned().collect()
    }

    /// Ends the deliveries of channels that are gone and forgets old ones; returns those that are under way.
    fn tidy(&mut self, channels: &BTreeMap<Name, Channel>, now: Timestamp) -> BTreeMap<Name, u64> {
        let mut excess = self.deliveries.len().saturating_sub(DELIVERIES_MAX);
        let mut under_way = BTreeMap::new();
        self.deliveries.retain(|id, delivery| {
            if delivery.status != DeliveryStatus::Sending {
                let is_kept = excess == 0 && now.since(delivery.created_at) <= KEPT_FOR;
                excess = excess.saturating_sub(1);
                self.changed
                    .extend((!is_kept).then_some(Key::Delivery(*id)));
                return is_kept;
            }
            if channels.contains_key(&delivery.channel) {
                under_way.insert(delivery.channel.clone(), *id);
            } else {
                (delivery.status, delivery.next_attempt_at) = (DeliveryStatus::Failed, None);
                delivery.error = Some("the channel was disabled or deleted".to_owned());
                self.changed.insert(Key::Delivery(*id));
            }
            true
        });
        self.head
            .paced
            .retain(|name, _| channels.contains_key(name));
        under_way
    }

    /// Makes one delivery of all that is due for a channel, if its wait is over and its rate allows.
    fn group(&mut self, channel: &Channel, now: Timestamp) -> Option<u64> {
        let due =
            self.by_id
                .values()
                .filter_map(|alert| match alert.notices.get(&channel.name)? {
                    Notice::Due(event, since) => {
                        Some((*event, Reverse(alert.severity), alert.id, *since))
                    },
                    Notice::Told(_) | Notice::Failed(..) => None,
                });
        let mut due: Vec<_> = due.collect();
        let oldest = due.iter().map(|(.., since)| *since).min()?;
        if now.since(oldest) < channel.group_wait || !self.pace(channel, now) {
            return None;
        }
        due.sort_unstable();
        due.truncate(EVENTS_MAX);
        let (event, _, first, _) = due.first()?;
        let headline = self.by_id.get(first)?.headline(*event);
        let title = match due.len() - 1 {
            0 => headline,
            more => format!("{headline} (and {more} more)"),
        };
        let mut delivery = Delivery::new(channel.name.clone(), &title, now);
        for (event, _, id, _) in due {
            let notices = &mut self.by_id.get_mut(&id)?.notices;
            match event {
                Event::Firing | Event::Reminder => {
                    notices.insert(channel.name.clone(), Notice::Told(now))
                },
                Event::Resolved => notices.remove(&channel.name),
            };
            self.changed.insert(Key::Alert(id));
            delivery.events.push((id, event));
        }
        Some(self.record(delivery).id)
    }

    /// Takes one message out of a channel's allowance, if there is one left.
    fn pace(&mut self, channel: &Channel, now: Timestamp) -> bool {
        let interval = Duration::from_hours(1) / channel.max_per_hour.max(1);
        let burst = channel.max_per_hour.clamp(1, BURST_MAX);
        let steady = self.head.paced.entry(channel.name.clone()).or_default();
        // What it used at a lower rate does not hold it back once that is raised.
        *steady = (now + interval * burst).min(*steady);
        let is_allowed = steady.since(now) <= interval * (burst - 1);
        if is_allowed {
            *steady = now.max(*steady) + interval;
        }
        is_allowed
    }
}

impl Alert {
    /// Brings what each channel has to be told up to its state; tells whether that changed.
    fn review(
        &mut self,
        rule: Option<&Rule>,
        channels: &BTreeMap<Name, Channel>,
        now: Timestamp,
    ) -> bool {
        let state = self.state();
        if state != State::Firing && self.notices.is_empty() {
            return false;
        }
        let next = channels.values().filter_map(|channel| {
            let is_taken = rule.is_some_and(|rule| channel.takes(rule));
            let notice = self.notices.get(&channel.name).copied();
            let next = next_notice(notice, (state, is_taken), channel, now)?;
            Some((channel.name.clone(), next))
        });
        let next = next.collect();
        let has_changed = next != self.notices;
        self.notices = next;
        has_changed
    }
}

/// What stands between an alert in a state and a channel, which takes its rule or does not.
fn next_notice(
    notice: Option<Notice>,
    (state, is_taken): (State, bool),
    channel: &Channel,
    now: Timestamp,
) -> Option<Notice> {
    let is_loud = state == State::Firing && is_taken;
    let is_late = |told| {
        channel
            .repeat
            .is_some_and(|repeat| now.since(told) >= repeat)
    };
    let Some(notice) = notice else {
        return is_loud.then_some(Notice::Due(Event::Firing, now));
    };
    match (notice, state) {
        (Notice::Due(Event::Resolved, _), _) => Some(notice),
        // It came and went while the channel was held up: that is still told.
        (Notice::Due(Event::Firing, since), State::Resolved) => {
            let event = if channel.sends_resolved {
                Event::Resolved
            } else {
                Event::Firing
            };
            Some(Notice::Due(event, since))
        },
        (_, State::Resolved) => channel
            .sends_resolved
            .then_some(Notice::Due(Event::Resolved, now)),
        (Notice::Due(Event::Firing, _), State::Silenced) => None,
        (Notice::Due(Event::Reminder, since), _) if !is_loud => Some(Notice::Told(since)),
        (Notice::Told(at), _) if is_loud && is_late(at) => Some(Notice::Due(Event::Reminder, now)),
        (Notice::Failed(at, revision), _)
            if is_loud && (revision != channel.revision || is_late(at)) =>
        {
            Some(Notice::Due(Event::Firing, now))
        },
        _ => Some(notice),
    }
}
