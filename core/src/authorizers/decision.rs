//! Reads the response of an authorizer.

use std::time::Duration;

use serde_json::Value;

use super::acl;
use crate::{policy::Policy, time::Timestamp};

/// The limits of AWS.
const POLICIES_MAX: usize = 10;
const PRINCIPAL_BYTES_MAX: usize = 128;
const SECONDS_MAX: u64 = 86_400;

/// An accepted client. The parsers return `None` for a rejected one, and an error for a response that is not understood.
#[derive(Clone, Debug)]
pub struct Decision {
    pub principal: String,
    /// `None` selects the policy of the authorizer.
    pub policy: Option<Policy>,
    pub until: Option<Timestamp>,
    pub refresh_after: Option<Duration>,
}

impl Decision {
    /// Reads the response of an AWS custom authorizer.
    pub fn from_aws(response: &Value, now: Timestamp) -> Result<Option<Self>, String> {
        if !response["isAuthenticated"]
            .as_bool()
            .ok_or("`isAuthenticated` must be true or false")?
        {
            return Ok(None);
        }
        let documents = response["policyDocuments"]
            .as_array()
            .filter(|all| all.len() <= POLICIES_MAX);
        let policies = documents
            .ok_or("`policyDocuments` must be a list of at most 10 policies")?
            .iter()
            .map(|document| {
                let text = document
                    .as_str()
                    .map_or_else(|| document.to_string(), str::to_owned);
                Policy::parse(&text).map_err(|error| format!("`policyDocuments`: {error}"))
            });
        let duration = |field| {
            Ok::<_, String>(Duration::from_secs(
                seconds(response, field)?
                    .unwrap_or(SECONDS_MAX)
                    .clamp(1, SECONDS_MAX),
            ))
        };
        Ok(Some(Self {
            principal: principal(response["principalId"].as_str(), "`principalId`")?,
            policy: Some(Policy::merge(policies.collect::<Result<Vec<_>, _>>()?)),
            until: Some(now + duration("disconnectAfterInSeconds")?),
            refresh_after: Some(duration("refreshAfterInSeconds")?),
        }))
    }

    /// Reads the response of an EMQX-style service.
    pub fn from_http(response: &Value, user: &str) -> Result<Option<Self>, String> {
        match response["result"].as_str() {
            Some("allow") => {},
            Some("deny" | "ignore") => return Ok(None),
            Some(_) | None => return Err("`result` must be allow, deny or ignore".to_owned()),
        }
        let mut decision = Self::with_acl(
            principal(Some(user), "the user name")?,
            response,
            "expire_at",
        )?;
        if response["is_superuser"] == true {
            decision.policy = Some(Policy::app_default());
        }
        Ok(Some(decision))
    }

    /// Reads the claims of a verified token.
    pub fn from_claims(claims: &Value) -> Result<Self, String> {
        Self::with_acl(principal(claims["sub"].as_str(), "`sub`")?, claims, "exp")
    }

    fn with_acl(principal: String, fields: &Value, expiry: &str) -> Result<Self, String> {
        let rules = fields.get("acl").filter(|rules| !rules.is_null());
        Ok(Self {
            policy: rules
                .map(|rules| acl::policy(rules, &principal))
                .transpose()?,
            until: seconds(fields, expiry)?
                .map(|seconds| Timestamp::from_millis(seconds.min(u32::MAX.into()) * 1000)),
            principal,
            refresh_after: None,
        })
    }
}

fn seconds(fields: &Value, name: &str) -> Result<Option<u64>, String> {
    let value = fields.get(name).filter(|value| !value.is_null());
    value
        .map(|value| {
            value
                .as_u64()
                .ok_or_else(|| format!("`{name}` must be a whole number of seconds"))
        })
        .transpose()
}

fn principal(text: Option<&str>, source: &str) -> Result<String, String> {
    let valid = text.filter(|text| {
        (1..=PRINCIPAL_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
    });
    valid.map(str::to_owned).ok_or_else(|| {
        format!("{source} must have 1 to {PRINCIPAL_BYTES_MAX} bytes of printable text")
    })
}
