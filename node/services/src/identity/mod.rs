//! Authentication and authorization: one place decides who may connect and what it may do, for every door.
//!
//! MQTT (also over WebSocket) asks at each CONNECT, the AWS data plane at each request. A TLS session that resumes counts
//! for nothing by itself. What ends a right while a connection lives:
//!
//! * the certificate ends: [`Identity::until`] ends an MQTT connection, the next HTTPS request is refused;
//! * it is revoked: [`revoked`] says who is refused although the certificate is valid, and connections end at once;
//! * its authority is not trusted any more: MQTT connections are judged again after each reload, requests always are;
//! * the device is deleted, and only listed ones are admitted: its session goes with its record, requests are refused;
//! * another policy is [attached] to the certificate, or one is detached: nodes tell each other, and judge who is connected with it;
//! * the policy changes: files are read at start; when the catalog changes, open connections go on under what it says then, or
//!   end if they may not be there any more.
//!
//! Who owns a name that several clients want is decided with the session's record: `umbel_core::device::Proof`. Devices that call
//! our API over HTTPS are identified here, too; people and programs by [`crate::users`].

mod attached_policies;
mod authenticator;
mod ca_scope;
mod callers;
mod claim;
mod first_use;
mod groups;
mod jit;
mod outcome;
mod policy_cache;
mod profiles;
mod registry;
mod revoked;
mod settings;
mod stored_sessions;
#[cfg(test)]
mod tests;
mod trust_store;
mod usage;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use rustls::pki_types::CertificateDer;
use umbel_actors::ports::Clock;
use umbel_cluster::meta::Freshness;
use umbel_core::{
    catalog::Catalog,
    certificates::Certificate,
    device::{Admission, Kind, Proof, Proofs},
    ids::{ClientId, DeviceId},
    policy::{Context, Policy},
};
use umbel_mqtt::authenticate::{AuthError, Credentials, Denied, Identity};
use umbel_pki::Bearer;

use self::{
    attached_policies::Attached, first_use::FirstUses, groups::Members, policy_cache::Rulebook,
    profiles::Applied, registry::Registry, trust_store::Valid, usage::Uses,
};
pub use self::{
    attached_policies::Attachment,
    claim::Claimant,
    jit::{Newcomer, Received, Reception},
    revoked::RevocationList,
    settings::{AuthMethod, IdentitySettings, ListenerAuth, StaticUser, UserPolicy},
    trust_store::{Authorities, Invalid},
};
use crate::users::{PasswordChecks, PasswordError};

/// Policy variable that holds the common name of the client's certificate.
const COMMON_NAME: &str = "iot:Certificate.Subject.CommonName";

/// See the module.
pub struct AccessControl {
    rules: BTreeMap<String, ListenerAuth>,
    authorities: Authorities,
    policies: Rulebook,
    profiles: Applied,
    checks: Arc<PasswordChecks>,
    open: Policy,
    /// Who knows devices and certificates; asked only if it matters.
    registry: OnceLock<Arc<dyn Registry>>,
    /// Who is refused although the certificate is valid.
    revoked: OnceLock<Arc<dyn RevocationList>>,
    /// Whether the catalog and the revocation list are current.
    freshness: OnceLock<Arc<Freshness>>,
    /// Who receives devices that nobody knows.
    reception: OnceLock<Arc<dyn Reception>>,
    /// Which certificates let somebody in.
    uses: Uses,
    first_uses: FirstUses,
    /// Which policies they have.
    attached: Attached,
    members: Members,
    admission: Admission,
    clock: Arc<dyn Clock>,
}

impl AccessControl {
    /// From the configuration. Nobody's certificate is trusted before there are [`Self::authorities`].
    pub fn new(
        settings: IdentitySettings,
        clock: Arc<dyn Clock>,
        checks: Arc<PasswordChecks>,
    ) -> Self {
        let policies = Rulebook::new(&settings);
        Self {
            rules: settings.listeners,
            authorities: Authorities::default(),
            policies,
            profiles: Applied::default(),
            checks,
            open: Policy::open(),
            registry: OnceLock::new(),
            revoked: OnceLock::new(),
            freshness: OnceLock::new(),
            reception: OnceLock::new(),
            uses: Uses::default(),
            first_uses: FirstUses::default(),
            attached: Attached::default(),
            members: Members::default(),
            admission: settings.admission,
            clock,
        }
    }

    /// Says who knows the devices. Only the first call counts.
    pub fn attach(&self, registry: Arc<dyn Registry>) {
        if self.registry.set(registry).is_err() {
            tracing::warn!("a registry is already attached");
        }
    }

    /// The authorities of client certificates, to be replaced when they are read again.
    pub fn authorities(&self) -> Authorities {
        self.authorities.clone()
    }

    /// Which certificates let somebody in lately.
    pub(crate) const fn uses(&self) -> &Uses {
        &self.uses
    }

