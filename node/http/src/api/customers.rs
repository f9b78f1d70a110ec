//! Routes for the owner and the guests of a device, and for claim codes.

use axum::{Extension, Json, extract::State, http::StatusCode};
use futures_util::{StreamExt as _, stream};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use umbel_actors::DeviceView;
use umbel_core::{
    device::{self, CodeHash, CodeOrigin, CustomerAccess, CustomerChange, CustomerId},
    ids::DeviceId,
    json::{Json as Value, JsonObject},
};
use umbel_services::{access::Principal, customers, time::Moment};
use utoipa::ToSchema;

use super::{
    Context,
    body::JsonBody,
    input::{DevicePath, PathParams},
    openapi::problems::{ChangeErrors, DeviceErrors, WriteErrors},
    routes::{Route, routes},
};
use crate::{
    audit::Change,
    problem::{Kind, Problem},
};

const CODES_MAX: usize = 1_000;
const CONCURRENT_CODES: usize = 32;

pub(super) fn routes() -> Vec<Route> {
    routes![
        get,
        claim,
        transfer,
        release,
        invite,
        withdraw_invitations,
        remove_guest,
        set_device_code,
        issue_codes
    ]
}

/// The customers of a device. A guest sees only their own entry.
#[derive(Serialize, ToSchema)]
pub(super) struct DeviceCustomers {
    /// The owner, and then the guests.
    items: Vec<DeviceCustomer>,
    /// The invitations that nobody has used yet.
    invitations: Vec<Invitation>,
    /// Whether the device has a permanent claim code.
    has_claim_code: bool,
}

/// An owner or a guest.
#[derive(Serialize, ToSchema)]
struct DeviceCustomer {
    /// The `sub` of the customer's JWT, or the name of their user.
    id: String,
    /// `owner`, `control` or `view`.
    access: &'static str,
    /// The start of the history that the customer can read.
    since: Moment,
}

/// An invitation to become a guest.
#[derive(Serialize, ToSchema)]
pub(super) struct Invitation {
    /// The code for the claim. Returned only when the invitation is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    /// `control` or `view`.
    access: &'static str,
    /// When the code expires.
    expires_at: Moment,
}

/// A claim code or an invitation.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ClaimCode {
    /// Case, spaces and dashes do not matter.
    #[schema(example = "7K3M-Q0ZD-48XW-BN2R")]
    code: String,
}

/// The new owner of a device.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewOwner {
    /// The `sub` of the customer's JWT, or the name of their user.
    #[schema(min_length = 1, max_length = 255)]
    customer: String,
}

/// The request for an invitation.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewInvitation {
    /// What the guest may do.
    access: GuestAccess,
}

/// `view` allows reading. `control` also allows changing shadows and sending commands.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum GuestAccess {
    View,
    Control,
}

/// The devices that get a permanent claim code.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewClaimCodes {
    /// At most 1,000 devices.
    #[schema(max_items = 1000)]
    devices: Vec<NewClaimCode>,
    /// Replace existing codes, which makes their labels useless. Default: false.
    #[serde(default)]
    replace: bool,
}

/// One device that gets a claim code.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewClaimCode {
    /// The device ID.
    id: String,
    /// A random code of 12 to 64 letters and digits that is already on the label. Default: Umbel generates one.
    code: Option<String>,
}

/// The result for each device, in the order of the request.
#[derive(Serialize, ToSchema)]
pub(super) struct IssuedClaimCodes {
    /// The results.
    items: Vec<IssuedClaimCode>,
}

/// A new claim code, or the reason why the device has none.
#[derive(Serialize, ToSchema)]
struct IssuedClaimCode {
    /// The device ID.
    id: String,
    /// Umbel stores only its hash, and cannot show it again.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    /// Why the device did not get the code.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct GuestPath {
    /// The device ID.
    #[param(value_type = String)]
    id: DeviceId,
    /// The customer ID of the guest.
    customer: String,
}

impl DeviceCustomers {
    fn new(context: &Context, caller: &Principal, device: &DeviceView) -> Self {
        let customers = device.record.customers.clone().unwrap_or_default();
        let is_known = |id: &str| {
            caller
                .customer()
                .is_none_or(|caller| customers.knows(caller, id))
        };
        let items = customers
            .members
            .iter()
            .filter(|member| is_known(member.id.as_str()));
        let items = items.map(|member| DeviceCustomer {
            id: member.id.to_string(),
            access: member.access.as_str(),
            since: member.since.into(),
        });

        let may_manage = caller.customer().is_none_or(|id| customers.is_owner(id));
        let invitations = customers.open_invitations(context.services.clock.wall());
        let invitations = invitations
            .filter(|_| may_manage)
            .map(|invitation| Invitation {
                code: None,
                access: invitation.access.as_str(),
                expires_at: invitation.expires_at.into(),
            });
        Self {
            items: items.collect(),
            invitations: invitations.collect(),
            has_claim_code: customers.has_label_code(),
        }
    }
}

