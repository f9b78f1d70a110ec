//! Authenticates each HTTPS request of a device by its certificate.

use hyper::http::request::Parts;
use rustls::pki_types::CertificateDer;
use umbel_actors::{Refused, ports::BoxFuture};
use umbel_core::ids::{ClientId, DeviceId};

use super::{AccessControl, AuthMethod, Authenticated, Credential, Source, registered::Trust};
use crate::{
    access::{Caller, PolicyCaller},
    authorizers::Attempt,
};

/// The client ID of an HTTPS caller that is no device. As a wildcard, it is not usable in an `Allow`.
const NO_CLIENT_ID: &str = "*";

impl AccessControl {
    /// Authenticates a data plane caller as the certificate's device, with the same policies as
    /// over MQTT.
    pub(super) async fn authenticate_caller(
        &self,
        source: Source<'_>,
    ) -> Result<Option<Caller>, Refused> {
        let chain = source.chain;
        if !self.confirm().await {
            return Err(Refused::Unavailable);
        }

        let leaf_identity = match self.client_cas.validate(chain, self.clock.wall()) {
            Ok(valid) => valid.leaf_identity,
            Err((leaf_identity, reason)) => {
                let leaf_identity = leaf_identity.map(|leaf_identity| leaf_identity.common_name);
                tracing::debug!(bearer = leaf_identity, why = %reason, "data plane caller rejected");
                return Ok(None);
            },
        };
        if self
            .profile_for_shared_certificate(&leaf_identity)
            .is_some()
        {
            tracing::debug!(
                bearer = leaf_identity.common_name,
                "data plane caller rejected: its certificate is shared"
            );
            return Ok(None);
        }

        let (device, record) = match self.resolve_device(&leaf_identity, chain).await? {
            Ok(resolved) => resolved,
            Err(reason) => {
                tracing::debug!(why = %reason, "data plane caller rejected");
                return Ok(None);
            },
        };

        let revocation_reason = self
            .revocation_reason(&device, &leaf_identity, chain)
            .map(|reason| reason.to_string());
        if let Some(reason) = revocation_reason.or(self.site_mismatch(&device, chain).await?) {
            tracing::debug!(%device, why = %reason, "data plane caller rejected");
            return Ok(None);
        }
        if !self.is_admitted(&device).await? {
            tracing::debug!(%device, "data plane caller is not registered");
            return Ok(None);
        }

        let caller = Authenticated::device(
            Credential::Certificate(&leaf_identity, None),
            device.clone(),
        );
        let policy = self.request_policy(&caller, record, source).await?;
        self.first_uses
            .add(&leaf_identity.certificate_id, chain, &device);
        Ok(policy.map(|policy| Caller {
            policy,
            principal: leaf_identity.certificate_id,
            device,
        }))
    }

    /// Authenticates each request. Returns `None` if the certificate is no longer valid or its
    /// device is not admitted. The chain, leaf first, was verified in the TLS handshake.
    pub fn identify<'a>(
        &'a self,
        source: Source<'a>,
    ) -> BoxFuture<'a, Result<Option<Caller>, Refused>> {
        Box::pin(self.authenticate_caller(source))
    }

    /// Whether a device CA or a bootstrap CA has signed a chain that is valid now.
    pub fn is_signed_by_ca(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.client_cas.verifies(chain, self.clock.wall())
    }

    /// Reads the type of a device from its shard owner.
    pub(crate) async fn registered_type(
        &self,
        device: &DeviceId,
    ) -> Result<Option<String>, Refused> {
        let registry = self.registry.get().ok_or(Refused::Stopping)?;
        let attributes = registry.attributes(device).await?;
        Ok(attributes.and_then(|attributes| attributes.device_type))
    }

    /// Whether the node accepts registered certificates. The TLS handshakes of its APIs then verify no chain.
    pub fn accepts_registered(&self) -> bool {
        self.listeners
            .values()
            .any(|listener_auth| listener_auth.auth_method == AuthMethod::RegisteredCertificate)
    }

    /// Authenticates an unsigned request to the AWS data plane, by its certificate or by the authorizer that it names.
    pub fn identify_for_aws<'a>(
        &'a self,
        source: Source<'a>,
        request: &'a Parts,
    ) -> BoxFuture<'a, Result<Option<PolicyCaller>, Refused>> {
        Box::pin(async move {
            if !self.confirm().await {
                return Err(Refused::Unavailable);
            }

            let placeholder_client = ClientId::parse(NO_CLIENT_ID).expect("a valid client ID");
            if source.chain.is_empty() {
                let attempt = Attempt::from_https(request, source.address);
                let grant = match self.authorizers.authorize(&attempt, None).await {
                    Ok(grant) => grant,
                    Err(error) if error.is_busy() => return Err(Refused::Overloaded),
                    Err(_) => return Ok(None),
                };
                let caller = Authenticated::app(Credential::Authorizer(&grant), placeholder_client);
                let policy = self.request_policy(&caller, None, source).await?;
                return Ok(policy.map(|policy| PolicyCaller {
                    device: None,
                    policy,
                }));
            }

            let trust = if self.accepts_registered() {
                self.resolve_trust(source.chain, &placeholder_client)
                    .await?
            } else {
                Trust::Ca
            };
            match trust {
                Trust::Ca => Ok(self.identify(source).await?.map(PolicyCaller::from)),
                Trust::Rejected(reason) => {
                    tracing::debug!(why = reason, "data plane caller rejected");
                    Ok(None)
                },
                Trust::Record(registration) => {
                    let device = registration.record.device.clone();
                    let caller = registration
                        .authenticated(device.clone().map_or(placeholder_client, ClientId::from));
                    let policy = self
                        .request_policy(&caller, Some(registration.record.clone()), source)
                        .await?;
                    Ok(policy.map(|policy| PolicyCaller { device, policy }))
                },
            }
        })
    }
}
