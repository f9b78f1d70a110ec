//! `[oidc]`: validated without contacting the provider, which may be down when a node starts.

use std::{collections::BTreeMap, path::Path};

use hyper::Uri;
use rustls::RootCertStore;
use umbel_core::{ids::Name, text};
use umbel_services::users::{OidcSettings, Secret};
use umbel_web::is_secure_url;

use super::{
    ConfigError,
    raw::{self, Raw},
    resolve::invalid_value,
};

pub(super) fn resolve(raw: &Raw) -> Result<Option<OidcSettings>, ConfigError> {
    let Raw { oidc, api, .. } = raw;
    let Some(issuer) = &oidc.issuer else {
        if oidc.client_id.is_some() || !oidc.groups.is_empty() {
            return Err(invalid_value(
                "oidc.issuer",
                "is required: the URL of the identity provider",
            ));
        }
        return Ok(None);
    };
    if api.bind.0.is_none() {
        let detail = "the provider redirects users to [api], which is off";
        return Err(invalid_value("oidc.issuer", detail));
    }

    let client_id = oidc.client_id.clone().filter(|id| !id.is_empty());
    let client_id = client_id.ok_or_else(|| {
        invalid_value(
            "oidc.client_id",
            "is required: Umbel's client ID at the provider",
        )
    })?;
    let scopes = ["openid"]
        .into_iter()
        .chain(oidc.scopes.iter().map(String::as_str));
    let mut scopes: Vec<_> = scopes.collect();
    scopes.dedup();

    Ok(Some(OidcSettings {
        issuer: parse_secure_url("oidc.issuer", issuer)?,
        client_id,
        client_secret: secret(oidc)?,
        scope: scopes.join(" "),
        groups_claim: oidc.groups_claim.clone(),
        groups: groups(oidc)?,
        name_claim: oidc.name_claim.clone(),
        url: oidc
            .url
            .as_ref()
            .map(|url| parse_secure_url("oidc.url", url))
            .transpose()?,
        roots: oidc
            .ca
            .as_deref()
            .map(|path| roots("oidc.ca", path))
            .transpose()?,
    }))
}

/// Checks that a URL uses HTTPS or loopback, and strips trailing slashes.
fn parse_secure_url(key: &str, url: &str) -> Result<String, ConfigError> {
    let detail = "must be like https://sso.example.com/realms/fleet; http:// is for a provider on this machine";
    let parsed = url.parse::<Uri>().ok();
    let is_valid = parsed.is_some_and(|uri| is_secure_url(&uri) && uri.query().is_none());
    if is_valid && !url.contains('#') {
        Ok(url.trim_end_matches('/').to_owned())
    } else {
        Err(invalid_value(key, detail))
    }
}

fn secret(raw: &raw::Oidc) -> Result<Option<Secret>, ConfigError> {
    let key = "oidc.client_secret_file";
    let text = match (&raw.client_secret, &raw.client_secret_file) {
        (Some(_), Some(_)) => {
            return Err(invalid_value(
                key,
                "conflicts with `client_secret`: set only one of them",
            ));
        },
        (Some(secret), None) => secret.clone(),
        (None, Some(path)) => {
            let read_error = |error: &dyn std::fmt::Display| {
                invalid_value(key, format!("{}: {error}", path.display()))
            };
            let bytes = std::fs::read(path).map_err(|error| read_error(&error))?;
            let text = text::decode(&bytes).map_err(|error| read_error(&error))?;
            let secret = text.trim().to_owned();
            if secret.is_empty() {
                return Err(read_error(&"the file is empty"));
            }
            secret
        },
        (None, None) => return Ok(None),
    };
    Ok(Some(Secret::new(text)))
}

fn groups(raw: &raw::Oidc) -> Result<BTreeMap<String, Vec<Name>>, ConfigError> {
    if raw.groups.is_empty() {
        let detail = "must map the provider's groups to roles, or no user can log in: { fleet-admins = \"admin\" }";
        return Err(invalid_value("oidc.groups", detail));
    }

    let entries = raw.groups.iter().map(|(group, roles)| {
        let roles = roles.all().iter().map(|role| Name::parse(role));
        let roles: Result<Vec<_>, _> = roles.collect();
        let roles =
            roles.map_err(|error| invalid_value("oidc.groups", format!("`{group}`: {error}")))?;
        Ok((group.clone(), roles))
    });
    entries.collect()
}

/// Loads a root store from a certificate file.
pub(super) fn roots(key: &str, path: &Path) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in
        umbel_pki::load_certificates(path).map_err(|error| invalid_value(key, error.to_string()))?
    {
        let add_result = roots.add(certificate);
        add_result.map_err(|error| invalid_value(key, format!("{}: {error}", path.display())))?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_toml(oidc: &str) -> Result<Option<OidcSettings>, String> {
        let text = format!("[api]\nbind = \"127.0.0.1:0\"\n[oidc]\n{oidc}");
        let raw: Raw = toml::from_str(&text).map_err(|error| error.to_string())?;
        resolve(&raw).map_err(|error| error.to_string())
    }

    const VALID: &str =
        "issuer = \"https://sso.example.com/realms/fleet/\"\nclient_id = \"umbel\"\n";

    #[test]
    fn a_provider_needs_only_three_keys() {
        let oidc = resolve_toml(&format!(
            "{VALID}groups = {{ fleet-admins = \"admin\", \"/support\" = [\"viewer\", \"hq\"] }}"
        ));
        let oidc = oidc.expect("good").expect("there");
        assert_eq!(oidc.issuer, "https://sso.example.com/realms/fleet");
        assert_eq!(oidc.scope, "openid profile email");
        assert_eq!(oidc.groups["/support"].len(), 2);
        assert!(resolve_toml("").is_ok_and(|nothing| nothing.is_none()));
    }

    #[test]
    fn an_invalid_value_is_rejected_with_its_key() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("secret");
        std::fs::write(&file, "\n").expect("written");
        let groups = "groups = { a = \"admin\" }\n";
        let file = format!("client_secret_file = {:?}\n", file.display().to_string());

        for (text, key) in [
            ("client_id = \"umbel\"".to_owned(), "oidc.issuer: "),
            (VALID.replace("https", "http") + groups, "oidc.issuer: "),
            (
                VALID.replace("client_id", "url") + groups,
                "oidc.client_id: ",
            ),
            (VALID.to_owned(), "oidc.groups: "),
            (
                format!("{VALID}groups = {{ a = \"b c\" }}"),
                "oidc.groups: `a`: ",
            ),
            (
                format!("{VALID}{groups}{file}"),
                "oidc.client_secret_file: ",
            ),
            (format!("{VALID}{groups}url = \"fleet\""), "oidc.url: "),
        ] {
            let error = resolve_toml(&text).expect_err(&text);
            assert!(error.starts_with(key), "{text}: {error}");
        }

        let type_error =
            resolve_toml(&format!("{VALID}groups = {{ a = 5 }}")).expect_err("no text");
        assert!(
            type_error.contains("a string or a list of strings"),
            "{type_error}"
        );
    }

    #[test]
    fn a_secret_is_never_shown() {
        let oidc = resolve_toml(&format!(
            "{VALID}client_secret = \"hush\"\ngroups = {{ a = \"admin\" }}"
        ));
        let oidc = oidc.expect("good").expect("there");
        assert_eq!(oidc.client_secret, Some(Secret::new("hush")));
        assert!(!format!("{oidc:?}").contains("hush"));
    }
}
