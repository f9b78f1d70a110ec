//! Authentication and authorization for all listeners.
//!
//! MQTT (also over WebSocket) authenticates each CONNECT, and the AWS data plane each request. A
//! resumed TLS session does not skip authentication. An open connection can lose its permissions in
//! these ways:
//!
//! * The certificate expires: [`Identity::expires_at`] closes the MQTT connection, and the next
//!   HTTPS request is rejected.
//! * The certificate is [`revoked`]: its connections close immediately.
//! * Its CA is no longer trusted: its MQTT connections are reauthorized, and requests
//!   are always checked.
//! * The device is deleted, changes its groups, or is detached from the certificate: see [`recheck`].
//! * A policy is attached or detached: nodes notify each other and reauthorize the certificate's
//!   connections.
//! * A policy changes in the catalog: connections continue under the new policy, or close if it
//!   forbids them.
//!
//! Policy files are read at startup. Client ID ownership is decided from the session record: see
//! `umbel_core::device::ClientIdProof`. This module also authenticates devices that call the API
//! over HTTPS. Users and API tokens are handled by [`crate::users`].

mod attached_policies;
mod authenticator;
mod ca_scope;
mod callers;
mod claim;
mod deleted_users;
mod dependencies;
mod end_users;
mod external;
mod first_use;
mod groups;
mod jit;
mod outcome;
mod permissions;
mod policy_cache;
mod profiles;
pub(crate) mod recheck;
mod registered;
mod registry;
mod revoked;
mod settings;
mod signed;
mod stored_sessions;
#[cfg(test)]
mod tests;
mod trust_store;
mod usage;
mod variables;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
};

use rustls::pki_types::CertificateDer;
use umbel_actors::{AccessChange, ports::Clock};
use umbel_cluster::meta::Freshness;
use umbel_core::{
    catalog::{self, Catalog},
    device::{Admission, ClientIdProof, Kind, ListenerProofs},
    ids::ClientId,
};
use umbel_mqtt::authenticate::{AuthError, Credentials, Denied, Identity};
use umbel_pki::CertificateIdentity;

use self::{
    attached_policies::AttachedPolicyCache,
    dependencies::Dependency,
    first_use::FirstUses,
    groups::MembershipCache,
    permissions::{Authenticated, Credential},
    policy_cache::PolicyResolver,
    profiles::ActiveProfiles,
    registry::Registry,
    trust_store::ValidCertificate,
    usage::CertificateUses,
};
pub use self::{
    attached_policies::Attachment,
    claim::Claimant,
    jit::{JitOutcome, JitProvisioner, JitRequest},
    recheck::start_rechecks,
    revoked::RevocationList,
    settings::{AuthMethod, IdentitySettings, ListenerAuth, StaticUser, UserPolicy},
    trust_store::{ClientCaStore, InvalidCertificate},
    variables::Source,
};
use crate::{
    access::RateLimiter,
    authorizers::Authorizers,
    customers::LiveScopes,
    users::{Gatekeeper, PasswordChecker, PasswordError},
};

/// Authenticates and authorizes MQTT clients, and devices that use HTTPS.
pub struct AccessControl {
    listeners: BTreeMap<String, ListenerAuth>,
    client_cas: ClientCaStore,
    policies: PolicyResolver,
    profiles: ActiveProfiles,
    password_checker: Arc<PasswordChecker>,
    rechecks: recheck::Rechecks,
    /// Device and certificate lookup, queried only when necessary.
    registry: OnceLock<Arc<dyn Registry>>,
    /// Revocation list for otherwise valid certificates.
    revocations: OnceLock<Arc<dyn RevocationList>>,
    /// Tracks whether the catalog and the revocation list are current.
    freshness: OnceLock<Arc<Freshness>>,
    /// Provisions unknown devices just in time.
    jit_provisioner: OnceLock<Arc<dyn JitProvisioner>>,
    /// Recently used certificates.
    uses: CertificateUses,
    first_uses: FirstUses,
    /// Cache of the policies attached to certificates.
    attached_policies: AttachedPolicyCache,
    memberships: MembershipCache,
    lookups: registered::Lookups,
    authorizers: Authorizers,
    pub(crate) live_scopes: Arc<LiveScopes>,
    /// Counts the persistent sessions that end users start.
    new_sessions: RateLimiter,
    gatekeeper: OnceLock<Weak<dyn Gatekeeper>>,
    admission: Admission,
    clock: Arc<dyn Clock>,
}

