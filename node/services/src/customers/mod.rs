//! Customers: who owns a device, and what their open apps may see.

mod live_scopes;
mod recheck;
mod streams;

use umbel_actors::{DeviceView, Refused};
use umbel_core::{
    access::{Area, Permissions, Verb},
    catalog::{Catalog, Kind as ResourceKind},
    device::{CustomerChange, CustomerError, CustomerId, CustomerRequest, Customers},
    ids::{DeviceId, Name},
    time::Timestamp,
    users::User,
};

pub use self::streams::events;
pub(crate) use self::{
    live_scopes::{LiveScopes, LoadError},
    recheck::{RecheckCustomers, recheck, reload_all, start_confirmation, start_sweep},
};
use crate::{
    Services,
    access::{Principal, Scope, query_subject},
    error::{Kind, ServiceError},
    sites::is_edge_site,
};

/// Applies a change. When it returns, the open connections on all reachable nodes have the new permissions.
pub async fn change(
    services: &Services,
    caller: &Principal,
    device: &DeviceId,
    change: CustomerChange,
) -> Result<DeviceView, ServiceError> {
    let (gives_access, changes_members) = match change {
        CustomerChange::Claim(_) | CustomerChange::Release | CustomerChange::RemoveGuest(_) => {
            (false, true)
        },
        CustomerChange::Transfer(_) => (true, true),
        CustomerChange::Invite(..)
        | CustomerChange::SetLabelCode { .. }
        | CustomerChange::SetPairingCode(_) => (true, false),
        CustomerChange::WithdrawInvitations => (false, false),
    };
    if gives_access && caller.customer().is_none() && !caller.is_device() {
        check_grant(services, caller, device).await?;
    }

    let current = services.devices.get(device).await?;
    let site = current.and_then(|current| current.record.attributes.site.clone());
    if site.is_some() && is_edge_site(&services.fleet, site.as_deref()).await? {
        let detail = "this cluster is an edge site, and the cloud stores the customers of its devices: make this change there";
        return Err(ServiceError::new(Kind::Conflict).with_detail(detail));
    }

    let scope = caller.permissions.end_user_devices();
    if matches!(change, CustomerChange::Claim(_))
        && !scope.is_some_and(|scope| scope.selects_customers())
    {
        let detail = "a claim would have no effect, because the device scope of your role uses neither `customer` nor `owner`";
        return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
    }

    let customer = caller.customer().cloned();
    let request = CustomerRequest { customer, change };
    let view = Box::pin(services.fleet.change_customers(device, request)).await?;
    if changes_members {
        recheck::on_all_nodes(&services.cluster, device).await;
    }
    Ok(view)
}

/// Whether a user in the catalog has this name as their customer ID, even while disabled.
pub(crate) fn is_catalog_customer(catalog: &Catalog, name: &str) -> bool {
    let user = Name::parse(name)
        .ok()
        .and_then(|name| catalog.get(ResourceKind::User, &name));
    user.is_some_and(|user| {
        Permissions::of_end_user(catalog, name, &User::from_resource(user).roles).is_some()
    })
}

/// The `sender` of a customer's commands.
pub fn sender_name(customer: &CustomerId) -> String {
    format!("customer:{customer}")
}

/// Staff could make their own account a customer, so they need every permission that a customer gets.
async fn check_grant(
    services: &Services,
    caller: &Principal,
    id: &DeviceId,
) -> Result<(), ServiceError> {
    let device = services
        .devices
        .find(&caller.require(Area::Devices, Verb::Write)?, id)
        .await?;
    let device = device.ok_or_else(|| ServiceError::not_found("device", id.as_str()))?;

    let mut needed = services.catalog.read(Permissions::granted_to_customers);
    // A code outlives today's roles.
    needed.extend([(Area::Shadows, Verb::Read), (Area::Shadows, Verb::Write)]);
    for (area, verb) in needed {
        if !Scope(caller.permissions.scope(area, verb)).contains(&device) {
            return Err(ServiceError::new(Kind::Forbidden).with_detail(format!(
                "a customer of `{id}` gets permission to {} {}, so {} needs it too",
                verb.as_str(),
                area.as_str(),
                caller.name
            )));
        }
    }
    Ok(())
}

/// The part of one device that an end user can see.
#[derive(Clone, Debug)]
pub struct EndUserView {
    pub customer: CustomerId,
    /// The start of the visible history.
    pub since: Timestamp,
    customers: Customers,
}

impl EndUserView {
    /// Returns `None` if the caller lacks the permission for this device, or the device does not exist.
    pub async fn load(
        services: &Services,
        caller: &Principal,
        id: &DeviceId,
        area: Area,
        verb: Verb,
    ) -> Result<Option<Self>, Refused> {
        let device = services.devices.get(id).await?;
        Ok(device.and_then(|device| {
            Some(Self {
                customer: caller.customer()?.clone(),
                since: caller
                    .permissions
                    .held_since(area, verb, query_subject(&device))?,
                customers: device
                    .record
                    .customers
                    .as_deref()
                    .cloned()
                    .unwrap_or_default(),
            })
        }))
    }

    /// Whether the end user may see the name of this person.
    pub fn knows(&self, name: &str) -> bool {
        self.customers.knows(&self.customer, name)
    }
}

impl From<CustomerError> for ServiceError {
    fn from(error: CustomerError) -> Self {
        let kind = match error {
            CustomerError::WrongCode | CustomerError::NotOwner => Kind::Forbidden,
            CustomerError::NoGuest => Kind::NotFound,
            CustomerError::HasCode
            | CustomerError::HasOwner
            | CustomerError::NoOwner
            | CustomerError::OwnInvitation
            | CustomerError::TooManyGuests => Kind::Conflict,
        };
        Self::new(kind).with_detail(error.to_string())
    }
}
