//! Validates inline policies, which are stored in a certificate's record instead of the catalog.

use thiserror::Error;

use super::{DEFAULT_DEVICE_POLICY, NO_PERMISSIONS_POLICY, Policy, PolicyError, Variable};
use crate::{certificates::INLINE_POLICY_BYTES_MAX, ids::Name};

#[derive(Debug, PartialEq, Eq, Error)]
pub enum InlinePolicyError {
    #[error(transparent)]
    Document(#[from] PolicyError),
    #[error("the policy name `{0}` is reserved: choose another one")]
    Reserved(Name),
    #[error(
        "an inline policy can have at most {INLINE_POLICY_BYTES_MAX} bytes: store this one in the catalog"
    )]
    TooLong,
    /// The escalation check for attribute changes finds only catalog policies.
    #[error(
        "an inline policy cannot read the device's type or attributes: write their values, or store the policy in the catalog"
    )]
    ReadsDevice,
}

pub fn check_inline_policy(name: &Name, document: &str) -> Result<(), InlinePolicyError> {
    if [DEFAULT_DEVICE_POLICY, NO_PERMISSIONS_POLICY].contains(&name.as_str()) {
        return Err(InlinePolicyError::Reserved(name.clone()));
    }
    if Policy::parse(document)?
        .variables()
        .any(Variable::is_in_record)
    {
        return Err(InlinePolicyError::ReadsDevice);
    }
    if document.len() > INLINE_POLICY_BYTES_MAX {
        return Err(InlinePolicyError::TooLong);
    }
    Ok(())
}