/// List the owner and the guests of a device.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/customers",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "listDeviceCustomers",
    tag = "customers",
    params(DevicePath),
    responses((status = 200, description = "The customers", body = DeviceCustomers), DeviceErrors)
)]
pub(super) async fn get(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Json<DeviceCustomers>, Problem> {
    if caller.is_device() {
        return Err(
            Problem::new(Kind::Forbidden).with_detail("a device certificate cannot list customers")
        );
    }
    let device = context.services.devices.get(&id).await?;
    let device = device.ok_or_else(|| Problem::not_found("device", id.as_str()))?;
    Ok(Json(DeviceCustomers::new(&context, &caller, &device)))
}

/// Claim a device.
///
/// A claim code makes an end user the owner of a device that has none. An invitation makes them a guest. A wrong code and an unknown
/// device both get 403.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/claim",
    permission = Scoped(Devices, Write),
    end_user = Scoped(Devices, Read),
    audit = ("customer", "claim"),
    operation_id = "claimDevice",
    tag = "customers",
    params(DevicePath),
    request_body = ClaimCode,
    responses((status = 200, description = "The caller is the owner or a guest", body = DeviceCustomers), ChangeErrors)
)]
pub(super) async fn claim(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(ClaimCode { code }): JsonBody<ClaimCode>,
) -> Result<Json<DeviceCustomers>, Problem> {
    if caller.customer().is_none() {
        let detail = "only an end user can claim a device: to set its owner, use `umbel ctl customer transfer`";
        return Err(Problem::new(Kind::Forbidden).with_detail(detail));
    }
    apply(
        &context,
        &caller,
        &id,
        CustomerChange::Claim(CodeHash::new(&id, &code)),
    )
    .await
}

/// Transfer a device to a customer.
///
/// The former owner and all guests lose their access.
#[umbel_macros::route(
    put,
    path = "/api/v1/devices/{id}/owner",
    permission = Device(Devices, Write),
    audit = ("customer", "transfer"),
    operation_id = "transferDevice",
    tag = "customers",
    params(DevicePath),
    request_body = NewOwner,
    responses((status = 200, description = "The device has this owner", body = DeviceCustomers), ChangeErrors)
)]
pub(super) async fn transfer(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(NewOwner { customer }): JsonBody<NewOwner>,
) -> Result<(Extension<Change>, Json<DeviceCustomers>), Problem> {
    let owner = CustomerId::parse(&customer)
        .map_err(|detail| Problem::invalid("#/customer", "malformed", detail))?;
    let response = apply(&context, &caller, &id, CustomerChange::Transfer(owner)).await?;
    Ok((
        audited("owner", Value::Text(customer.as_str().into())),
        response,
    ))
}

/// Release a device.
///
/// The owner and all guests lose their access, and the next customer can claim the device.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/owner",
    permission = Device(Devices, Write),
    end_user = Device(Devices, Read),
    audit = ("customer", "release"),
    operation_id = "releaseDevice",
    tag = "customers",
    params(DevicePath),
    responses((status = 204, description = "The device has no owner"), DeviceErrors)
)]
pub(super) async fn release(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<StatusCode, Problem> {
    customers::change(&context.services, &caller, &id, CustomerChange::Release).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Invite a guest.
///
/// One customer can claim the device with the returned code, within seven days. If that customer is a guest already, their access changes.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/invitations",
    permission = Device(Devices, Write),
    end_user = Device(Devices, Read),
    audit = ("customer", "invite"),
    operation_id = "inviteGuest",
    tag = "customers",
    params(DevicePath),
    request_body = NewInvitation,
    responses((status = 201, description = "The invitation", body = Invitation), ChangeErrors)
)]
pub(super) async fn invite(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(NewInvitation { access }): JsonBody<NewInvitation>,
) -> Result<(StatusCode, Extension<Change>, Json<Invitation>), Problem> {
    let access = match access {
        GuestAccess::View => CustomerAccess::View,
        GuestAccess::Control => CustomerAccess::Control,
    };
    let code = new_code()?;
    customers::change(
        &context.services,
        &caller,
        &id,
        CustomerChange::Invite(CodeHash::new(&id, &code), access),
    )
    .await?;

    let invitation = Invitation {
        code: Some(code),
        access: access.as_str(),
        expires_at: (context.services.clock.wall() + device::INVITATION_LIFETIME).into(),
    };
    Ok((
        StatusCode::CREATED,
        audited("access", Value::Text(access.as_str().into())),
        Json(invitation),
    ))
}

