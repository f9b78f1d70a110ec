//! The customers of a device: its owner, its guests, and the codes that make a person one of them.
//!
//! These types are part of the storage and wire formats.

mod code;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::code::{CodeHash, CodeOrigin, new_code};
use super::{
    Change, Kind, Reply,
    machine::{InputContext, reply_only},
};
use crate::time::Timestamp;

/// OIDC limits `sub` to this size.
const ID_BYTES_MAX: usize = 255;
/// Guests and open invitations together. With the longest IDs, they fit into the tagged fields of a record.
const GUESTS_MAX: usize = 16;
pub const INVITATION_LIFETIME: Duration = Duration::from_hours(7 * 24);
const PAIRING_LIFETIME: Duration = Duration::from_mins(15);
/// A device's own code can be short enough to guess.
const PAIRING_ATTEMPTS: u8 = 5;

/// The subject of a token, or the name of a user. Case-sensitive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CustomerId(Arc<str>);

impl CustomerId {
    pub fn parse(text: &str) -> Result<Self, String> {
        if !(1..=ID_BYTES_MAX).contains(&text.len()) || text.contains(char::is_control) {
            return Err(format!(
                "a customer ID must have 1 to {ID_BYTES_MAX} bytes without control characters"
            ));
        }
        Ok(Self(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for CustomerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CustomerAccess {
    Owner,
    Control,
    View,
}

impl CustomerAccess {
    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Owner => "owner",
            Self::Control => "control",
            Self::View => "view",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Customer {
    pub id: CustomerId,
    pub access: CustomerAccess,
    /// The start of the history that this customer can read.
    pub since: Timestamp,
    /// The code of the customer's last claim. A retry succeeds although the code is used up.
    code: Option<CodeHash>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    code: CodeHash,
    pub access: CustomerAccess,
    pub expires_at: Timestamp,
}

/// A code that the device has chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Pairing {
    code: CodeHash,
    expires_at: Timestamp,
    attempts_left: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Customers {
    /// The owner, and then the guests. A device without an owner has no guests.
    pub members: Vec<Customer>,
    invitations: Vec<Invitation>,
    /// Stays valid, because the next owner has only the same label.
    label_code: Option<CodeHash>,
    pairing: Option<Pairing>,
}

/// A change of a device's customers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomerRequest {
    /// `None` for staff and for the device, whose permissions the gateway has checked.
    pub customer: Option<CustomerId>,
    pub change: CustomerChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CustomerChange {
    Claim(CodeHash),
    Release,
    Transfer(CustomerId),
    Invite(CodeHash, CustomerAccess),
    WithdrawInvitations,
    RemoveGuest(CustomerId),
    SetLabelCode {
        code: CodeHash,
        /// Replaces another code, whose label may be printed already.
        replace: bool,
    },
    SetPairingCode(CodeHash),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum CustomerError {
    /// Also for a device that does not exist, so that nobody can probe for IDs.
    #[error("the device ID or the code is wrong, or the code has expired")]
    WrongCode,
    #[error("the device has another owner, who must release it first")]
    HasOwner,
    #[error("only the owner of the device can do this")]
    NotOwner,
    #[error("the device has no owner, so it cannot have guests")]
    NoOwner,
    #[error("you own this device: give the invitation to your guest")]
    OwnInvitation,
    #[error("the device has no such guest")]
    NoGuest,
    #[error("a device can have at most {GUESTS_MAX} guests and open invitations: remove one first")]
    TooManyGuests,
    #[error("the device already has a claim code: use `replace` to make its label invalid")]
    HasCode,
}

impl Customers {
    pub fn owner(&self) -> Option<&Customer> {
        self.members.first()
    }

    pub fn get(&self, id: &CustomerId) -> Option<&Customer> {
        self.members.iter().find(|member| member.id == *id)
    }

    pub fn is_owner(&self, id: &CustomerId) -> bool {
        self.owner().is_some_and(|owner| owner.id == *id)
    }

    /// A customer knows only itself. The owner also knows the guests.
    pub fn knows(&self, customer: &CustomerId, other: &str) -> bool {
        let is_member = || {
            self.members
                .iter()
                .any(|member| member.id.as_str() == other)
        };
        customer.as_str() == other || self.is_owner(customer) && is_member()
    }

    pub fn open_invitations(&self, now: Timestamp) -> impl Iterator<Item = &Invitation> {
        let invitations = self.invitations.iter();
        invitations.filter(move |invitation| now < invitation.expires_at)
    }

    /// Returns whether there were any.
    pub fn withdraw_invitations(&mut self) -> bool {
        !std::mem::take(&mut self.invitations).is_empty()
    }

    pub const fn has_label_code(&self) -> bool {
        self.label_code.is_some()
    }

    /// A rejected claim can still use up an attempt.
    fn apply(&mut self, request: CustomerRequest, now: Timestamp) -> Result<(), CustomerError> {
        self.invitations = self.open_invitations(now).cloned().collect();
        let customer = request.customer;
        let is_staff = customer.is_none();
        let may_manage = customer.as_ref().is_none_or(|id| self.is_owner(id));

        match request.change {
            CustomerChange::Claim(code) => {
                return self.claim(customer.ok_or(CustomerError::WrongCode)?, code, now);
            },
            CustomerChange::RemoveGuest(guest)
                if may_manage || customer.as_ref() == Some(&guest) =>
            {
                if self.is_owner(&guest) || self.get(&guest).is_none() {
                    return Err(CustomerError::NoGuest);
                }
                self.members.retain(|member| member.id != guest);
            },
            CustomerChange::Release if may_manage => self.set_owner(None, None, now),
            CustomerChange::Invite(code, access) if may_manage => self.invite(code, access, now)?,
            CustomerChange::WithdrawInvitations if may_manage => self.invitations.clear(),
            CustomerChange::Transfer(owner) if is_staff => self.set_owner(Some(owner), None, now),
            CustomerChange::SetLabelCode { code, replace } if is_staff => {
                if !replace && self.label_code.is_some_and(|current| current != code) {
                    return Err(CustomerError::HasCode);
                }
                self.label_code = Some(code);
            },
            CustomerChange::SetPairingCode(code) if is_staff => self.start_pairing(code, now),
            CustomerChange::RemoveGuest(_)
            | CustomerChange::Release
            | CustomerChange::Invite(..)
            | CustomerChange::WithdrawInvitations
            | CustomerChange::Transfer(_)
            | CustomerChange::SetLabelCode { .. }
            | CustomerChange::SetPairingCode(_) => return Err(CustomerError::NotOwner),
        }
        Ok(())
    }

    fn claim(
        &mut self,
        id: CustomerId,
        code: CodeHash,
        now: Timestamp,
    ) -> Result<(), CustomerError> {
        let mut invitations = self.invitations.iter();
        if let Some(index) = invitations.position(|invitation| invitation.code == code) {
            if self.is_owner(&id) {
                return Err(CustomerError::OwnInvitation);
            }
            let access = self.invitations.remove(index).access;
            match self.members.iter_mut().find(|member| member.id == id) {
                Some(guest) => {
                    guest.access = access;
                    guest.code = Some(code);
                },
                None => self.members.push(Customer {
                    id,
                    access,
                    since: now,
                    code: Some(code),
                }),
            }
            return Ok(());
        }
        if self
            .get(&id)
            .is_some_and(|member| member.code == Some(code))
        {
            return Ok(());
        }

        if self.label_code != Some(code) {
            let pairing = self.pairing.as_mut();
            let pairing =
                pairing.filter(|pairing| now < pairing.expires_at && pairing.attempts_left > 0);
            let pairing = pairing.ok_or(CustomerError::WrongCode)?;
            if pairing.code != code {
                pairing.attempts_left -= 1;
                return Err(CustomerError::WrongCode);
            }
        }

        if self.owner().is_some_and(|owner| owner.id != id) {
            return Err(CustomerError::HasOwner);
        }
        self.set_owner(Some(id), Some(code), now);
        Ok(())
    }

    /// Everything that the former owner has given away or seen on the device ends with the ownership.
    fn set_owner(&mut self, owner: Option<CustomerId>, code: Option<CodeHash>, now: Timestamp) {
        if self.owner().map(|current| &current.id) == owner.as_ref() {
            return;
        }
        let owner = owner.map(|id| Customer {
            id,
            access: CustomerAccess::Owner,
            since: now,
            code,
        });
        self.members = Vec::from_iter(owner);
        self.invitations.clear();
        self.pairing = None;
    }

    fn invite(
        &mut self,
        code: CodeHash,
        access: CustomerAccess,
        now: Timestamp,
    ) -> Result<(), CustomerError> {
        let guest_count = self
            .members
            .len()
            .checked_sub(1)
            .ok_or(CustomerError::NoOwner)?;
        if guest_count + self.invitations.len() >= GUESTS_MAX {
            return Err(CustomerError::TooManyGuests);
        }
        self.invitations.push(Invitation {
            code,
            access,
            expires_at: now + INVITATION_LIFETIME,
        });
        Ok(())
    }

    /// A repeated code gets no new attempts.
    fn start_pairing(&mut self, code: CodeHash, now: Timestamp) {
        let repeated = self.pairing.as_ref().filter(|pairing| pairing.code == code);
        self.pairing = Some(Pairing {
            code,
            expires_at: now + PAIRING_LIFETIME,
            attempts_left: repeated.map_or(PAIRING_ATTEMPTS, |pairing| pairing.attempts_left),
        });
    }
}

pub(super) fn handle(context: InputContext<'_>, request: CustomerRequest) -> Change {
    let update = context.begin();
    let Some(mut update) = update.filter(|update| update.record.kind == Kind::Device) else {
        return reply_only(if matches!(request.change, CustomerChange::Claim(_)) {
            Reply::CustomerRejected(CustomerError::WrongCode)
        } else {
            Reply::NotFound
        });
    };

    let before = update.record.customers.clone().unwrap_or_default();
    let mut customers = Customers::clone(&before);
    let result = customers.apply(request, context.now);

    if customers.members != before.members {
        update.record.increment_revision(context.rules);
        update.record.unversioned_revisions += 1;
    }
    if customers != *before {
        update.record.customers = (customers != Customers::default()).then(|| Arc::new(customers));
        update.mark_durable();
    }

    let reply = match result {
        Ok(()) => Reply::Record(Arc::new(update.record.clone())),
        Err(error) => Reply::CustomerRejected(error),
    };
    update.finish(Some(reply))
}
