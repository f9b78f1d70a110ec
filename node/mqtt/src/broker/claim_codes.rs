//! The claim code that a device publishes, for a customer who can read it from the device's display.

use std::sync::atomic::Ordering::Relaxed;

use umbel_actors::{EditError, FleetRouter, Refused};
use umbel_core::{
    device::{CodeHash, CodeOrigin, CustomerChange, CustomerRequest},
    ids::DeviceId,
    message::Message,
    topic::claim_code_device,
};

use super::{
    Broker, FleetPort,
    connections::Connections,
    ticket::{Outcome, Pending, start},
};

impl Broker {
    /// Until a cluster has customers, `umbel/devices/ID/claim-code` is an ordinary topic.
    pub fn accept_claim_codes(&self, has_customers: bool) {
        self.common
            .extensions
            .accepts_claim_codes
            .store(has_customers, Relaxed);
    }
}

impl Connections {
    /// Consumes the message, because a subscriber could use the code. Returns `None` for other messages.
    /// An app cannot set a code, even if its policy allows the topic.
    pub(super) fn handle_claim_code(&self, message: &Message) -> Option<Pending> {
        let device = claim_code_device(&message.topic)
            .filter(|_| self.common.extensions.accepts_claim_codes.load(Relaxed))?;
        let publisher = message
            .publisher
            .as_ref()
            .filter(|client| client.as_str() == device)?;
        let stored = self
            .common
            .fleet()?
            .set_claim_code(publisher.as_device()?, &message.payload)?;
        Some(start(Box::pin(async {
            stored
                .await
                .map_or(Outcome::Unavailable, |()| Outcome::Done)
        })))
    }
}

pub(super) fn store(
    router: FleetRouter,
    device: DeviceId,
    payload: &[u8],
) -> impl Future<Output = Result<(), Refused>> + use<> {
    let code = CodeHash::checked(
        &device,
        &String::from_utf8_lossy(payload),
        CodeOrigin::Device,
    );
    async move {
        let result = async {
            let change = CustomerChange::SetPairingCode(code.map_err(EditError::Invalid)?);
            let request = CustomerRequest {
                customer: None,
                change,
            };
            router.change_customers(&device, request).await
        };
        match result.await {
            Ok(_) => {},
            Err(EditError::Refused(refused)) => return Err(refused),
            Err(error) => FleetPort::record_error(
                &router,
                &device.into(),
                format!("the claim code was rejected: {error}"),
            ),
        }
        Ok(())
    }
}
