//! Single sign-on. Users from an identity provider are ordinary users: they are listed, can be
//! disabled, and can have tokens. Each login updates the user from the current claims.

use umbel_core::{
    access::Permissions,
    catalog::{ChangeError, Kind, Verb},
    ids::Name,
    json::{Json, JsonObject, write_value},
};

use super::{
    UserService,
    gatekeeper::{AuthenticationError, Callback, NewSession},
    oidc::{Oidc, OidcUser},
    sessions::change,
};
use crate::catalog::Refused;

impl UserService {
    pub(super) fn provider(&self) -> Result<&Oidc, AuthenticationError> {
        self.oidc.as_ref().ok_or(AuthenticationError::NoProvider)
    }

    /// Handles the provider's callback and creates a session.
    pub(super) async fn login_with_sso(
        &self,
        callback: Callback,
    ) -> Result<NewSession, AuthenticationError> {
        let oidc_user = self
            .provider()?
            .authenticate(&callback, self.clock.wall())
            .await?;
        let user = self.upsert_oidc_user(oidc_user).await?;
        self.open_session(user, callback.address, callback.user_agent.as_deref())
            .await
    }

    /// Creates or updates the user for this identity, with its current roles.
    async fn upsert_oidc_user(&self, mut user: OidcUser) -> Result<Name, AuthenticationError> {
        let role_exists = |role: &Name| {
            let mut exists = Permissions::built_in(role.as_str()).is_some();
            self.catalog.read(&mut |catalog| {
                exists |= catalog.get(Kind::Role, role).is_some();
            });
            exists
        };
        let missing_roles: Vec<_> = user
            .roles
            .extract_if(.., |role| !role_exists(role))
            .collect();
        for role in &missing_roles {
            tracing::warn!(%role, "[oidc] assigns a role that does not exist: create the role or fix the configuration");
        }

        let error = |user_name: &Name, reason: &'static str| {
            let user_name = user_name.to_string();
            let reason = reason.into();
            Err(AuthenticationError::LoginForbidden {
                user: user_name,
                reason,
            })
        };
        if user.roles.is_empty() {
            return error(
                &user.name,
                "the roles of your groups do not exist yet: an administrator must create them",
            );
        }

        let snapshot = self.directory.snapshot();
        let identity = (user.issuer.clone(), user.subject.clone());
        let (name, verb) = match snapshot.identities.get(&identity) {
            Some((name, true)) => {
                return error(name, "an administrator has disabled your account");
            },
            // A rename at the provider does not create a new user.
            Some((name, false)) => (name.clone(), Verb::Merge(user.spec())),
            None => (user.name.clone(), Verb::Create(user.spec())),
        };

        let author = format!("oidc:{name}");
        match self.change(change(Kind::User, &name, verb, &author)).await {
            Ok(_) => Ok(name),
            Err(Refused::Rejected(ChangeError::Exists(..))) => error(
                &name,
                "another user has this name; an administrator can rename or delete that one",
            ),
            Err(error) => Err(error.into()),
        }
    }
}

impl OidcUser {
    fn spec(&self) -> String {
        let text = |text: &str| Json::Text(text.into());
        let mut fields = JsonObject::default();
        fields.insert("issuer", text(&self.issuer));
        fields.insert("subject", text(&self.subject));
        let roles = self.roles.iter().map(|role| text(role.as_str()));
        fields.insert("roles", Json::Array(roles.collect()));
        for (name, value) in [("full_name", &self.full_name), ("email", &self.email)] {
            if let Some(value) = value {
                fields.insert(name, text(value));
            }
        }

        let mut spec = String::new();
        write_value(&mut spec, &Json::Object(fields));
        spec
    }
}