    fn note_use(&self, bearer: &Bearer) {
        if let Ok(id) = bearer.certificate_id.parse() {
            self.uses.add(id, self.clock.wall());
        }
    }

    /// Takes in what the catalog says of policies, profiles and people; whether open connections are to be judged again.
    pub fn adopt(&self, catalog: &Catalog) -> bool {
        self.policies.adopt(catalog) | self.profiles.adopt(catalog)
    }

    async fn judge(&self, shown: Credentials<'_>) -> Result<Identity, AuthError> {
        let client = ClientId::parse(shown.client_id).map_err(|_bad| AuthError::ClientId)?;
        let rule = self
            .rules
            .get(shown.listener.as_str())
            .ok_or(AuthError::NotAuthorized)?;
        if !self.confirm().await {
            return Err(AuthError::Busy);
        }
        if is_unproven(rule.identity) && !shown.address.to_canonical().is_loopback() {
            // The listener is reached from this machine only, but a balancer on it speaks for others.
            let why = "anonymous clients may connect from this machine only";
            return Err(denied(client, Kind::App, "anonymous", why));
        }
        match rule.identity {
            AuthMethod::Certificate => self.by_certificate(client, shown).await,
            AuthMethod::SharedCertificate => self.by_fleet(client, shown, &rule.shared).await,
            AuthMethod::ClientId => self.by_claim(client),
            AuthMethod::Password => self.by_password(client, shown).await,
            AuthMethod::Anonymous => Ok(self.by_nothing(client)),
        }
    }

