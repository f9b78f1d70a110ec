//! Turns an authenticated client into its permissions: at a connect, for an HTTPS request, and after each change.

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use umbel_actors::Refused;
use umbel_core::{
    certificates::Certificate,
    device::{IdClaim, Kind},
    ids::{ClientId, DeviceId, Name},
    policy::{Compiled, Context, Policy, SUBJECT_VARIABLE},
    profiles::Profile,
};
use umbel_mqtt::authenticate::{ANONYMOUS, AuthError, ConnectedClient, Identity, Reauthorization};
use umbel_pki::CertificateIdentity;

use super::{AccessControl, attached_policies::AttachedPolicies, denied, signed};
use crate::authorizers::Grant;

const COMMON_NAME: &str = "iot:Certificate.Subject.CommonName";

/// The result of every authentication method.
pub(super) struct Authenticated<'a> {
    pub(super) credential: Credential<'a>,
    /// The device that the client acts for, under any client ID.
    pub(super) device: Option<DeviceId>,
    pub(super) client: ClientId,
}

/// A verified credential. A new kind also needs a row in `tests/permissions/withdrawals`.
#[derive(Clone, Copy)]
pub(super) enum Credential<'a> {
    Anonymous,
    ClientId,
    Password {
        user: &'a str,
        /// See [`password_fingerprint`]. `None` for a stored session.
        fingerprint: Option<&'a str>,
    },
    Bootstrap(&'a CertificateIdentity),
    /// A certificate from a trusted CA, of one device or of a fleet.
    Certificate(&'a CertificateIdentity, Option<&'a Profile>),
    /// A certificate whose policies decide the client ID.
    Registered(&'a CertificateIdentity, Thing),
    Authorizer(&'a Grant),
    Token {
        name: &'a str,
        secret_hash: &'a str,
    },
}

/// The relation of a registered certificate to a thing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Thing {
    Attached,
    Unattached,
    /// See [`Context::is_detached`].
    Detached,
}

/// The parts of the certificate record and the device record that decide permissions.
#[derive(Default)]
pub(super) struct Records {
    attached_policies: AttachedPolicies,
    groups: Vec<Name>,
}

impl<'a> Authenticated<'a> {
    pub(super) const fn app(credential: Credential<'a>, client: ClientId) -> Self {
        Self {
            credential,
            device: None,
            client,
        }
    }

    /// A device under its own ID.
    pub(super) fn device(credential: Credential<'a>, device: DeviceId) -> Self {
        Self {
            credential,
            client: device.clone().into(),
            device: Some(device),
        }
    }

    pub(super) fn connected(credential: Credential<'a>, connection: ConnectedClient<'_>) -> Self {
        Self {
            credential,
            device: connection.device.cloned(),
            client: connection.client.clone(),
        }
    }

    fn kind(&self) -> Kind {
        match &self.device {
            Some(device) if device.as_str() == self.client.as_str() => Kind::Device,
            Some(_) | None => Kind::App,
        }
    }

    fn principal(&self) -> String {
        match self.credential {
            Credential::Anonymous => ANONYMOUS.to_owned(),
            Credential::ClientId => self.client.to_string(),
            Credential::Password { user, .. } => user.to_owned(),
            Credential::Bootstrap(leaf_identity)
            | Credential::Certificate(leaf_identity, _)
            | Credential::Registered(leaf_identity, _) => leaf_identity.certificate_id.clone(),
            Credential::Authorizer(grant) => grant.principal.clone(),
            Credential::Token { name, .. } => signed::principal(name),
        }
    }

    /// The certificate whose attached policies apply.
    const fn certificate(&self) -> Option<&'a CertificateIdentity> {
        if let Credential::Certificate(leaf_identity, _)
        | Credential::Registered(leaf_identity, _) = self.credential
        {
            Some(leaf_identity)
        } else {
            None
        }
    }

    /// The device whose groups apply. An anonymous client has all permissions under any ID.
    fn group_member(&self) -> Option<&DeviceId> {
        self.device
            .as_ref()
            .filter(|_| !matches!(self.credential, Credential::Anonymous))
    }

    fn context(&self) -> Context {
        let mut context = Context {
            thing: self.device.clone(),
            ..Context::new(self.client.clone())
        };
        let mut set_variable = |name: &str, value: &str| {
            context.variables.insert(name.to_owned(), value.to_owned());
        };

        match self.credential {
            Credential::Anonymous | Credential::ClientId | Credential::Bootstrap(_) => {},
            Credential::Password { user, fingerprint } => {
                set_variable(SUBJECT_VARIABLE, user);
                if let Some(fingerprint) = fingerprint {
                    context.resolved =
                        vec![(signed::SECRET_HASH.into(), vec![fingerprint.to_owned()])];
                }
            },
            Credential::Authorizer(grant) => {
                if let Some(subject) = &grant.subject {
                    set_variable(SUBJECT_VARIABLE, subject);
                }
            },
            Credential::Certificate(leaf_identity, profile) => {
                set_variable(COMMON_NAME, &leaf_identity.common_name);
                if let Some((profile, device)) = profile.zip(self.device.as_ref()) {
                    context.client = device.clone().into();
                    profile.bind_device_name(&mut context, device);
                }
            },
            Credential::Registered(_, thing) => {
                context.is_registered = true;
                context.is_detached = thing == Thing::Detached;
                context.thing.take_if(|_| thing != Thing::Attached);
            },
            Credential::Token { secret_hash, .. } => {
                context.resolved = vec![(signed::SECRET_HASH.into(), vec![secret_hash.to_owned()])];
            },
        }
        context
    }
}