/// Withdraw the open invitations of a device.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/invitations",
    permission = Device(Devices, Write),
    end_user = Device(Devices, Read),
    audit = ("customer", "withdraw"),
    operation_id = "withdrawInvitations",
    tag = "customers",
    params(DevicePath),
    responses((status = 204, description = "The device has no open invitation"), DeviceErrors)
)]
pub(super) async fn withdraw_invitations(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<StatusCode, Problem> {
    customers::change(
        &context.services,
        &caller,
        &id,
        CustomerChange::WithdrawInvitations,
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a guest.
///
/// A guest can also remove themselves.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/guests/{customer}",
    permission = Device(Devices, Write),
    end_user = Device(Devices, Read),
    audit = ("customer", "remove"),
    operation_id = "removeGuest",
    tag = "customers",
    params(GuestPath),
    responses((status = 204, description = "The guest has lost their access"), DeviceErrors)
)]
pub(super) async fn remove_guest(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(GuestPath { id, customer }): PathParams<GuestPath>,
) -> Result<StatusCode, Problem> {
    let guest =
        CustomerId::parse(&customer).map_err(|_invalid| Problem::not_found("guest", &customer))?;
    customers::change(
        &context.services,
        &caller,
        &id,
        CustomerChange::RemoveGuest(guest),
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Set a temporary claim code.
///
/// A device calls this with its certificate, and shows the code to the customer. The code needs six letters or digits. It is valid for
/// 15 minutes and five attempts.
#[umbel_macros::route(
    put,
    path = "/api/v1/devices/{id}/claim-code",
    permission = DeviceOrSelf(Devices, Write),
    audit = ("customer", "pair"),
    operation_id = "setTemporaryClaimCode",
    tag = "customers",
    params(DevicePath),
    request_body = ClaimCode,
    responses((status = 204, description = "The code is valid"), ChangeErrors)
)]
pub(super) async fn set_device_code(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(ClaimCode { code }): JsonBody<ClaimCode>,
) -> Result<StatusCode, Problem> {
    let code = CodeHash::checked(&id, &code, CodeOrigin::Device)
        .map_err(|detail| Problem::invalid("#/code", "malformed", detail))?;
    customers::change(
        &context.services,
        &caller,
        &id,
        CustomerChange::SetPairingCode(code),
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Issue claim codes for labels.
///
/// Each device succeeds or fails on its own. A code stays valid for later owners, but cannot take a device from its owner.
#[umbel_macros::route(
    post,
    path = "/api/v1/claim-codes",
    permission = Scoped(Devices, Write),
    audit = ("customer", "issue-codes"),
    operation_id = "issueClaimCodes",
    tag = "customers",
    request_body = NewClaimCodes,
    responses((status = 200, description = "The result for each device", body = IssuedClaimCodes), WriteErrors)
)]
pub(super) async fn issue_codes(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    JsonBody(NewClaimCodes { devices, replace }): JsonBody<NewClaimCodes>,
) -> Result<(Extension<Change>, Json<IssuedClaimCodes>), Problem> {
    if devices.len() > CODES_MAX {
        let detail = format!(
            "a request can have at most {CODES_MAX} devices, but this one has {}",
            devices.len()
        );
        return Err(Problem::invalid("#/devices", "too-many", detail));
    }
    let mut ids = std::collections::BTreeSet::new();
    if let Some(device) = devices.iter().find(|device| !ids.insert(&device.id)) {
        return Err(Problem::invalid(
            "#/devices",
            "invalid",
            format!("the device {:?} is listed twice", device.id),
        ));
    }

    let results =
        stream::iter(devices).map(|device| issue_code(&context, &caller, device, replace));
    let items: Vec<_> = results.buffered(CONCURRENT_CODES).collect().await;

    let issued = items.iter().filter(|item| item.code.is_some());
    let issued = issued.map(|item| Value::Text(item.id.as_str().into()));
    Ok((
        audited("devices", Value::Array(issued.collect())),
        Json(IssuedClaimCodes { items }),
    ))
}

async fn issue_code(
    context: &Context,
    caller: &Principal,
    device: NewClaimCode,
    replace: bool,
) -> IssuedClaimCode {
    let result = async {
        let id = DeviceId::parse(&device.id).map_err(|error| error.to_string())?;
        let code = device
            .code
            .map_or_else(new_code, Ok)
            .map_err(|_problem| "no random numbers are available")?;
        let change = CustomerChange::SetLabelCode {
            code: CodeHash::checked(&id, &code, CodeOrigin::Label)?,
            replace,
        };
        let result = Box::pin(customers::change(&context.services, caller, &id, change)).await;
        result.map(|_device| code).map_err(|error| {
            error
                .detail
                .unwrap_or_else(|| error.kind.title().to_owned())
        })
    };
    let result: Result<String, String> = result.await;
    IssuedClaimCode {
        id: device.id,
        error: result.as_ref().err().cloned(),
        code: result.ok(),
    }
}

async fn apply(
    context: &Context,
    caller: &Principal,
    id: &DeviceId,
    change: CustomerChange,
) -> Result<Json<DeviceCustomers>, Problem> {
    let device = customers::change(&context.services, caller, id, change).await?;
    Ok(Json(DeviceCustomers::new(context, caller, &device)))
}

fn new_code() -> Result<String, Problem> {
    let random = generate(&SystemRandom::new()).map_err(|_none| Problem::new(Kind::Internal))?;
    Ok(device::new_code(random.expose()))
}

fn audited(field: &str, value: Value) -> Extension<Change> {
    Extension(Change::created(&JsonObject::from_iter([(
        field.into(),
        value,
    )])))
}
