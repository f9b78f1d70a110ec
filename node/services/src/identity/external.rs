//! MQTT clients without a certificate that an authorizer or a presigned URL authenticates.

use umbel_core::{
    device::Kind,
    ids::{ClientId, Name},
    policy::{Context, Policy},
};
use umbel_mqtt::authenticate::{
    AuthError, ConnectedClient, Credentials, Identity, Reauthorization,
};
use umbel_pki::sigv4::PresignedUrl;

use super::{AccessControl, denied, signed};
use crate::authorizers::{Attempt, Grant};

impl AccessControl {
    pub(super) async fn authenticate_external(
        &self,
        client: ClientId,
        shown: Credentials<'_>,
        default: Option<&Name>,
    ) -> Result<Identity, AuthError> {
        if let Some(url) = shown
            .upgrade
            .and_then(|request| PresignedUrl::read(&request.0))
        {
            return self.authenticate_url(client, &url);
        }
        let attempt = Attempt::from_mqtt(shown);
        let grant = self.authorizers.authorize(&attempt, default).await?;
        let identity = self.granted_identity(client, &grant)?;
        self.authorizers.remember(&identity.client, grant, attempt);
        Ok(identity)
    }

    pub(super) fn reauthorize_external(&self, known: ConnectedClient<'_>) -> Reauthorization {
        if let Some(token) = known.principal.strip_prefix(signed::PRINCIPAL_PREFIX) {
            return self.reauthorize_token(token, known);
        }
        let grant = self.authorizers.current(known.client, known.principal);
        let identity =
            grant.and_then(|grant| self.granted_identity(known.client.clone(), &grant).ok());
        identity.map_or(Reauthorization::Revoked, |identity| {
            Reauthorization::NewPolicy(identity.policy)
        })
    }

    pub(super) fn granted_policy(&self, grant: &Grant) -> Policy {
        grant.policy.clone().unwrap_or_else(|| {
            if grant.is_device {
                self.policies.default_device_policy()
            } else {
                Policy::deny_all()
            }
        })
    }

    fn granted_identity(&self, client: ClientId, grant: &Grant) -> Result<Identity, AuthError> {
        let device = grant
            .is_device
            .then(|| client.as_device().ok_or(AuthError::ClientId))
            .transpose()?;
        if device
            .as_ref()
            .is_some_and(|device| self.has_revoked_device(device))
        {
            return Err(denied(
                client,
                Kind::Device,
                &grant.principal,
                "the device is blocked",
            ));
        }
        Ok(Identity {
            kind: if grant.is_device {
                Kind::Device
            } else {
                Kind::App
            },
            policy: self.granted_policy(grant).compile(&Context {
                thing: device.clone(),
                ..Context::new(client.clone())
            }),
            device,
            client,
            principal: grant.principal.clone(),
            until: grant.until,
            profile: None,
        })
    }
}
