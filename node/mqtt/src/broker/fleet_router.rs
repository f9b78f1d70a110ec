//! Implements the broker's fleet interface for the cluster-wide router.

use std::time::Duration;

use umbel_actors::{
    Committed, Executions, FleetRouter, Missed, PublishTurn, Receipt, Refused, Superseded,
    TapOutcome, Urgency, caller::RequestContext, ports::BoxFuture,
};
use umbel_core::{
    device::Connect,
    ids::{ClientId, DeviceId, NodeId, SessionEpoch},
    message::Message,
    shadow,
    streams::Author,
    topic::Filter,
};

use super::fleet::{
    ActivityHook, ConnectionEnd, FleetError, FleetPort, Opened, PendingDeltas, SessionLookup,
    map_shadow_result,
};

impl FleetPort for FleetRouter {
    fn connect(
        &self,
        client: ClientId,
        connect: Connect,
    ) -> BoxFuture<'static, Result<Opened, FleetError>> {
        let router = self.clone();
        Box::pin(async move {
            let opened = router
                .open_session(&client, connect)
                .await
                .map_err(FleetError::from)?
                .map_err(|Superseded| FleetError::Superseded)?;
            Ok(Opened {
                epoch: opened.epoch,
                session_present: opened.session_present,
                activity_hook: ActivityHook::new(move |now| opened.activity.touch(now)),
            })
        })
    }

    fn disconnect(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
        end: ConnectionEnd,
    ) -> BoxFuture<'static, ()> {
        let router = self.clone();
        Box::pin(async move {
            let result = router
                .disconnect(
                    &client,
                    epoch,
                    end.reason,
                    end.expiry_seconds,
                    end.with_will,
                )
                .await;
            if let Err(error) = result {
                tracing::debug!(%client, %error, "cannot record a disconnect yet");
            }
        })
    }

    fn abandon_connect(&self, client: ClientId, epoch: SessionEpoch) -> BoxFuture<'static, ()> {
        let router = self.clone();
        Box::pin(async move { Self::abandon_connect(&router, &client, epoch).await })
    }

    fn moved(&self, client: ClientId, epoch: SessionEpoch) -> BoxFuture<'static, ()> {
        let router = self.clone();
        Box::pin(async move {
            if let Err(error) = router.mark_lost(&client, epoch).await {
                tracing::debug!(%client, %error, "cannot notify the owner of a client's move yet");
            }
        })
    }

    fn on_missed_eviction(&self, client: &ClientId) {
        Self::on_missed_eviction(self, client);
    }

    fn record_error(&self, client: &ClientId, message: String) {
        Self::record_error(self, client, message);
    }

    fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        Self::gateway_of(self, client)
    }

    fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        self.local().session_epoch(client)
    }

    fn tap(&self, message: &Message, author: Author<'_>, urgency: Urgency) -> TapOutcome {
        Self::tap(self, message, author, urgency)
    }

    fn retry_history(&self, message: &Message, author: Author<'_>, receipt: &Receipt) {
        Self::retry_history(self, message, author, receipt);
    }

    fn interpret_again(&self, message: &Message, author: Author<'_>) -> Option<Committed> {
        Self::interpret_again(self, message, author)
    }

    fn subscribed(&self, client: &ClientId, filters: &[Filter]) -> Option<Committed> {
        Self::on_subscribe(self, client, filters)
    }

    fn set_claim_code(&self, device: DeviceId, payload: &[u8]) -> Option<Committed> {
        Some(Box::pin(super::claim_codes::store(
            self.clone(),
            device,
            payload,
        )))
    }

    fn pending_deltas(&self, device: DeviceId, filters: Vec<Filter>) -> Option<PendingDeltas> {
        Some(Box::pin(super::pending_deltas::read(
            self.clone(),
            device,
            filters,
        )))
    }

    fn resend(
        &self,
        device: DeviceId,
        missed: Vec<Missed>,
    ) -> Option<BoxFuture<'static, Result<(), Refused>>> {
        let router = self.clone();
        Some(Box::pin(async move {
            Self::resend(&router, device, missed).await
        }))
    }

    fn executions(&self) -> Option<Executions> {
        Some(Self::executions(self))
    }

    fn lookup_session(&self, client: &ClientId) -> SessionLookup {
        match self.local().client_view(client) {
            Ok(Some(view)) if view.record.session.is_some() => SessionLookup::Session,
            Ok(_) => SessionLookup::NoSession,
            Err(_) => SessionLookup::Unknown,
        }
    }

    fn has_connect_backlog(&self) -> bool {
        Self::has_connect_backlog(self)
    }

    fn admit_shadow(&self, client: &ClientId, device: &DeviceId, waited: Duration) -> PublishTurn {
        Self::admit_shadow(self, client, device, waited)
    }

    fn reject_shadow(&self, device: &DeviceId, request: &shadow::Request) -> Option<Message> {
        Self::reject_shadow(self, device, request)
    }

    fn shadow(
        &self,
        device: DeviceId,
        request: shadow::Request,
        with_retries: bool,
    ) -> BoxFuture<'static, Result<(), FleetError>> {
        let router = self.clone();
        // A retry runs on another task, and must keep the author of a publish over HTTP.
        Box::pin(RequestContext::current().scope(async move {
            map_shadow_result(if with_retries {
                router.shadow_with_long_timeout(&device, request).await
            } else {
                router.shadow(&device, request).await
            })
        }))
    }
}
