//! `[provisioning]`: certificate validity, and pre-provisioning hooks. Hook URLs can be set only here.

use std::collections::BTreeMap;

use hyper::Uri;
use umbel_core::{certificates::parse_validity, ids::Name};
use umbel_services::{certificates::ValiditySettings, provisioning::HookSettings};
use umbel_web::is_secure_url;

use super::{ConfigError, oidc::roots, raw, resolve::invalid_value};

pub(super) fn resolve(raw: &raw::Provisioning) -> Result<HookSettings, ConfigError> {
    let key = "provisioning.hooks";
    let mut hooks = BTreeMap::new();
    for (name, url) in &raw.hooks {
        let name = Name::parse(name);
        let name = name.map_err(|error| invalid_value(key, error.to_string()))?;
        if !url.parse::<Uri>().is_ok_and(|uri| is_secure_url(&uri)) {
            let detail = format!(
                "`{name}` must be like https://erp.example.com/devices; http:// is for this machine"
            );
            return Err(invalid_value(key, detail));
        }
        hooks.insert(name, url.clone());
    }

    let ca = raw.ca.as_deref();
    let roots = ca.map(|path| roots("provisioning.ca", path)).transpose()?;
    Ok(HookSettings { hooks, roots })
}

pub(super) fn validity(raw: &raw::Provisioning) -> Result<ValiditySettings, ConfigError> {
    let parse = |key: &'static str, text: &str| {
        parse_validity(text).map_err(|detail| invalid_value(key, detail))
    };
    Ok(ValiditySettings {
        device: parse(
            "provisioning.certificate_validity",
            &raw.certificate_validity,
        )?,
        camera: parse(
            "provisioning.camera_certificate_validity",
            &raw.camera_certificate_validity,
        )?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_toml(text: &str) -> Result<HookSettings, String> {
        let raw: raw::Provisioning = toml::from_str(text).expect("known keys");
        resolve(&raw).map_err(|error| error.to_string())
    }

    #[test]
    fn a_hook_url_must_be_https_or_loopback() {
        for good in ["https://erp.example.com/devices", "http://127.0.0.1:9000/"] {
            let resolved = resolve_toml(&format!("hooks = {{ erp = \"{good}\" }}")).expect(good);
            assert!(resolved.hooks.values().eq([good]));
        }
        for (name, url) in [
            ("erp", "http://erp.example.com"),
            ("erp", "erp.example.com"),
            ("erp", "file:///etc/passwd"),
            ("an erp", "https://erp.example.com"),
        ] {
            let refused = resolve_toml(&format!("hooks = {{ \"{name}\" = \"{url}\" }}"));
            let refused = refused.expect_err(url);
            assert!(refused.starts_with("provisioning.hooks: "), "{refused}");
        }
    }
}