impl AccessControl {
    /// Creates access control from the configuration. No certificate is trusted until
    /// [`Self::client_ca_store`] is populated.
    pub fn new(
        settings: IdentitySettings,
        clock: Arc<dyn Clock>,
        password_checker: Arc<PasswordChecker>,
    ) -> Self {
        let policies = PolicyResolver::new(&settings);
        Self {
            listeners: settings.listeners,
            client_cas: ClientCaStore::default(),
            policies,
            profiles: ActiveProfiles::default(),
            password_checker,
            rechecks: recheck::Rechecks::default(),
            registry: OnceLock::new(),
            revocations: OnceLock::new(),
            freshness: OnceLock::new(),
            jit_provisioner: OnceLock::new(),
            uses: CertificateUses::default(),
            first_uses: FirstUses::default(),
            attached_policies: AttachedPolicyCache::default(),
            memberships: MembershipCache::default(),
            lookups: registered::Lookups::default(),
            authorizers: Authorizers::new(Arc::clone(&clock)),
            live_scopes: Arc::default(),
            new_sessions: end_users::new_session_limiter(),
            gatekeeper: OnceLock::new(),
            admission: settings.admission,
            clock,
        }
    }

    /// Sets the device registry. Later calls are ignored.
    pub fn set_registry(&self, registry: Arc<dyn Registry>) {
        if self.registry.set(registry).is_err() {
            tracing::warn!("a registry is already attached");
        }
    }

    /// Returns a handle to the trusted client CAs, through which a reload replaces them.
    pub fn client_ca_store(&self) -> ClientCaStore {
        self.client_cas.clone()
    }

    pub const fn authorizers(&self) -> &Authorizers {
        &self.authorizers
    }

    /// Returns the certificates that recently authenticated a client.
    pub(crate) const fn uses(&self) -> &CertificateUses {
        &self.uses
    }

    fn record_use(&self, leaf_identity: &CertificateIdentity) {
        if let Ok(id) = leaf_identity.certificate_id.parse() {
            self.uses.add(id, self.clock.wall());
        }
    }

    /// Applies the catalog's policies, profiles and users. [`Self::apply_changes`] then updates the open connections.
    pub fn apply_catalog(&self, catalog: &Catalog) {
        let invalidations = self.client_cas.invalidations();
        let had_group_policies = self.policies.has_group_policies();
        self.policies.apply_catalog(catalog, invalidations);
        if !self.policies.has_group_policies() {
            self.memberships.clear();
        } else if !had_group_policies {
            // The open connections have not read their groups.
            self.receive_change(AccessChange::All);
        }

        if self.profiles.apply_catalog(catalog) {
            invalidations.add(Dependency::Profiles);
        }
        for name in self.authorizers.apply_catalog(catalog) {
            invalidations.add(Dependency::Resource(
                catalog::Kind::Authorizer,
                name.as_str(),
            ));
        }
    }

    async fn authenticate(&self, credentials: Credentials<'_>) -> Result<Identity, AuthError> {
        let client = ClientId::parse(credentials.client_id).map_err(|_bad| AuthError::ClientId)?;
        let listener_auth = self
            .listeners
            .get(credentials.listener.as_str())
            .ok_or(AuthError::NotAuthorized)?;

        if !self.confirm().await {
            return Err(AuthError::Busy);
        }
        if is_unproven(listener_auth.auth_method)
            && !credentials.address.to_canonical().is_loopback()
        {
            // The listener is bound to loopback, but a local load balancer can proxy remote
            // clients.
            let reason = "anonymous clients may connect from this machine only";
            return Err(denied(client, Kind::App, "anonymous", reason));
        }

        match listener_auth.auth_method {
            AuthMethod::Certificate => self.authenticate_certificate(client, credentials).await,
            AuthMethod::SharedCertificate => {
                self.authenticate_fleet_certificate(
                    client,
                    credentials,
                    &listener_auth.shared_names,
                )
                .await
            },
            AuthMethod::ClientId => {
                let device = client.as_device().ok_or(AuthError::ClientId)?;
                self.identity(Authenticated::device(Credential::ClientId, device), None)
                    .await
            },
            AuthMethod::RegisteredCertificate if credentials.certificates.is_some() => {
                Box::pin(self.authenticate_registered(client, credentials)).await
            },
            AuthMethod::RegisteredCertificate | AuthMethod::Authorizer => {
                Box::pin(self.authenticate_external(
                    client,
                    credentials,
                    listener_auth.authorizer.as_ref(),
                ))
                .await
            },
            AuthMethod::Password => self.authenticate_password(client, credentials).await,
            AuthMethod::Anonymous => {
                // A valid device ID counts as a device, so that `mosquitto_pub -i camera-1` appears in the registry.
                let anonymous = Authenticated {
                    credential: Credential::Anonymous,
                    device: client.as_device(),
                    client,
                };
                self.identity(anonymous, None).await
            },
        }
    }