    /// The certificate that was shown, if it is good now.
    fn certificate(
        &self,
        client: &ClientId,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> Result<Valid, AuthError> {
        let judged = self
            .authorities
            .judge(chain.unwrap_or_default(), self.clock.wall());
        judged.map_err(|(bearer, why)| {
            let who = bearer.map(|bearer| bearer.certificate_id);
            let who = who.unwrap_or_else(|| "no certificate".to_owned());
            denied(client.clone(), Kind::App, &who, &why.to_string())
        })
    }

    /// The certificate's common name is the device and the only client id: a client that leaves its id to the server gets
    /// that one. Anything else the client claims, such as the `?SDK=…` user name of the AWS SDKs, counts for nothing. Whose a
    /// certificate is that names no device has to be known of it.
    async fn by_certificate(
        &self,
        client: ClientId,
        shown: Credentials<'_>,
    ) -> Result<Identity, AuthError> {
        let valid = match self.certificate(&client, shown.certificates) {
            Ok(valid) => valid,
            Err(refused) => {
                let claim = self.by_bootstrap(&client, shown.certificates);
                return claim.ok_or_else(|| self.refuse_claim(&client, shown).unwrap_or(refused));
            },
        };
        if let Some(profile) = self.profile_sharing(&valid.bearer) {
            return Box::pin(self.by_shared_certificate(&profile, client, shown, valid)).await;
        }
        let Valid { bearer, until } = valid;
        let chain = shown.certificates.unwrap_or_default();
        let (device, row) = match self.device_of(&bearer, chain).await {
            Ok(Ok(found)) => found,
            Ok(Err(why)) => (self.receive(&client, &bearer, shown, why).await?, None),
            Err(_unreachable) => return Err(AuthError::Busy),
        };
        if let Some(profile) = self.profile_naming(&device) {
            let valid = Valid { bearer, until };
            return Box::pin(self.by_own_certificate(
                &profile,
                (device, row),
                client,
                shown,
                valid,
            ))
            .await;
        }
        let is_left_to_us = shown.is_assigned || is_made_up(client.as_str());
        if !is_left_to_us && client.as_str() != device.as_str() {
            let why = format!(
                "the certificate belongs to {device}: connect with this client id or with an empty one"
            );
            return Err(denied(client, Kind::App, &bearer.certificate_id, &why));
        }
        self.check_bearer(&client, &device, &bearer, shown).await?;
        self.device(device, row, bearer, until).await
    }

    /// Many devices share one certificate; the client id is the device. Another certificate of the same authority is
    /// one device's: it does not speak for all.
    async fn by_fleet(
        &self,
        client: ClientId,
        shown: Credentials<'_>,
        shared: &[String],
    ) -> Result<Identity, AuthError> {
        let Valid { bearer, until } = self.certificate(&client, shown.certificates)?;
        if !shared.contains(&bearer.common_name) {
            let why = "the certificate is not one of this listener's shared certificates";
            return Err(denied(client, Kind::App, &bearer.certificate_id, why));
        }
        if let Some(profile) = self.profile_sharing(&bearer) {
            let valid = Valid { bearer, until };
            return Box::pin(self.by_shared_certificate(&profile, client, shown, valid)).await;
        }
        let device = client.as_device().ok_or(AuthError::ClientId)?;
        self.check_bearer(&client, &device, &bearer, shown).await?;
        self.device(device, None, bearer, until).await
    }

    /// A device that showed a certificate. `row` is what is known of that, if somebody has asked already.
    async fn device(
        &self,
        device: DeviceId,
        row: Option<Certificate>,
        bearer: Bearer,
        until: umbel_core::time::Timestamp,
    ) -> Result<Identity, AuthError> {
        let policy = self.rules(&device, &bearer, row, false).await;
        let policy = policy.map_err(|_unreachable| AuthError::Busy)?;
        self.note_use(&bearer);
        Ok(Identity {
            kind: Kind::Device,
            policy: policy.compile(&device_context(&device, &bearer)),
            client: device.clone().into(),
            device: Some(device),
            principal: bearer.certificate_id,
            until: Some(until),
            profile: None,
        })
    }

    fn by_claim(&self, client: ClientId) -> Result<Identity, AuthError> {
        let device = client.as_device().ok_or(AuthError::ClientId)?;
        let mut context = Context::new(client.clone());
        context.thing = Some(device.clone());
        let policy = self.policies.device().compile(&context);
        let principal = client.as_str().to_owned();
        Ok(Identity {
            kind: Kind::Device,
            device: Some(device),
            principal,
            policy,
            client,
            until: None,
            profile: None,
        })
    }

    async fn by_password(
        &self,
        client: ClientId,
        shown: Credentials<'_>,
    ) -> Result<Identity, AuthError> {
        let (Some(user), Some(password)) = (shown.username, shown.password) else {
            return Err(AuthError::BadCredentials);
        };
        let account = self.policies.account(user);
        let hash = account
            .as_ref()
            .and_then(|account| account.password.as_deref());
        let checked = self
            .checks
            .check(user, hash, password.into(), shown.address);
        checked.await.map_err(|refused| match refused {
            PasswordError::Wrong => AuthError::BadCredentials,
            PasswordError::Busy => AuthError::Busy,
            PasswordError::TooSoon(left) => AuthError::TooSoon(left),
        })?;
        let Some(policy) = account.and_then(|account| account.policy) else {
            let why = "no role of this user has a policy for MQTT";
            return Err(denied(client, Kind::App, user, why));
        };
        let policy = policy.compile(&Context::new(client.clone()));
        let principal = user.to_owned();
        Ok(Identity {
            kind: Kind::App,
            device: None,
            principal,
            policy,
            client,
            until: None,
            profile: None,
        })
    }

    /// An id that can be a device's is taken for one, so that `mosquitto_pub -i camera-1` is seen in the registry;
    /// ids the server assigned cannot.
    fn by_nothing(&self, client: ClientId) -> Identity {
        let device = client.as_device();
        let mut context = Context::new(client.clone());
        context.thing.clone_from(&device);
        let kind = if device.is_some() {
            Kind::Device
        } else {
            Kind::App
        };
        let policy = self.open.compile(&context);
        Identity {
            kind,
            device,
            principal: "anonymous".to_owned(),
            policy,
            client,
            until: None,
            profile: None,
        }
    }
}

/// What the policy of a device that showed a certificate may refer to.
fn device_context(device: &DeviceId, bearer: &Bearer) -> Context {
    let mut context = Context::new(ClientId::from(device.clone()));
    context.thing = Some(device.clone());
    context
        .variables
        .insert(COMMON_NAME.to_owned(), bearer.common_name.clone());
    context
}

/// Whether a client id is one that the MQTT 5 client of the AWS SDKs makes up when its user gives none: `gen` and 32
/// hexadecimal digits. It takes the one that the server assigns instead.
fn is_made_up(client: &str) -> bool {
    client
        .strip_prefix("gen")
        .is_some_and(|rest| rest.len() == 32 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn denied(client: ClientId, kind: Kind, principal: &str, why: &str) -> AuthError {
    AuthError::Denied(Box::new(Denied {
        client,
        kind,
        principal: principal.to_owned(),
        why: why.to_owned(),
    }))
}

const fn is_unproven(identity: AuthMethod) -> bool {
    matches!(proof(identity), Proof::Claim)
}

/// What a listener has its clients prove about their names.
const fn proof(identity: AuthMethod) -> Proof {
    match identity {
        AuthMethod::Certificate => Proof::Own,
        AuthMethod::SharedCertificate => Proof::Fleet,
        AuthMethod::Password => Proof::Account,
        AuthMethod::ClientId | AuthMethod::Anonymous => Proof::Claim,
    }
}

/// The same for all listeners, for those who decide whose a name is.
pub fn proofs(settings: &IdentitySettings) -> Proofs {
    let listeners = settings.listeners.iter();
    let proofs = listeners.map(|(name, listener)| (name.clone(), proof(listener.identity)));
    Arc::new(proofs.collect())
}
