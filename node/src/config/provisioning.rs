//! `[provisioning]`: who may be asked about new devices. Only this file says which addresses there are.

use std::collections::BTreeMap;

use hyper::Uri;
use umbel_core::ids::Name;
use umbel_services::provisioning::HookSettings;
use umbel_web::is_private;

use super::{ConfigError, oidc::roots, raw, resolve::wrong};

pub(super) fn resolve(raw: &raw::Provisioning) -> Result<HookSettings, ConfigError> {
    let key = "provisioning.hooks";
    let mut hooks = BTreeMap::new();
    for (name, url) in &raw.hooks {
        let name = Name::parse(name);
        let name = name.map_err(|error| wrong(key, error.to_string()))?;
        if !url.parse::<Uri>().is_ok_and(|uri| is_private(&uri)) {
            let detail = format!(
                "`{name}` must be like https://erp.example.com/devices; http:// is for this machine"
            );
            return Err(wrong(key, detail));
        }
        hooks.insert(name, url.clone());
    }
    let ca = raw.ca.as_deref();
    let roots = ca.map(|path| roots("provisioning.ca", path)).transpose()?;
    Ok(HookSettings { hooks, roots })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(text: &str) -> Result<HookSettings, String> {
        let raw: raw::Provisioning = toml::from_str(text).expect("known keys");
        resolve(&raw).map_err(|error| error.to_string())
    }

    #[test]
    fn a_hook_is_an_address_that_nobody_on_the_way_can_read() {
        for good in ["https://erp.example.com/devices", "http://127.0.0.1:9000/"] {
            let resolved = judged(&format!("hooks = {{ erp = \"{good}\" }}")).expect(good);
            assert!(resolved.hooks.values().eq([good]));
        }
        for (name, url) in [
            ("erp", "http://erp.example.com"),
            ("erp", "erp.example.com"),
            ("erp", "file:///etc/passwd"),
            ("an erp", "https://erp.example.com"),
        ] {
            let refused = judged(&format!("hooks = {{ \"{name}\" = \"{url}\" }}"));
            let refused = refused.expect_err(url);
            assert!(refused.starts_with("provisioning.hooks: "), "{refused}");
        }
    }
}
