//! Handles SUBSCRIBE and UNSUBSCRIBE.

use umbel_core::topic::Filter;

use super::{
    RequestError, Session,
    narrowing::{FILTERS_MAX, RequestedFilters},
    reply::{AckKind, PendingSubAck},
    topic_error_detail,
};
use crate::{
    broker::{NewSubscription, Options, Pending, metrics},
    close::Close,
    outgoing::Outgoing,
    packet::{RetainHandling, SubAck, Subscribe, Subscription, Unsubscribe},
    reason::ReasonCode,
};

impl Session {
    pub(super) fn on_subscribe(
        &mut self,
        subscribe: &Subscribe,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        let mut reasons = Vec::with_capacity(subscribe.filters.len());
        let mut granted = Vec::new();
        for requested in &subscribe.filters {
            match self.check_filter(requested, granted.len())? {
                Ok(filter) => {
                    let subscription =
                        self.new_subscription(filter, requested, subscribe.subscription_id);
                    reasons.push(match subscription.options.qos {
                        umbel_core::message::Qos::AtMostOnce => ReasonCode::GRANTED_QOS0,
                        umbel_core::message::Qos::AtLeastOnce => ReasonCode::GrantedQos1,
                        umbel_core::message::Qos::ExactlyOnce => ReasonCode::GrantedQos2,
                    });
                    granted.push(subscription);
                },
                Err((reason, detail)) => {
                    self.rejected("subscribe", reason, &requested.filter, detail);
                    reasons.push(reason);
                },
            }
        }

        if let Some(policy) = self.policy.end_user() {
            granted = self
                .requested_filters
                .get_or_insert_default()
                .add(policy, granted);
        }
        if granted.iter().any(|entry| entry.filter.group().is_some()) {
            self.connections
                .mark_group_member(&self.mailbox, self.epoch);
        }
        if let Some(deltas) = &mut self.sent_deltas {
            deltas.allow_repeats();
        }

        let prerequisites = self.unfinished_effects(|kind| matches!(kind, AckKind::UnsubAck(..)));
        let (filter_results, commit) = self
            .connections
            .subscribe(&self.mailbox, self.epoch, &granted, prerequisites)
            .ok_or_else(super::taken_over)?;

        let subscribing = PendingSubAck {
            ack: SubAck {
                packet_id: subscribe.packet_id,
                reasons,
                properties: None,
            },
            granted: granted
                .into_iter()
                .map(|subscription| subscription.filter)
                .collect(),
            filter_results,
        };
        self.reply(AckKind::SubAck(Box::new(subscribing)), commit, out)
    }

    pub(super) fn on_unsubscribe(
        &mut self,
        unsubscribe: &Unsubscribe,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        let filters: Vec<_> = unsubscribe
            .filters
            .iter()
            .map(|text| Filter::parse(text, &self.connections.config().topic_limits).ok())
            .collect();
        let mut valid_filters: Vec<_> = filters.iter().flatten().cloned().collect();
        if let Some(policy) = self.policy.end_user() {
            valid_filters = self
                .requested_filters
                .get_or_insert_default()
                .remove(policy, &valid_filters);
        }

        let prerequisites = self.unfinished_effects(|kind| matches!(kind, AckKind::SubAck(_)));
        let (mut existed, commit) = self
            .connections
            .unsubscribe(&self.mailbox, self.epoch, &valid_filters, prerequisites)
            .ok_or_else(super::taken_over)?;
        if self.requested_filters.is_some() {
            // The results belong to the narrowed filters.
            existed = std::sync::Arc::default();
        }

        let reason_for = |filter: &Option<Filter>| match filter {
            Some(_) => ReasonCode::Success,
            None => ReasonCode::TopicFilterInvalid,
        };
        let ack = SubAck {
            packet_id: unsubscribe.packet_id,
            reasons: filters.iter().map(reason_for).collect(),
            properties: None,
        };
        self.reply(AckKind::UnsubAck(Box::new(ack), existed), commit, out)
    }

    /// Returns the unfinished requests of a kind. SUBSCRIBE and UNSUBSCRIBE wait for each other, or
    /// the retry of an earlier one could undo a later one.
    pub(super) fn unfinished_effects(&self, is_kind: fn(&AckKind) -> bool) -> Vec<Pending> {
        let replies = self
            .replies
            .iter()
            .filter(|reply| is_kind(&reply.kind) && reply.effect.outcome_if_ready().is_none());
        replies.map(|reply| reply.effect.clone()).collect()
    }

    /// Validates and authorizes a filter. The session store checks the subscription limit.
    fn check_filter(
        &self,
        requested: &Subscription,
        granted_count: usize,
    ) -> Result<Result<Filter, RequestError>, Close> {
        let filter = match Filter::parse(&requested.filter, &self.connections.config().topic_limits)
        {
            Ok(filter) => filter,
            Err(error) => {
                return Ok(Err((
                    ReasonCode::TopicFilterInvalid,
                    topic_error_detail(error),
                )));
            },
        };

        if filter.group().is_some() && requested.options.no_local {
            return Err(Close::protocol_error()); // MQTT-3.8.3-4
        }
        if !self.policy.may_subscribe(&filter) {
            metrics::count_denied("subscribe");
            return Ok(Err((
                ReasonCode::NotAuthorized,
                "the policy does not allow this filter",
            )));
        }
        let filter_count = granted_count
            + self
                .requested_filters
                .as_deref()
                .map_or(0, RequestedFilters::len);
        if self.policy.end_user().is_some() && filter_count >= FILTERS_MAX {
            return Ok(Err((
                ReasonCode::QuotaExceeded,
                "an end user's connection can have at most 500 filters",
            )));
        }
        Ok(Ok(filter))
    }

    fn new_subscription(
        &self,
        filter: Filter,
        requested: &Subscription,
        subscription_id: Option<std::num::NonZeroU32>,
    ) -> NewSubscription {
        // shared subscriptions get no retained messages (MQTT 5.0, 4.8.2)
        let is_shared = filter.group().is_some();
        let options = Options {
            qos: requested
                .options
                .qos
                .min(self.connections.config().maximum_qos),
            no_local: requested.options.no_local || self.is_bridge && !is_shared,
            retain_as_published: requested.options.retain_as_published || self.is_bridge,
            id: subscription_id,
        };

        NewSubscription {
            options,
            retained_if_existing: requested.options.retain_handling == RetainHandling::Send
                && !is_shared,
            retained_if_new: requested.options.retain_handling != RetainHandling::Never
                && !is_shared,
            filter,
        }
    }
}
