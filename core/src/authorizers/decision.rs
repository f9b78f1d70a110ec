//! Reads the response of an authorizer.

use std::time::Duration;

use serde_json::Value;
use sha2::{Digest as _, Sha512};

use super::acl::Acl;
use crate::{
    policy::{Policy, PolicyError, PolicyLocation},
    time::Timestamp,
};

/// The limits of AWS.
const POLICIES_MAX: usize = 10;
const PRINCIPAL_BYTES_MAX: usize = 128;
const DURATION_MAX: Duration = Duration::from_hours(24);
/// OIDC limits `sub` to 255 bytes.
const SUBJECT_BYTES_MAX: usize = 256;
/// Characters of a long name that stay readable in its principal.
const PRINCIPAL_PREFIX_CHARS: usize = 32;

/// An accepted client. The parsers return `None` for a rejected one, and an error for a response that is not understood.
#[derive(Debug)]
pub struct Decision {
    /// Empty for a client without a user name.
    pub principal: String,
    /// The user name, `sub` or `principalId`, if policies can use it.
    pub subject: Option<String>,
    pub expires_at: Option<Timestamp>,
    pub refresh_after: Option<Duration>,
    /// Why a part of the permissions has no effect.
    pub warning: Option<String>,
    permissions: Permissions,
}

/// Validated permissions. They are much smaller than their [`Policy`], and their size is known.
#[derive(Debug)]
enum Permissions {
    Unspecified,
    Superuser,
    Acl(Acl),
    Documents(Vec<String>),
}

