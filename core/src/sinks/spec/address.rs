//! Parses server addresses. Errors never quote the input, which may contain a password by mistake.

use std::net::Ipv6Addr;

use crate::{
    resource::{InvalidField, Spec},
    sinks::definition::Address,
};

/// The parts of `scheme://user@host:port/path?query`.
pub(crate) struct Url<'a> {
    pub(crate) text: &'a str,
    pub(crate) scheme: &'static str,
    pub(crate) user: Option<String>,
    pub(crate) address: Address,
    /// Without its first slash.
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
}

/// Parses the `url` field. `schemes` lists the allowed schemes with their default ports.
pub(crate) fn url<'a>(
    spec: &Spec<'a>,
    schemes: &[(&'static str, u16)],
) -> Result<Url<'a>, InvalidField> {
    let text = spec.text("url")?.map(str::trim);
    let url_error = |detail: &str| spec.error("url", detail);
    let text = text.ok_or_else(|| url_error("is required"))?;

    let parsed = text.split_once("://").and_then(|(prefix, rest)| {
        let is_match = |(scheme, _): &&(&str, u16)| scheme.eq_ignore_ascii_case(prefix);
        Some((*schemes.iter().find(is_match)?, rest))
    });
    let Some(((scheme, default_port), rest)) = parsed else {
        let prefixes: Vec<_> = schemes
            .iter()
            .map(|(scheme, _)| format!("`{scheme}://`"))
            .collect();
        return Err(url_error(&format!(
            "must begin with {}",
            prefixes.join(" or ")
        )));
    };

    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, host) = authority.rsplit_once('@').unzip();

    if user.is_some_and(|user| user.contains(':')) {
        return Err(url_error(
            "contains a password, which every user who can read the sink would see: use the separate field for the secret",
        ));
    }
    if !text
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"#\"<>\\`".contains(&byte))
    {
        return Err(url_error(
            "must encode spaces, `#` and other special characters as `%XX`",
        ));
    }

    let user = user
        .map(|user| percent_decode(user).ok_or_else(|| url_error("has an invalid `%XX` escape")));
    Ok(Url {
        text,
        scheme,
        user: user.transpose()?,
        address: address(host.unwrap_or(authority), default_port)
            .map_err(|detail| url_error(&detail))?,
        path,
        query,
    })
}

/// Reads `host`, `host:port` or `[::1]:port`.
pub(crate) fn address(text: &str, default_port: u16) -> Result<Address, String> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, port.parse().ok()),
        Some(_) | None => (text, Some(default_port)),
    };

    let is_hostname = |host: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        (1..=253).contains(&host.len()) && host.bytes().all(is_allowed)
    };
    let host = match host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        Some(ipv6) => ipv6.parse::<Ipv6Addr>().is_ok().then_some(ipv6),
        None => is_hostname(host).then_some(host),
    };

    match (host, port) {
        (Some(host), Some(port @ 1..)) => Ok(Address {
            host: host.to_ascii_lowercase(),
            port,
        }),
        _ => Err("must name one server, as `host`, `host:port` or `[::1]:port`".to_owned()),
    }
}

pub(crate) fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    let text = String::from_utf8(bytes).ok();
    text.filter(|text| !text.contains(char::is_control))
}
