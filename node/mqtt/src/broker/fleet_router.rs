//! The fleet of the whole cluster, as the broker uses it.

use umbel_actors::{Committed, Executions, FleetRouter, Superseded, Tapped, ports::BoxFuture};
use umbel_core::{
    device::Connect,
    ids::{ClientId, DeviceId, NodeId, SessionEpoch},
    message::Message,
    shadow,
    streams::Author,
    topic::Filter,
};

use super::fleet::{End, FleetError, FleetPort, Known, Opened, PendingDeltas, Pulse, answered};

impl FleetPort for FleetRouter {
    fn connect(
        &self,
        client: ClientId,
        connect: Connect,
    ) -> BoxFuture<'static, Result<Opened, FleetError>> {
        let router = self.clone();
        Box::pin(async move {
            let opened = router
                .open(&client, connect)
                .await
                .map_err(FleetError::from)?
                .map_err(|Superseded| FleetError::Superseded)?;
            Ok(Opened {
                epoch: opened.epoch,
                session_present: opened.session_present,
                pulse: Pulse::new(move |now| opened.pulse.touch(now)),
            })
        })
    }

    fn disconnect(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
        end: End,
    ) -> BoxFuture<'static, ()> {
        let router = self.clone();
        Box::pin(async move {
            let told = router
                .disconnect(&client, epoch, end.reason, end.expiry, end.with_will)
                .await;
            if let Err(error) = told {
                tracing::debug!(%client, %error, "cannot record a disconnect yet");
            }
        })
    }

    fn moved(&self, client: ClientId, epoch: SessionEpoch) -> BoxFuture<'static, ()> {
        let router = self.clone();
        Box::pin(async move {
            if let Err(error) = router.lost(&client, epoch).await {
                tracing::debug!(%client, %error, "cannot notify the owner of a client's move yet");
            }
        })
    }

    fn missed(&self, client: &ClientId) {
        Self::missed(self, client);
    }

    fn failed(&self, client: &ClientId, message: String) {
        Self::failed(self, client, message);
    }

    fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        Self::gateway_of(self, client)
    }

    fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        let view = self.local().client(client).ok()??;
        Some(view.record.session.as_ref()?.epoch)
    }

    fn tap(&self, message: &Message, author: Author<'_>) -> Tapped {
        Self::tap(self, message, author)
    }

    fn interpret_again(&self, message: &Message, author: Author<'_>) -> Option<Committed> {
        Self::interpret_again(self, message, author)
    }

    fn subscribed(&self, client: &ClientId, filters: &[Filter]) -> Option<Committed> {
        Self::subscribed(self, client, filters)
    }

    fn pending_deltas(&self, device: DeviceId, filters: Vec<Filter>) -> Option<PendingDeltas> {
        Some(Box::pin(super::pending_deltas::read(
            self.clone(),
            device,
            filters,
        )))
    }

    fn executions(&self) -> Option<Executions> {
        Self::executions(self).ok()
    }

    fn known(&self, client: &ClientId) -> Known {
        match self.local().client(client) {
            Ok(Some(view)) if view.record.session.is_some() => Known::Session,
            Ok(_) => Known::NoSession,
            Err(_) => Known::Unclear,
        }
    }

    fn shadow(
        &self,
        device: DeviceId,
        request: shadow::Request,
        is_patient: bool,
    ) -> BoxFuture<'static, Result<(), FleetError>> {
        let router = self.clone();
        Box::pin(async move {
            answered(if is_patient {
                router.shadow_patiently(&device, request).await
            } else {
                router.shadow(&device, request).await
            })
        })
    }
}
