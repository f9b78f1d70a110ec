//! JWT authorizers that name an end-user role. Their tokens also work for the HTTPS API.

use std::{net::IpAddr, sync::Arc};

use umbel_core::{
    access::{EndUserRole, Permissions},
    authorizers::{Authorizer, Decision},
    catalog::{Catalog, InvalidField, Kind},
    device::CustomerId,
    ids::Name,
    time::Timestamp,
};

use super::{Attempt, Authorizers, Entry, Purpose, Refusal};
use crate::{
    access::{AuthMethod, Principal},
    customers::is_catalog_customer,
    users::AuthenticationError,
};

/// An end user's token whose signature is valid.
#[derive(Clone)]
pub struct VerifiedJwt {
    principal: Principal,
    authorizer: Name,
    revision: u64,
    pub expires_at: Option<Timestamp>,
}

impl Entry {
    /// Returns `None` if the authorizer names no role.
    pub(super) fn end_user_permissions(
        &self,
        decision: &Decision,
    ) -> Result<Option<Permissions>, String> {
        let Some(name) = &self.definition.role else {
            return Ok(None);
        };
        let role = self.role.as_ref();
        let role = role.ok_or_else(|| format!("the role `{name}` lacks `end_user: true`"))?;
        let customer = CustomerId::parse(decision.subject.as_deref().unwrap_or_default())?;
        Ok(Some(role.bind(&customer)))
    }
}

impl Authorizers {
    /// Tries each authorizer that names a role. Returns `None` if there is none.
    pub async fn verify_jwt(
        &self,
        token: &str,
        address: IpAddr,
    ) -> Option<Result<VerifiedJwt, AuthenticationError>> {
        let entries: Vec<_> = self.entries.read().values().cloned().collect();
        let attempt = Attempt::from_bearer_token(token, address);
        let mut first_refusal = None;

        for entry in entries {
            if entry.definition.role.is_none() || entry.definition.is_disabled {
                continue;
            }
            match self.decide(&entry, &attempt, Purpose::Authenticate).await {
                Ok(decision) => return verified(&entry, &decision).map(Ok),
                Err(Refusal::Undecided(_)) => {
                    let detail = "the keys of the identity provider are not available: retry";
                    return Some(Err(AuthenticationError::Undecided(detail.to_owned())));
                },
                Err(Refusal::Rejected(cause)) => drop(first_refusal.get_or_insert(cause)),
            }
        }
        first_refusal.map(|cause| Err(AuthenticationError::Unauthenticated(cause.into())))
    }

    /// A token must not act as a user in the catalog, whose name is a customer ID too.
    pub(super) fn check_end_user(&self, entry: &Entry, decision: &Decision) -> Result<(), String> {
        let subject = decision.subject.as_deref().unwrap_or_default();
        if entry.end_user_permissions(decision)?.is_some()
            && is_catalog_customer(&self.catalog.read(), subject)
        {
            return Err("`sub` is the name of an end user in the catalog".to_owned());
        }
        Ok(())
    }

    /// Fails once the token has expired, or its authorizer or role has changed.
    pub fn revalidate(&self, jwt: &VerifiedJwt) -> Result<Principal, AuthenticationError> {
        let reason = if jwt.expires_at.is_some_and(|at| at <= self.clock.wall()) {
            "the token has expired"
        } else if self
            .entry(&jwt.authorizer)
            .is_none_or(|entry| entry.revision != jwt.revision)
        {
            "the authorizer or its role has changed: send the request again"
        } else {
            return Ok(jwt.principal.clone());
        };
        Err(AuthenticationError::Unauthenticated(reason.into()))
    }
}

fn verified(entry: &Entry, decision: &Decision) -> Option<VerifiedJwt> {
    let permissions = entry.end_user_permissions(decision).ok()??;
    Some(VerifiedJwt {
        principal: Principal {
            name: format!("customer:{}", permissions.end_user()?.id).into(),
            auth_method: AuthMethod::Jwt(entry.name.clone()),
            permissions: Arc::new(permissions),
        },
        authorizer: entry.name.clone(),
        revision: entry.revision,
        expires_at: decision.expires_at,
    })
}

/// A subject is unique only within its issuer, so a second issuer could name the owner of any device.
pub(super) fn check_role(
    catalog: &Catalog,
    name: &Name,
    authorizer: &Authorizer,
) -> Result<(), InvalidField> {
    let Some(role) = &authorizer.role else {
        return Ok(());
    };
    if catalog
        .get(Kind::Role, role)
        .and_then(|role| EndUserRole::from_resource(role))
        .is_none()
    {
        return Err(InvalidField::new(
            "/role",
            format!("the role `{role}` must have `end_user: true`"),
        ));
    }

    for (other_name, resource) in catalog.list(Kind::Authorizer, None) {
        if other_name != name
            && let Some(other) = Authorizer::from_resource(resource)
            && other.role.is_some()
            && other.issuer != authorizer.issuer
        {
            let detail = format!(
                "all customers must have one issuer, because `sub` identifies them, and the authorizer `{other_name}` has {:?}",
                other.issuer
            );
            return Err(InvalidField::new("/issuer", detail));
        }
    }
    Ok(())
}