impl Decision {
    fn new(name: &str) -> Self {
        let is_usable =
            (1..=SUBJECT_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        Self {
            principal: sanitize_principal(name),
            subject: is_usable.then(|| name.to_owned()),
            expires_at: None,
            refresh_after: None,
            warning: None,
            permissions: Permissions::Unspecified,
        }
    }

    /// Reads the response of an AWS custom authorizer.
    pub fn from_aws(response: &Value, now: Timestamp) -> Result<Option<Self>, String> {
        // Many functions serialize their result, and Lambda serializes it again.
        let decoded = response
            .as_str()
            .and_then(|text| serde_json::from_str::<Value>(text).ok());
        let response = decoded.as_ref().unwrap_or(response);
        let is_authenticated = response["isAuthenticated"].as_bool();
        if !is_authenticated.ok_or("`isAuthenticated` must be true or false")? {
            return Ok(None);
        }

        let mut decision = Self::new(required_text(response, "principalId")?);
        let documents = response["policyDocuments"]
            .as_array()
            .filter(|documents| documents.len() <= POLICIES_MAX)
            .ok_or("`policyDocuments` must be a list of at most 10 policies")?
            .iter()
            .map(|document| decision.read_document(document))
            .collect::<Result<_, _>>()
            .map_err(|error| format!("`policyDocuments`: {error}"))?;
        decision.permissions = Permissions::Documents(documents);

        let clamp = |duration: Option<Duration>| {
            duration
                .unwrap_or(DURATION_MAX)
                .clamp(Duration::from_secs(1), DURATION_MAX)
        };
        decision.expires_at = Some(now + clamp(seconds(response, "disconnectAfterInSeconds")?));
        decision.refresh_after = Some(clamp(seconds(response, "refreshAfterInSeconds")?));
        Ok(Some(decision))
    }

    /// Returns a valid policy document, without the `Allow` statements that the parser rejects.
    fn read_document(&mut self, document: &Value) -> Result<String, PolicyError> {
        let mut text = document
            .as_str()
            .map_or_else(|| document.to_string(), str::to_owned);
        while let Err(error) = Policy::parse(&text) {
            let Some(remaining_policy) = without_rejected_allow(&text, &error) else {
                return Err(error);
            };
            self.warning
                .get_or_insert_with(|| format!("an Allow is ignored: {error}"));
            text = remaining_policy;
        }
        text.shrink_to_fit();
        Ok(text)
    }

    /// Reads the response of an EMQX-style service. `user` is empty for a client without a user name.
    pub fn from_http(response: &Value, user: &str) -> Result<Option<Self>, String> {
        match response["result"].as_str() {
            Some("allow") => {},
            Some("deny" | "ignore") => return Ok(None),
            Some(_) | None => return Err("`result` must be allow, deny or ignore".to_owned()),
        }
        let mut decision = Self::with_acl(user, response, "expire_at")?;
        if response["is_superuser"] == true {
            decision.permissions = Permissions::Superuser;
        }
        Ok(Some(decision))
    }

    /// Reads the claims of a verified token.
    pub fn from_claims(claims: &Value) -> Result<Self, String> {
        Self::with_acl(required_text(claims, "sub")?, claims, "exp")
    }

    fn with_acl(subject: &str, fields: &Value, expiry_field: &str) -> Result<Self, String> {
        let mut decision = Self::new(subject);
        decision.expires_at = numeric_date(fields, expiry_field)?;
        if let Some(acl_json) = fields.get("acl").filter(|acl_json| !acl_json.is_null()) {
            let mut acl = Acl::parse(acl_json, decision.subject.as_deref())
                .map_err(|reason| format!("`acl`: {reason}"))?;
            decision.warning = acl.warning.take();
            decision.permissions = Permissions::Acl(acl);
        }
        Ok(decision)
    }

    /// Builds the client's policy. `None` selects the policy of the authorizer.
    pub fn policy(&self) -> Option<Policy> {
        match &self.permissions {
            Permissions::Unspecified => None,
            Permissions::Superuser => Some(Policy::app_default()),
            Permissions::Acl(acl) => Some(acl.policy()),
            Permissions::Documents(documents) => {
                let policies: Result<Vec<_>, _> =
                    documents.iter().map(|text| Policy::parse(text)).collect();
                Some(Policy::merge(policies.unwrap_or_default()))
            },
        }
    }

    /// Returns the memory that it uses, without the overhead of the allocator.
    pub fn bytes(&self) -> usize {
        let permission_bytes = match &self.permissions {
            Permissions::Unspecified | Permissions::Superuser => 0,
            Permissions::Acl(acl) => acl.heap_bytes(),
            Permissions::Documents(documents) => documents.iter().map(String::len).sum(),
        };
        let texts = self
            .subject
            .iter()
            .chain(&self.warning)
            .chain([&self.principal]);
        size_of::<Self>() + permission_bytes + texts.map(String::len).sum::<usize>()
    }
}

/// Removes the statement that `error` names, if it is an `Allow`. This never widens a policy.
fn without_rejected_allow(text: &str, error: &PolicyError) -> Option<String> {
    let (PolicyError::Value { location, .. } | PolicyError::Unsupported { location, .. }) = error
    else {
        return None;
    };
    let PolicyLocation::Statement(statement_number) = *location else {
        return None;
    };

    let mut document: Value = serde_json::from_str(text).ok()?;
    let statements = document.get_mut("Statement")?;
    if statements.is_object() {
        *statements = Value::Array(vec![statements.take()]);
    }

    if statements.get(statement_number - 1)?.get("Effect")? != "Allow" {
        return None;
    }
    statements.as_array_mut()?.remove(statement_number - 1);
    Some(document.to_string())
}

/// Reads an optional time in seconds since 1970. It can have a fraction (RFC 7519, section 2).
pub fn numeric_date(fields: &Value, name: &str) -> Result<Option<Timestamp>, String> {
    Ok(seconds(fields, name)?.map(|since_epoch| Timestamp::default() + since_epoch))
}

fn seconds(fields: &Value, name: &str) -> Result<Option<Duration>, String> {
    let Some(value) = fields.get(name).filter(|value| !value.is_null()) else {
        return Ok(None);
    };
    value
        .as_f64()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds.min(u32::MAX.into())).ok())
        .map(Some)
        .ok_or_else(|| format!("`{name}` must be a number of seconds"))
}

fn required_text<'a>(fields: &'a Value, name: &str) -> Result<&'a str, String> {
    let text = fields[name].as_str().filter(|text| !text.is_empty());
    text.ok_or_else(|| format!("`{name}` must be a string that is not empty"))
}

/// Replaces a long or unprintable name by its hash. The result is longer than any unchanged name,
/// so no client can choose it.
fn sanitize_principal(name: &str) -> String {
    if name.len() <= PRINCIPAL_BYTES_MAX && !name.contains(char::is_control) {
        return name.to_owned();
    }
    let printable = name.chars().filter(|character| !character.is_control());
    let prefix: String = printable.take(PRINCIPAL_PREFIX_CHARS).collect();
    format!("{prefix}~{}", hex::encode(Sha512::digest(name)))
}
