//! Notification scheduling: batching, reminders, rate limiting and retries.
//!
//! A channel has at most one delivery in flight. Notifications that become due meanwhile are
//! recorded in their alerts and join the next delivery, so there is no queue and no loss.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use super::{
    Alert, AlertListQuery, Alerts, Channel, Delivery, DeliveryError, DeliveryStatus, Event, Key,
    Notification, Rule, State, delivery::NotificationState, state::HISTORY_RETENTION,
};
use crate::{ids::Name, time::Timestamp};

/// Burst size of a channel's rate limit.
const BURST_MAX: u32 = 10;
/// Maximum number of alerts in one delivery.
const EVENTS_MAX: usize = 250;
/// Capacity of the delivery log.
const DELIVERIES_MAX: usize = 2_000;

impl Alerts {
    /// Creates the deliveries that are due, and returns those to attempt now. `channels` are the
    /// enabled channels. `is_busy` identifies deliveries with an attempt in flight.
    pub fn dispatch(
        &mut self,
        rules: &BTreeMap<Name, Rule>,
        channels: &BTreeMap<Name, Channel>,
        is_busy: impl Fn(u64) -> bool,
        now: Timestamp,
    ) -> Vec<Notification> {
        for alert in self.by_id.values_mut() {
            if alert.update_notifications(rules.get(&alert.rule), channels, now) {
                self.dirty.insert(Key::Alert(alert.id));
            }
        }

        let mut in_flight_by_channel = self.prune_deliveries(channels, now);
        let mut due_notifications = Vec::new();
        for channel in channels.values() {
            let id = in_flight_by_channel
                .remove(&channel.name)
                .or_else(|| self.batch_due(channel, now));
            let Some(delivery) = id.and_then(|id| self.deliveries.get_mut(&id)) else {
                continue;
            };

            // Retry immediately after a channel was edited, so that the user sees whether the fix
            // works.
            let is_due = delivery.next_attempt_at.is_none_or(|at| at <= now)
                || delivery.revision != channel.revision;
            if is_due && !is_busy(delivery.id) {
                delivery.revision = channel.revision;
                let events = delivery.events.iter();
                let alerts =
                    events.filter_map(|(id, event)| Some((*event, self.by_id.get(id)?.clone())));
                due_notifications.push(Notification {
                    alerts: alerts.collect(),
                    delivery: delivery.clone(),
                });
            }
        }
        due_notifications
    }

    /// Returns whether any notification is still undelivered.
    pub fn has_work(&self) -> bool {
        let mut states = self
            .by_id
            .values()
            .flat_map(|alert| alert.notifications.values());
        let mut deliveries = self.deliveries.values();
        states.any(|state| matches!(state, NotificationState::Due(..)))
            || deliveries.any(|delivery| delivery.status == DeliveryStatus::Sending)
    }

    /// Counts the channels whose last attempt failed.
    pub fn failing_channels(&self) -> usize {
        let attempted = self
            .deliveries
            .values()
            .filter(|delivery| delivery.attempts > 0);
        let last_status: BTreeMap<_, _> = attempted
            .map(|delivery| (&delivery.channel, delivery.status))
            .collect();
        let in_use = last_status
            .iter()
            .filter(|(channel, _)| self.counters.next_send_at.contains_key(*channel));
        in_use
            .filter(|(_, status)| **status != DeliveryStatus::Delivered)
            .count()
    }

    /// Records the result of an attempt, unless the delivery has already ended.
    pub fn record_attempt(
        &mut self,
        delivery_id: u64,
        outcome: Result<(), DeliveryError>,
        now: Timestamp,
    ) -> Option<&Delivery> {
        let delivery = self.deliveries.get_mut(&delivery_id);
        let delivery = delivery.filter(|delivery| delivery.status == DeliveryStatus::Sending)?;
        delivery.record_attempt(outcome, now);
        self.dirty.insert(Key::Delivery(delivery_id));

        if delivery.status == DeliveryStatus::Failed {
            for (alert, _) in &delivery.events {
                let states = self
                    .by_id
                    .get_mut(alert)
                    .map(|alert| &mut alert.notifications);
                let state = states.and_then(|states| states.get_mut(&delivery.channel));
                if let Some(state @ NotificationState::Notified(_)) = state {
                    *state = NotificationState::Failed(now, delivery.revision);
                    self.dirty.insert(Key::Alert(*alert));
                }
            }
        }
        Some(delivery)
    }

