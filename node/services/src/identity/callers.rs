//! Authenticates each HTTPS request of a device by its certificate.

use hyper::http::request::Parts;
use umbel_actors::{Refused, ports::BoxFuture};
use umbel_core::{ids::ClientId, policy::Context};
use umbel_mqtt::authenticate::AuthError;

use super::{
    AccessControl, AuthMethod, Source, device_context,
    registered::{Trust, registered_context},
};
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
        let bearer = match self.authorities.validate(chain, self.clock.wall()) {
            Ok(valid) => valid.bearer,
            Err((bearer, why)) => {
                let bearer = bearer.map(|bearer| bearer.common_name);
                tracing::debug!(bearer, %why, "data plane caller rejected");
                return Ok(None);
            },
        };
        if self.profile_for_shared_certificate(&bearer).is_some() {
            tracing::debug!(
                bearer = bearer.common_name,
                "data plane caller rejected: its certificate is shared"
            );
            return Ok(None);
        }
        let (device, row) = match self.resolve_device(&bearer, chain).await? {
            Ok(found) => found,
            Err(why) => {
                tracing::debug!(%why, "data plane caller rejected");
                return Ok(None);
            },
        };
        let revoked = self
            .revocation_reason(&device, &bearer, chain)
            .map(|why| why.to_string());
        if let Some(why) = revoked.or(self.site_mismatch(&device, chain).await?) {
            tracing::debug!(%device, %why, "data plane caller rejected");
            return Ok(None);
        }
        if !self.is_admitted(&device).await? {
            tracing::debug!(%device, "data plane caller is not registered");
            return Ok(None);
        }
        let policy = self.effective_policy(&device, &bearer, row, true).await?;
        self.record_use(&bearer);
        self.first_uses.add(&bearer.certificate_id, chain, &device);
        Ok(Some(Caller {
            policy: self
                .resolve_variables(
                    policy.compile(&device_context(&device, &bearer)),
                    source,
                    None,
                )
                .await?,
            principal: bearer.certificate_id,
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

    /// Whether the AWS API accepts registered certificates. Its TLS handshake then verifies no chain.
    pub fn accepts_registered(&self) -> bool {
        self.rules
            .values()
            .any(|rule| rule.identity == AuthMethod::RegisteredCertificate)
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
            let no_client = ClientId::parse(NO_CLIENT_ID).expect("a valid client ID");
            let (device, policy) = if source.chain.is_empty() {
                match self
                    .authorizers
                    .authorize(&Attempt::from_https(request, source.address), None)
                    .await
                {
                    Ok(grant) => (
                        None,
                        self.granted_policy(&grant)
                            .compile(&Context::new(no_client)),
                    ),
                    Err(AuthError::Busy) => return Err(Refused::Overloaded),
                    Err(_) => return Ok(None),
                }
            } else {
                let trust = if self.accepts_registered() {
                    self.trust(source.chain, true).await?
                } else {
                    Trust::Ca
                };
                match trust {
                    Trust::Ca => return Ok(self.identify(source).await?.map(PolicyCaller::from)),
                    Trust::Rejected(why) => {
                        tracing::debug!(why, "data plane caller rejected");
                        return Ok(None);
                    },
                    Trust::Record(_, thing, policy) => {
                        let client = thing.clone().map_or(no_client, ClientId::from);
                        (
                            thing.clone(),
                            policy.compile(&registered_context(client, thing)),
                        )
                    },
                }
            };
            Ok(Some(PolicyCaller {
                device,
                policy: self.resolve_variables(policy, source, None).await?,
            }))
        })
    }
}
