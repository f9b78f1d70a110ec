//! Admission checks for authenticated clients.

use umbel_core::{
    overload::Cause,
    topic::{allows_retained, check_name, is_bridge_state},
};

use super::Connections;
use crate::{
    authenticate::Identity,
    broker::metrics,
    packet::{Connect, Will},
    reason::{ProtocolVersion, ReasonCode},
};

pub(super) const SESSION_LIMIT_REACHED: &str = "mqtt.sessions_max is reached";

/// Reason code, topic concerned and human-readable detail of a rejected CONNECT.
pub(super) type AdmissionError<'a> = (ReasonCode, &'a str, &'static str);

const END_USER_CONNECTIONS_MAX: usize = 32;

impl Connections {
    /// Runs all checks that precede the fleet request and any takeover (T11).
    pub(super) fn check<'a>(
        &self,
        connect: &'a Connect,
        identity: &Identity,
    ) -> Result<(), AdmissionError<'a>> {
        let has_empty_id = connect.client_id.is_empty();
        if has_empty_id && connect.version < ProtocolVersion::V5 && !connect.clean_start {
            let detail = "an empty client id needs a clean session"; // MQTT-3.1.3-8
            return Err((ReasonCode::ClientIdentifierNotValid, "", detail));
        }
        if connect.authentication_method.is_some() {
            let detail = "extended authentication is not supported";
            return Err((ReasonCode::BadAuthenticationMethod, "", detail));
        }

        if !identity.policy.may_connect(&identity.client) {
            metrics::count_denied("connect");
            let detail = "the policy does not allow this client id";
            return Err((ReasonCode::NotAuthorized, "", detail));
        }
        if identity.policy.end_user().is_some() {
            self.check_end_user(connect, identity)
                .map_err(|(reason, detail)| (reason, "", detail))?;
        }
        if let Some(will) = &connect.will {
            self.check_will(will, identity)
                .map_err(|(reason, detail)| (reason, will.topic.as_str(), detail))?;
        }

        match self.connected.get(&identity.client) {
            None if self.is_full_for(connect) => {
                self.common.config.shedder.record(Cause::SessionLimit, 1);
                Err((ReasonCode::QuotaExceeded, "", SESSION_LIMIT_REACHED))
            },
            Some(existing)
                if existing.is_connected()
                    && !self
                        .takeover_limiter
                        .admit(&identity.client, self.common.clock.tick()) =>
            {
                metrics::count_denied("take_over");
                let detail = "connections with this client id replace each other too often";
                Err((ReasonCode::ConnectionRateExceeded, "", detail))
            },
            None | Some(_) => Ok(()),
        }
    }

    /// Returns whether the client asks for a new non-persistent session, and this node has no room
    /// for it. Only its owner knows whether a persistent session exists, so the owner limits those.
    fn is_full_for(&self, connect: &Connect) -> bool {
        connect.clean_start
            && self.negotiate(connect).expiry_seconds == 0
            && self.connected.len() >= self.common.config.sessions_max
    }

    fn check_end_user(
        &self,
        connect: &Connect,
        identity: &Identity,
    ) -> Result<(), (ReasonCode, &'static str)> {
        if connect.will.is_some() {
            // It would be published even after the sale of the device.
            return Err((ReasonCode::NotAuthorized, "an end user cannot set a will"));
        }
        let clients = self.index.candidates(&identity.principal);
        if clients.len() >= END_USER_CONNECTIONS_MAX && !clients.contains(&identity.client) {
            metrics::count_denied("connect");
            return Err((
                ReasonCode::QuotaExceeded,
                "an end user can have at most 32 connections to a node",
            ));
        }
        Ok(())
    }

    /// Validates and authorizes a will like a publish (T10).
    fn check_will(
        &self,
        will: &Will,
        identity: &Identity,
    ) -> Result<(), (ReasonCode, &'static str)> {
        if check_name(&will.topic, &self.common.config.topic_limits).is_err() {
            let detail = "the will's topic is longer or deeper than allowed";
            return Err((ReasonCode::TopicNameInvalid, detail));
        }

        let is_bridge = is_bridge_state(identity.client.as_str(), &will.topic, &will.payload);
        let is_retain_valid = !will.retain || allows_retained(&will.topic);
        let is_allowed = is_retain_valid && identity.policy.may_publish(&will.topic, will.retain);
        if !is_bridge && !is_allowed {
            metrics::count_denied("will");
            let detail = "the client may not publish to the will's topic";
            return Err((ReasonCode::NotAuthorized, detail));
        }

        if will.qos > self.common.config.maximum_qos {
            let detail = "the will's quality of service is not supported";
            return Err((ReasonCode::QosNotSupported, detail));
        }
        let declares_utf8 = will
            .properties
            .as_ref()
            .is_some_and(|properties| properties.payload_is_utf8 == Some(true));
        if declares_utf8 && std::str::from_utf8(&will.payload).is_err() {
            return Err((ReasonCode::PayloadFormatInvalid, "the will is not UTF-8"));
        }
        Ok(())
    }
}