    /// Assigns an ID to a delivery and appends it to the log.
    pub fn log_delivery(&mut self, mut delivery: Delivery) -> &Delivery {
        self.counters.last_delivery += 1;
        delivery.id = self.counters.last_delivery;
        self.dirty.extend([Key::Head, Key::Delivery(delivery.id)]);
        self.deliveries.entry(delivery.id).or_insert(delivery)
    }

    /// Returns a page of deliveries, newest first.
    pub fn deliveries(&self, query: &AlertListQuery) -> Vec<Delivery> {
        let scope = query.scope();
        let is_visible = |(id, _): &(u64, Event)| {
            let alert = self.by_id.get(id);
            alert.is_some_and(|alert| alert.is_in_scope(&scope, false))
        };

        let matching = self.deliveries.values().rev().filter(|delivery| {
            let includes_alert = |alert| delivery.events.iter().any(|(id, _)| *id == alert);
            query.alert.is_none_or(includes_alert)
                && query
                    .name
                    .as_ref()
                    .is_none_or(|name| *name == delivery.channel)
                && query.after.is_none_or(|(_, after)| delivery.id < after)
                && (query.device_scope.is_none() || delivery.events.iter().all(is_visible))
        });
        matching.take(query.limit as usize).cloned().collect()
    }

    /// Fails the deliveries of removed channels and prunes the log. Returns the deliveries in
    /// progress.
    fn prune_deliveries(
        &mut self,
        channels: &BTreeMap<Name, Channel>,
        now: Timestamp,
    ) -> BTreeMap<Name, u64> {
        let mut excess = self.deliveries.len().saturating_sub(DELIVERIES_MAX);
        let mut in_flight = BTreeMap::new();
        self.deliveries.retain(|id, delivery| {
            if delivery.status != DeliveryStatus::Sending {
                let is_kept = excess == 0 && now.since(delivery.created_at) <= HISTORY_RETENTION;
                excess = excess.saturating_sub(1);
                self.dirty.extend((!is_kept).then_some(Key::Delivery(*id)));
                return is_kept;
            }

            if channels.contains_key(&delivery.channel) {
                in_flight.insert(delivery.channel.clone(), *id);
            } else {
                delivery.status = DeliveryStatus::Failed;
                delivery.next_attempt_at = None;
                delivery.error = Some("the channel was disabled or deleted".to_owned());
                self.dirty.insert(Key::Delivery(*id));
            }
            true
        });

        self.counters
            .next_send_at
            .retain(|name, _| channels.contains_key(name));
        in_flight
    }

    /// Batches a channel's due notifications into one delivery, if its `group_wait` and rate limit
    /// allow.
    fn batch_due(&mut self, channel: &Channel, now: Timestamp) -> Option<u64> {
        let due_events = self.by_id.values().filter_map(|alert| {
            match alert.notifications.get(&channel.name)? {
                NotificationState::Due(event, since) => {
                    Some((*event, Reverse(alert.severity), alert.id, *since))
                },
                NotificationState::Notified(_) | NotificationState::Failed(..) => None,
            }
        });
        let mut due_events: Vec<_> = due_events.collect();
        let oldest_due_at = due_events.iter().map(|(.., since)| *since).min()?;
        if now.since(oldest_due_at) < channel.group_wait || !self.try_acquire_send(channel, now) {
            return None;
        }

        due_events.sort_unstable();
        due_events.truncate(EVENTS_MAX);
        let (event, _, first_id, _) = due_events.first()?;
        let headline = self.by_id.get(first_id)?.headline(*event);
        let title = match due_events.len() - 1 {
            0 => headline,
            remaining => format!("{headline} (and {remaining} more)"),
        };

        let mut delivery = Delivery::new(channel.name.clone(), &title, now);
        for (event, _, id, _) in due_events {
            let states = &mut self.by_id.get_mut(&id)?.notifications;
            match event {
                Event::Firing | Event::Reminder => {
                    states.insert(channel.name.clone(), NotificationState::Notified(now))
                },
                Event::Resolved => states.remove(&channel.name),
            };
            self.dirty.insert(Key::Alert(id));
            delivery.events.push((id, event));
        }
        Some(self.log_delivery(delivery).id)
    }

