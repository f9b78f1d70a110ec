//! Clients that a profile's rule for certificates is about: devices that share a certificate, devices with client ids of their own
//! making, and further programs on them.
//!
//! A profile adds its topics to what the certificate may do. With a shared one that is nothing, unless policies were given to it or
//! to the device's groups: whoever has it can claim any name, and must not reach shadows and jobs by that.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::{Mutex, RwLock};
use rustls::pki_types::CertificateDer;
use umbel_core::{
    catalog::{self, Catalog},
    certificates::Certificate,
    device::Kind,
    ids::{ClientId, DeviceId, Name},
    policy::{Compiled, Policy},
    profiles::{Profile, Profiles, Role, is_further_client},
};
use umbel_mqtt::authenticate::{AuthError, ByProfile, Credentials, Identity, Standing};
use umbel_pki::Bearer;

use super::{AccessControl, denied, device_context, is_made_up, trust_store::Valid};

/// Different policies that are at hand together with that of a profile; others are put together for each connect.
const UNIONS_MAX: usize = 64;

/// The profiles in force.
#[derive(Default)]
pub(super) struct Applied {
    /// With their revisions.
    profiles: RwLock<(Vec<u64>, Arc<Profiles>)>,
    /// A certificate's policy, a profile's, and both as one.
    unions: Mutex<Vec<[Policy; 3]>>,
    /// Common names that were shared ones since the start: connections may be left when their profile is gone.
    were_shared: Mutex<BTreeSet<String>>,
}

impl Applied {
    pub(super) fn all(&self) -> Arc<Profiles> {
        Arc::clone(&self.profiles.read().1)
    }

    /// Takes in what the catalog says now; whether anything is different.
    pub(super) fn adopt(&self, catalog: &Catalog) -> bool {
        let all = catalog.list(catalog::Kind::Profile, None);
        let revisions: Vec<_> = all.map(|(_, profile)| profile.revision).collect();
        if revisions == self.profiles.read().0 {
            return false;
        }
        let profiles = catalog.profiles();
        let shared = profiles.iter().flat_map(|profile| profile.shared_names());
        self.were_shared.lock().extend(shared.map(str::to_owned));
        *self.profiles.write() = (revisions, Arc::new(profiles));
        true
    }

    /// Connections share the patterns of a policy, so each union is made once.
    fn union(&self, own: &Policy, profile: &Policy) -> Policy {
        let mut unions = self.unions.lock();
        if let Some([.., both]) = unions
            .iter()
            .find(|[one, other, _]| one.is(own) && other.is(profile))
        {
            return both.clone();
        }
        if unions.len() >= UNIONS_MAX {
            unions.remove(0);
        }
        let both = Policy::merge([own.clone(), profile.clone()]);
        unions.push([own.clone(), profile.clone(), both.clone()]);
        both
    }
}

impl AccessControl {
    /// The profile whose devices share this certificate.
    pub(super) fn profile_sharing(&self, bearer: &Bearer) -> Option<Arc<Profile>> {
        self.profiles.all().sharing(&bearer.common_name).cloned()
    }

    /// The profile of a device that has a certificate of its own.
    pub(super) fn profile_naming(&self, device: &DeviceId) -> Option<Arc<Profile>> {
        self.profiles.all().naming(device).cloned()
    }

    /// The client id names the device, which must not be known as something else.
    pub(super) async fn by_shared_certificate(
        &self,
        profile: &Profile,
        client: ClientId,
        shown: Credentials<'_>,
        Valid { bearer, until }: Valid,
    ) -> Result<Identity, AuthError> {
        let refused = |why: &str| denied(client.clone(), Kind::App, &bearer.certificate_id, why);
        let chain = shown.certificates.unwrap_or_default();
        if self.wants_record_of(chain) {
            let known = self.device_of(&bearer, chain).await;
            known
                .map_err(|_unreachable| AuthError::Busy)?
                .map_err(|why| refused(&why))?;
        }
        let claimed = profile
            .claimed(client.as_str())
            .ok()
            .filter(|_| !shown.is_assigned);
        let device = claimed.ok_or(AuthError::ClientId)?;
        self.check_bearer(&client, &device, &bearer, shown).await?;
        let registry = self.registry.get().ok_or(AuthError::Busy)?;
        let is_foreign = registry.is_foreign(profile, &device).await;
        if is_foreign.map_err(|_unreachable| AuthError::Busy)? {
            let name = &profile.name;
            let why = format!(
                "{device} is known as a device of another kind; if that is wrong, give it the attribute `profile: {name}`"
            );
            return Err(refused(&why));
        }
        let own = self.rules(&device, &bearer, None, false).await;
        let own = own.map_err(|_unreachable| AuthError::Busy)?;
        self.note_use(&bearer);
        Ok(Identity {
            kind: Kind::Device,
            policy: self.under(profile, &own, &device, &bearer),
            client: device.clone().into(),
            device: Some(device),
            principal: bearer.certificate_id,
            until: Some(until),
            profile: Some(ByProfile {
                name: profile.name.clone(),
                is_shared: true,
                is_sure: true,
            }),
        })
    }

