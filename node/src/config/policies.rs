//! Loads authorization policies from files.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
};

use umbel_core::{
    ids::Name,
    policy::{Policy, Subject},
    text,
};
use umbel_services::identity::UserPolicy;

use super::{ConfigError, raw, resolve::invalid_value, resolved::Policies};

/// The policies of `[policy]`.
pub(super) fn resolve(raw: &raw::Policy) -> Result<Policies, ConfigError> {
    let read_optional = |key: &str, path: &Option<PathBuf>, subject| {
        let path = path.as_ref();
        path.map(|path| read(key, path, subject)).transpose()
    };
    Ok(Policies {
        device: read_optional("policy.device", &raw.device, Subject::Device)?,
        app: read_optional("policy.app", &raw.app, Subject::App)?,
        inline: raw.inline.clone(),
    })
}

/// Resolves a user's policy setting to a file or a catalog policy. A value that looks like a path
/// is treated as a file.
pub(super) fn resolve_user_policy(
    key: &str,
    configured: Option<&Path>,
) -> Result<UserPolicy, ConfigError> {
    let Some(path) = configured else {
        return Ok(UserPolicy::AppDefault);
    };
    let name = path.to_str().filter(|text| !text.contains('.'));
    let name = name.and_then(|text| Name::parse(text).ok());
    match name {
        Some(name) if !path.exists() => Ok(UserPolicy::Named(name)),
        Some(_) | None => read(key, path, Subject::App).map(UserPolicy::File),
    }
}

/// Reads and parses a policy file.
pub(super) fn read(key: &str, path: &Path, subject: Subject) -> Result<Policy, ConfigError> {
    let file_error =
        |error: &dyn Display| invalid_value(key, format!("{}: {error}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| file_error(&error))?;
    let text = text::decode(&bytes).map_err(|error| file_error(&error))?;
    Policy::parse_for(&text, subject).map_err(|error| file_error(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"iot:*","Resource":"*"}}"#;

    fn load_policy_bytes(bytes: &[u8], subject: Subject) -> Result<(), String> {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("app.json");
        std::fs::write(&path, bytes).expect("written");
        read("policy.app", &path, subject)
            .map(drop)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn policy_files_may_have_a_bom_or_be_utf16() {
        let wide: Vec<u8> = format!("\u{feff}{VALID}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for bytes in [
            VALID.as_bytes(),
            format!("\u{feff}{VALID}\r\n").as_bytes(),
            &wide,
        ] {
            assert_eq!(load_policy_bytes(bytes, Subject::App), Ok(()));
        }
    }

    #[test]
    fn a_user_policy_is_a_file_or_a_catalog_name() {
        let resolve = |text: &str| resolve_user_policy("user `x`", Some(Path::new(text)));
        assert!(matches!(resolve("backend"), Ok(UserPolicy::Named(_))));
        for file in ["backend.json", "/etc/umbel/backend", "./backend"] {
            assert!(resolve(file).is_err(), "{file} does not exist");
        }
    }

    #[test]
    fn an_error_names_key_file_statement_element_and_value() {
        let text = VALID.replace("\"*\"", "\"topic/${iot:Connection.Thing.ThingName}\"");
        assert_eq!(load_policy_bytes(text.as_bytes(), Subject::Device), Ok(()));
        let refused =
            load_policy_bytes(text.as_bytes(), Subject::App).expect_err("apps are no things");
        for part in [
            "policy.app: ",
            "app.json: ",
            "statement 1: ",
            "Resource topic/${iot:Connection.Thing.ThingName}: ",
        ] {
            assert!(refused.contains(part), "{part} in {refused}");
        }
    }
}
