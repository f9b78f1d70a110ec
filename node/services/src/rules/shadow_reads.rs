//! Reads shadows for `get_thing_shadow()`.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use umbel_core::{
    access::{self, Area},
    rules::ShadowKey,
    shadow::{Origin, Reply, Request, Verb},
};

use super::{RuleEngine, action::STOPPING};
use crate::{
    Services,
    access::{Principal, Scope},
    error::{Kind, ServiceError},
};

impl RuleEngine {
    pub(crate) fn attach(&self, services: &Arc<Services>) {
        self.services.get_or_init(|| Arc::downgrade(services));
    }

    /// Reads a shadow for a rule test, which can name any device.
    pub async fn read_shadow_as(
        &self,
        principal: &Principal,
        key: &ShadowKey,
    ) -> Result<Option<Bytes>, ServiceError> {
        let permissions = &principal.permissions;
        Scope(permissions.scope(Area::Shadows, access::Verb::Read))
            .require_fleet("a test of get_thing_shadow() needs permission to read all shadows")?;

        let document = self.read_shadow(key).await;
        document.map_err(|reason| ServiceError::new(Kind::NoQuorum).with_detail(reason))
    }

    /// Reads from the shard owner, so the document has every acknowledged update. Returns `None` if it does not exist.
    pub(super) async fn read_shadow(&self, key: &ShadowKey) -> Result<Option<Bytes>, String> {
        let fleet = self
            .services
            .get()
            .and_then(Weak::upgrade)
            .ok_or(STOPPING)?
            .fleet
            .clone();
        let request = Request {
            shadow: key.shadow.clone(),
            verb: Verb::Get,
            payload: Bytes::new(),
            // Publishes no response, which could trigger the rule again.
            origin: Origin::Http,
        };

        let reason = match Box::pin(fleet.shadow_with_long_timeout(&key.device, request)).await {
            Ok(Reply::Accepted(document)) => return Ok(Some(document)),
            Ok(Reply::Rejected(rejection)) if rejection.error.code == 404 => return Ok(None),
            Ok(Reply::Rejected(rejection)) => rejection.error.message,
            Err(error) => error.to_string(),
        };
        Err(format!(
            "cannot read the shadow of `{}`: {reason}",
            key.device
        ))
    }
}