    /// Takes one message from a channel's rate limit, if available.
    fn try_acquire_send(&mut self, channel: &Channel, now: Timestamp) -> bool {
        let interval = Duration::from_hours(1) / channel.max_per_hour.max(1);
        let burst = channel.max_per_hour.clamp(1, BURST_MAX);
        let next_send_at = self
            .counters
            .next_send_at
            .entry(channel.name.clone())
            .or_default();
        // Cap the debt, so that raising the limit takes effect immediately.
        *next_send_at = (now + interval * burst).min(*next_send_at);
        let is_allowed = next_send_at.since(now) <= interval * (burst - 1);
        if is_allowed {
            *next_send_at = now.max(*next_send_at) + interval;
        }
        is_allowed
    }
}

impl Alert {
    /// Updates the notification state for each channel. Returns whether it changed.
    fn update_notifications(
        &mut self,
        rule: Option<&Rule>,
        channels: &BTreeMap<Name, Channel>,
        now: Timestamp,
    ) -> bool {
        let state = self.state();
        if state != State::Firing && self.notifications.is_empty() {
            return false;
        }

        let next = channels.values().filter_map(|channel| {
            let accepts_rule = rule.is_some_and(|rule| channel.accepts_rule(rule));
            let current = self.notifications.get(&channel.name).copied();
            let next = next_notification_state(current, state, accepts_rule, channel, now)?;
            Some((channel.name.clone(), next))
        });
        let next = next.collect();

        let has_changed = next != self.notifications;
        self.notifications = next;
        has_changed
    }
}

/// Computes the next notification state. `accepts_rule` means that the channel accepts the alert's
/// rule.
fn next_notification_state(
    current: Option<NotificationState>,
    state: State,
    accepts_rule: bool,
    channel: &Channel,
    now: Timestamp,
) -> Option<NotificationState> {
    let should_notify = state == State::Firing && accepts_rule;
    let is_reminder_due = |notified_at| {
        channel
            .reminder_interval
            .is_some_and(|interval| now.since(notified_at) >= interval)
    };

    let Some(current) = current else {
        return should_notify.then_some(NotificationState::Due(Event::Firing, now));
    };
    match (current, state) {
        (NotificationState::Due(Event::Resolved, _), _) => Some(current),
        // The alert fired and resolved before the channel could send. Notify anyway.
        (NotificationState::Due(Event::Firing, since), State::Resolved) => {
            let event = if channel.sends_resolved {
                Event::Resolved
            } else {
                Event::Firing
            };
            Some(NotificationState::Due(event, since))
        },
        (_, State::Resolved) => channel
            .sends_resolved
            .then_some(NotificationState::Due(Event::Resolved, now)),
        (NotificationState::Due(Event::Firing, _), State::Silenced) => None,
        (NotificationState::Due(Event::Reminder, since), _) if !should_notify => {
            Some(NotificationState::Notified(since))
        },
        (NotificationState::Notified(at), _) if should_notify && is_reminder_due(at) => {
            Some(NotificationState::Due(Event::Reminder, now))
        },
        (NotificationState::Failed(at, revision), _)
            if should_notify && (revision != channel.revision || is_reminder_due(at)) =>
        {
            Some(NotificationState::Due(Event::Firing, now))
        },
        _ => Some(current),
    }
}