/// Identifies the password that opened a connection. The connect may finish after that password was replaced.
pub(super) fn password_fingerprint(hash: &str) -> String {
    hex::encode(digest(&SHA256, hash.as_bytes()))
}

impl AccessControl {
    /// Returns the client's policy, or the reason why it has none.
    pub(super) fn permissions(
        &self,
        client: &Authenticated<'_>,
        records: &Records,
    ) -> Result<Arc<Compiled>, &'static str> {
        if let Credential::Password {
            user,
            fingerprint: Some(fingerprint),
        } = client.credential
        {
            let hash = self
                .policies
                .account(user)
                .and_then(|account| account.password_hash);
            if hash.is_none_or(|hash| password_fingerprint(&hash) != fingerprint) {
                return Err("the password of this user was replaced");
            }
        }
        if let Some(permissions) = self.end_user_permissions(client.credential) {
            let policy = self
                .live_scopes
                .policy(&permissions)
                .ok_or("the role of this end user has changed")?;
            return Ok(Compiled::for_end_user(policy, client.context()));
        }

        let attached = &records.attached_policies.names;
        let groups = &records.groups;
        let policies = &self.policies;
        let with_denials = |base: Policy| match policies.denials_of_groups(groups) {
            Some(denials) => self.profiles.union(&base, &denials),
            None => base,
        };

        let policy = match client.credential {
            Credential::Anonymous => Policy::open(),
            Credential::Bootstrap(_) => Policy::claim(),
            // The client chooses its device, so the groups must not allow it more.
            Credential::ClientId => with_denials(policies.default_device_policy()),
            Credential::Password { user, .. } => {
                let policy = policies.account(user).and_then(|account| account.policy);
                policy.ok_or("no role of this user has a policy for MQTT")?
            },
            Credential::Token { name, secret_hash } => self
                .token_policy(name, secret_hash)
                .ok_or(signed::NO_POLICY)?,
            Credential::Certificate(_, None) | Credential::Registered(_, Thing::Attached) => {
                policies.for_group_member(attached, groups)
            },
            Credential::Certificate(_, Some(profile)) => {
                self.profile_policy(profile, &policies.for_group_member(attached, groups))
            },
            Credential::Registered(..) if attached.is_empty() => Policy::deny_all(),
            Credential::Registered(..) => with_denials(policies.for_attachments(attached)),
            Credential::Authorizer(grant) => {
                let group_policy = policies
                    .policy_of_groups(groups)
                    .filter(|_| grant.has_group_allows);
                match (&grant.policy, group_policy) {
                    (Some(base), Some(group_policy)) => self.profiles.union(base, &group_policy),
                    (None, Some(group_policy)) => group_policy,
                    (Some(base), None) => with_denials(base.clone()),
                    (None, None) if grant.is_device => {
                        with_denials(policies.default_device_policy())
                    },
                    (None, None) => Policy::deny_all(),
                }
            },
        };

        Ok(records
            .attached_policies
            .add_inline(policy)
            .compile(&client.context()))
    }

    /// Reads the records that can matter. `certificate` is the certificate record, if already fetched.
    pub(super) async fn fetch_records(
        &self,
        client: &Authenticated<'_>,
        certificate: Option<Certificate>,
        is_http_request: bool,
    ) -> Result<Records, Refused> {
        let mut records = Records::default();
        if let Some(leaf_identity) = client.certificate() {
            records.attached_policies = self
                .policies_of(leaf_identity, certificate, is_http_request)
                .await?;
        }
        if let Some(device) = client.group_member() {
            records.groups = self.fetch_groups(device, is_http_request).await?;
        }
        Ok(records)
    }

    /// Builds the identity of a connecting client. The caller adds the expiry time and the claim.
    pub(super) async fn identity(
        &self,
        mut authenticated: Authenticated<'_>,
        certificate: Option<Certificate>,
    ) -> Result<Identity, AuthError> {
        let records = Box::pin(self.fetch_records(&authenticated, certificate, false)).await;
        let records = records.map_err(|_unreachable| AuthError::Busy)?;
        let kind = authenticated.kind();
        let principal = authenticated.principal();
        self.admit_end_user(&mut authenticated, &principal).await?;
        let policy = self
            .permissions(&authenticated, &records)
            .map_err(|reason| denied(authenticated.client.clone(), kind, &principal, reason))?;

        if let Some(leaf_identity) = authenticated.certificate() {
            self.record_use(leaf_identity);
        }
        Ok(Identity {
            kind,
            device: authenticated.device,
            principal,
            policy,
            client: authenticated.client,
            expires_at: None,
            profile: None,
            claim: IdClaim::Listener,
            is_attached: false,
        })
    }

    /// Returns the policy for one HTTPS request.
    pub(super) async fn request_policy(
        &self,
        client: &Authenticated<'_>,
        certificate: Option<Certificate>,
        source: super::Source<'_>,
    ) -> Result<Option<Arc<Compiled>>, Refused> {
        let records = self.fetch_records(client, certificate, true).await?;
        let Ok(policy) = self.permissions(client, &records) else {
            return Ok(None);
        };
        if let Some(leaf_identity) = client.certificate() {
            self.record_use(leaf_identity);
        }
        self.resolve_variables(policy, source, None).await.map(Some)
    }

    /// Returns the current policy of an open connection, from cached records.
    pub(super) fn cached_permissions(&self, client: &Authenticated<'_>) -> Reauthorization {
        let records = Records {
            attached_policies: client
                .certificate()
                .map_or_default(|leaf_identity| self.cached_policies(leaf_identity)),
            groups: client
                .group_member()
                .map_or_default(|device| self.memberships.get(device)),
        };
        self.permissions(client, &records)
            .map_or(Reauthorization::Revoked, Reauthorization::NewPolicy)
    }
}