    /// The certificate names the device, and the client id says whether this is it or a further program on it.
    pub(super) async fn by_own_certificate(
        &self,
        profile: &Profile,
        (device, row): (DeviceId, Option<Certificate>),
        client: ClientId,
        shown: Credentials<'_>,
        Valid { bearer, until }: Valid,
    ) -> Result<Identity, AuthError> {
        let refused = |why: &str| denied(client.clone(), Kind::App, &bearer.certificate_id, why);
        let is_assigned = shown.is_assigned || is_made_up(client.as_str());
        let further = match profile.role(&device, &client, is_assigned) {
            Role::Device => None,
            Role::Further(name) => Some(name),
            Role::Refused(forms) => {
                return Err(refused(&format!(
                    "the certificate belongs to {device}: connect as {forms}"
                )));
            },
        };
        self.check_bearer(&client, &device, &bearer, shown).await?;
        // The record of the device, which admits the device itself, does not hear of this one.
        if further.is_some()
            && !self
                .is_admitted(&device)
                .await
                .map_err(|_unreachable| AuthError::Busy)?
        {
            return Err(refused("the device is not listed"));
        }
        let own = self.rules(&device, &bearer, row, false).await;
        let own = own.map_err(|_unreachable| AuthError::Busy)?;
        self.note_use(&bearer);
        Ok(Identity {
            kind: if further.is_some() {
                Kind::App
            } else {
                Kind::Device
            },
            policy: self.under(profile, &own, &device, &bearer),
            profile: Some(ByProfile {
                name: profile.name.clone(),
                is_shared: false,
                // Any device may happen to have such a name, but not such a client id.
                is_sure: !is_assigned && client.as_str() != device.as_str(),
            }),
            device: further.is_none().then(|| device.clone()),
            client: further.unwrap_or_else(|| device.into()),
            principal: bearer.certificate_id,
            until: Some(until),
        })
    }

    /// What a device of a profile may do, whose certificate and groups give it `own`.
    pub(super) fn under(
        &self,
        profile: &Profile,
        own: &Policy,
        device: &DeviceId,
        bearer: &Bearer,
    ) -> Arc<Compiled> {
        let mut context = device_context(device, bearer);
        profile.name_in(&mut context, device);
        if profile.is_shared() && own.is(&self.policies.device()) {
            return profile.policy().compile(&context);
        }
        self.profiles.union(own, profile.policy()).compile(&context)
    }

    /// What becomes of an open connection that a profile has a say in, or had; `None` for all others. `is_own`: its listener
    /// takes certificates of one device each.
    pub(super) fn standing_by_profile(
        &self,
        client: &ClientId,
        bearer: &Bearer,
        chain: &[CertificateDer<'_>],
        is_own: bool,
    ) -> Option<Standing> {
        let named = client.as_str().split('.').next()?;
        let device = DeviceId::parse(named).ok()?;
        let is_further = is_further_client(client, &device);
        let profiles = self.profiles.all();
        let profile = profiles.sharing(&bearer.common_name);
        let profile = profile.or_else(|| profiles.naming(&device).filter(|_| is_own));
        let Some(profile) = profile.filter(|one| !is_further || one.has_other_clients()) else {
            // What let it in under another name than its certificate's is gone.
            let was_shared = is_own
                && self
                    .profiles
                    .were_shared
                    .lock()
                    .contains(&bearer.common_name);
            let is_renamed = was_shared && bearer.common_name != client.as_str();
            return (is_further || is_renamed).then_some(Standing::Over);
        };
        if self.refusal(&device, bearer, chain).is_some() {
            return Some(Standing::Over);
        }
        let own = self.rules_now(&device, bearer);
        Some(Standing::Under(self.under(profile, &own, &device, bearer)))
    }

    /// Has the record of a device that has just connected name its profile.
    pub(super) async fn mark(&self, device: &DeviceId, name: &Name, is_sure: bool) {
        let profiles = self.profiles.all();
        let Some((registry, profile)) = self.registry.get().zip(profiles.get(name.as_str())) else {
            return;
        };
        if let Err(error) = registry.mark(profile, device, is_sure).await {
            tracing::debug!(%device, %error, "profile not assigned until the first message");
        }
    }
}
