//! The fields of sinks that call AWS.

use super::{
    address::url,
    targets::{explicit_tls, tls_of_scheme},
};
use crate::{
    resource::{InvalidField, Spec, is_plaintext},
    sinks::definition::{AwsService, AwsTarget, SecretText, Target, Webhook, WebhookProtocol},
};

pub(super) fn lambda(spec: &Spec<'_>) -> Result<(Target, bool), InvalidField> {
    read(spec, AwsService::Lambda)
}

pub(super) fn sqs(spec: &Spec<'_>) -> Result<(Target, bool), InvalidField> {
    read(spec, AwsService::Sqs)
}

fn read(spec: &Spec<'_>, service: AwsService) -> Result<(Target, bool), InvalidField> {
    let region = spec.required("region", Spec::text)?;
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    if !region.bytes().all(is_allowed) || !region.ends_with(|c: char| c.is_ascii_digit()) {
        return Err(spec.error("region", "must be an AWS region, like `eu-central-1`"));
    }

    let resource = read_ascii_secret(spec, "resource")?;
    if let Some(resource) = &resource {
        service
            .check_resource(resource)
            .map_err(|reason| spec.error("resource", reason))?;
    }

    let target = AwsTarget {
        service,
        region: region.to_owned(),
        resource,
        access_key_id: spec.required("access_key_id", read_ascii_secret)?,
        secret_access_key: SecretText::new(&spec.required("secret_access_key", read_ascii_secret)?),
        session_token: read_ascii_secret(spec, "session_token")?
            .as_deref()
            .map(SecretText::new),
    };

    let (url, has_tls) = endpoint(spec, &target)?;
    let webhook = Webhook {
        url,
        secret: None,
        authorization: None,
        authorization_header: None,
        max_attempts: spec.required("attempts", Spec::declared_integer)?,
        protocol: WebhookProtocol::Aws(Box::new(target)),
    };
    Ok((Target::Webhook(webhook), has_tls))
}

/// Reads a value that must fit in a header or a URL. Removes the blanks that pasting leaves.
fn read_ascii_secret(spec: &Spec<'_>, field: &str) -> Result<Option<String>, InvalidField> {
    match spec.secret(field)?.map(str::trim) {
        Some(text) if is_plaintext(text) && !text.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(spec.error(field, "must be ASCII without spaces"))
        },
        text => Ok(text.map(str::to_owned)),
    }
}

/// Returns the URL without a final slash, and whether it uses TLS.
fn endpoint(spec: &Spec<'_>, target: &AwsTarget) -> Result<(String, bool), InvalidField> {
    if spec.fields().get("url").is_none() {
        if explicit_tls(spec)? == Some(false) {
            return Err(spec.error("tls", "cannot be false without `url`: AWS requires TLS"));
        }

        let service = target.service.as_str();
        let region = &target.region;
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        return Ok((
            format!("https://{service}.{region}.amazonaws.com{suffix}"),
            true,
        ));
    }

    let url = url(spec, &[("https", 443), ("http", 80)])?;
    if url.user.is_some() || !url.path.is_empty() || url.text.contains('?') {
        let detail = "must have only a host and a port: put the function or queue in `resource`";
        return Err(spec.error("url", detail));
    }

    let has_tls = tls_of_scheme(spec, &url, "https")?;
    Ok((url.text.trim_end_matches('/').to_owned(), has_tls))
}