    /// Validates the presented certificate at the current time.
    fn validate_certificate(
        &self,
        client: &ClientId,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> Result<ValidCertificate, AuthError> {
        let result = self
            .client_cas
            .validate(chain.unwrap_or_default(), self.clock.wall());
        result.map_err(|(leaf_identity, error)| {
            let principal = leaf_identity.map(|leaf_identity| leaf_identity.certificate_id);
            let principal = principal.unwrap_or_else(|| "no certificate".to_owned());
            denied(client.clone(), Kind::App, &principal, &error.to_string())
        })
    }

    /// Authenticates a per-device certificate.
    ///
    /// The common name is the device ID and the only permitted client ID. A client that lets the
    /// server assign an ID gets this one. Other claims, such as the `?SDK=…` user name of the AWS
    /// SDKs, are ignored. If the common name is not a device ID, the certificate record must name
    /// the device.
    async fn authenticate_certificate(
        &self,
        client: ClientId,
        credentials: Credentials<'_>,
    ) -> Result<Identity, AuthError> {
        let certificate = match self.validate_certificate(&client, credentials.certificates) {
            Ok(certificate) => certificate,
            Err(error) => {
                let claim_identity =
                    Box::pin(self.authenticate_bootstrap(&client, credentials.certificates)).await;
                return claim_identity
                    .ok_or_else(|| self.reject_claim(&client, credentials).unwrap_or(error));
            },
        };
        if let Some(profile) = self.profile_for_shared_certificate(&certificate.leaf_identity) {
            return Box::pin(self.authenticate_shared_certificate(
                &profile,
                client,
                credentials,
                certificate,
            ))
            .await;
        }

        let ValidCertificate {
            leaf_identity,
            expires_at,
        } = certificate;
        let chain = credentials.certificates.unwrap_or_default();
        let resolved = self.resolve_device(&leaf_identity, chain).await;
        let is_attached = !matches!(resolved, Ok(Ok((_, None))));
        let (device, record) = match resolved {
            Ok(Ok((device, Some(record)))) if record.device_deleted_at.is_some() => {
                self.restore_deleted_device(&client, &leaf_identity, credentials)
                    .await;
                (device, None)
            },
            Ok(Ok(device_and_record)) => device_and_record,
            Ok(Err(reason)) => (
                self.provision_jit(&client, &leaf_identity, credentials, reason)
                    .await?,
                None,
            ),
            Err(_unreachable) => return Err(AuthError::Busy),
        };

        if let Some(profile) = self.profile_for_device(&device) {
            let certificate = ValidCertificate {
                leaf_identity,
                expires_at,
            };
            return Box::pin(self.authenticate_profile_device(
                &profile,
                device,
                record,
                client,
                credentials,
                certificate,
            ))
            .await
            .map(|identity| Identity {
                is_attached,
                ..identity
            });
        }

        let is_generated_id = credentials.is_id_assigned || is_sdk_generated_id(client.as_str());
        if !is_generated_id && client.as_str() != device.as_str() {
            let reason = format!(
                "the certificate belongs to {device}: connect with this client id or with an empty one"
            );
            return Err(denied(
                client,
                Kind::App,
                &leaf_identity.certificate_id,
                &reason,
            ));
        }
        self.check_revocation_and_site(&client, &device, &leaf_identity, credentials)
            .await?;

        let device = Authenticated::device(Credential::Certificate(&leaf_identity, None), device);
        Ok(Identity {
            expires_at: Some(expires_at),
            is_attached,
            ..self.identity(device, record).await?
        })
    }

    /// Authenticates a certificate that many devices share. The client ID identifies the device.
    /// Other certificates from the same CA belong to one device each and are rejected.
    async fn authenticate_fleet_certificate(
        &self,
        client: ClientId,
        credentials: Credentials<'_>,
        shared_names: &[String],
    ) -> Result<Identity, AuthError> {
        let ValidCertificate {
            leaf_identity,
            expires_at,
        } = self.validate_certificate(&client, credentials.certificates)?;
        if !shared_names.contains(&leaf_identity.common_name) {
            let reason = "the certificate is not one of this listener's shared certificates";
            return Err(denied(
                client,
                Kind::App,
                &leaf_identity.certificate_id,
                reason,
            ));
        }

        if let Some(profile) = self.profile_for_shared_certificate(&leaf_identity) {
            let certificate = ValidCertificate {
                leaf_identity,
                expires_at,
            };
            return Box::pin(self.authenticate_shared_certificate(
                &profile,
                client,
                credentials,
                certificate,
            ))
            .await;
        }

        let device = client.as_device().ok_or(AuthError::ClientId)?;
        self.check_revocation_and_site(&client, &device, &leaf_identity, credentials)
            .await?;
        let device = Authenticated::device(Credential::Certificate(&leaf_identity, None), device);
        Ok(Identity {
            expires_at: Some(expires_at),
            ..self.identity(device, None).await?
        })
    }

    async fn authenticate_password(
        &self,
        client: ClientId,
        credentials: Credentials<'_>,
    ) -> Result<Identity, AuthError> {
        let (Some(user), Some(password)) = (credentials.username, credentials.password) else {
            return Err(AuthError::BadCredentials);
        };

        let account = self.policies.account(user);
        let hash = account
            .as_ref()
            .and_then(|account| account.password_hash.as_deref());
        let check = self
            .password_checker
            .check(user, hash, password.into(), credentials.address);
        check.await.map_err(|error| match error {
            PasswordError::Wrong => AuthError::BadCredentials,
            PasswordError::Busy => AuthError::Busy,
            PasswordError::Throttled(retry_after) => AuthError::Throttled(retry_after),
        })?;

        // The password may have been replaced during the check.
        if self
            .policies
            .account(user)
            .and_then(|account| account.password_hash)
            .as_deref()
            != hash
        {
            return Err(AuthError::BadCredentials);
        }

        let cleanup = Box::pin(self.end_session_of_deleted_user(&client)).await;
        cleanup.map_err(|_unavailable| AuthError::Busy)?;

        let fingerprint = hash.map(permissions::password_fingerprint);
        let credential = Credential::Password {
            user,
            fingerprint: fingerprint.as_deref(),
        };
        let identity = self
            .identity(Authenticated::app(credential, client), None)
            .await?;
        Ok(Identity {
            claim: account.map_or_default(|account| account.claim),
            ..identity
        })
    }
}

/// Detects the client ID that the MQTT 5 client of the AWS SDKs generates by default: `gen` and 32
/// hex digits. That client accepts a server-assigned ID instead.
fn is_sdk_generated_id(client: &str) -> bool {
    client
        .strip_prefix("gen")
        .is_some_and(|rest| rest.len() == 32 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn denied(client: ClientId, kind: Kind, principal: &str, reason: &str) -> AuthError {
    AuthError::Denied(Box::new(Denied {
        client,
        kind,
        principal: principal.to_owned(),
        reason: reason.to_owned(),
    }))
}

const fn is_unproven(method: AuthMethod) -> bool {
    matches!(client_id_proof(method), Some(ClientIdProof::Claim))
}

/// Returns the proof of client ID ownership that an authentication method provides, or `None` if it
/// depends on whether the client is a device or an app.
const fn client_id_proof(method: AuthMethod) -> Option<ClientIdProof> {
    Some(match method {
        AuthMethod::RegisteredCertificate | AuthMethod::Authorizer => return None,
        AuthMethod::Certificate => ClientIdProof::Own,
        AuthMethod::SharedCertificate => ClientIdProof::Fleet,
        AuthMethod::Password => ClientIdProof::Account,
        AuthMethod::ClientId | AuthMethod::Anonymous => ClientIdProof::Claim,
    })
}

/// Returns the proof level of each listener, for deciding client ID ownership.
pub fn proofs(settings: &IdentitySettings) -> ListenerProofs {
    let listeners = settings.listeners.iter();
    let proofs = listeners.filter_map(|(name, listener)| {
        Some((name.clone(), client_id_proof(listener.auth_method)?))
    });
    Arc::new(proofs.collect())
}
