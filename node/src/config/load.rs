//! Loads raw values from the file and the environment, tracking the origin of each.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt::Write as _,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use toml::{Table, Value};
use umbel_core::{catalog::Kind, text};

use super::{
    Config, ConfigError, ConfiguredResource, addresses,
    raw::{self, Raw},
    resolve,
    suggest::with_suggestion,
};

const PREFIX: &str = "UMBEL__";
/// Characters that word processors and web pages substitute for quotes and spaces.
const LOOKALIKES: [char; 7] = ['“', '”', '„', '‘', '’', '\u{a0}', '\u{200b}'];

/// The source of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    File(PathBuf),
    Environment(String),
}

/// A validated configuration, with the origin of every non-default value.
#[derive(Debug)]
pub struct LoadedConfig {
    pub config: Config,
    /// The values as written, with defaults filled in.
    pub(super) raw: Raw,
    /// Dotted key → origin.
    pub(super) origins: BTreeMap<String, Origin>,
}

impl LoadedConfig {
    /// Returns every TCP bind address with its configuration key.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        addresses::tcp_bind_addresses(&self.raw)
    }

    /// Returns the files read at startup, each with its configuration key.
    pub fn files(&self) -> Vec<(String, PathBuf)> {
        let tls = &self.raw.tls;
        let policy = &self.raw.policy;
        let tls = [
            ("tls.ca", &tls.ca),
            ("tls.certificate", &tls.certificate),
            ("tls.key", &tls.key),
        ];
        let tls = tls.into_iter().filter(|_| self.config.tls.is_some());
        let api = &self.raw.api;
        let api = [("api.certificate", &api.certificate), ("api.key", &api.key)];
        let api = api.into_iter().filter(|_| self.config.api.is_some());

        let oidc = &self.raw.oidc;
        let oidc = [
            ("oidc.client_secret_file", &oidc.client_secret_file),
            ("oidc.ca", &oidc.ca),
        ];
        let oidc = oidc.into_iter().filter(|_| self.config.oidc.is_some());
        let provisioning = [("provisioning.ca", &self.raw.provisioning.ca)];
        let cameras = self.config.cameras.as_ref();
        let cameras = cameras.map(|_| ("cameras.ca", &self.raw.cameras.ca));

        let media = &self.raw.media;
        let media = [
            ("media.s3_secret_key_file", &media.s3_secret_key_file),
            ("media.s3_ca", &media.s3_ca),
        ];
        let backup = &self.raw.backup;
        let backup = [
            ("backup.passphrase_file", &backup.passphrase_file),
            ("backup.s3_secret_key_file", &backup.s3_secret_key_file),
            ("backup.s3_ca", &backup.s3_ca),
        ];

        let clickhouse = &self.raw.history.clickhouse;
        let clickhouse = [
            (super::clickhouse::PASSWORD_FILE, &clickhouse.password_file),
            (super::clickhouse::CA, &clickhouse.ca),
        ];
        let cluster = [(
            "cluster.bootstrap_secret_file",
            &self.raw.cluster.bootstrap_secret_file,
        )];
        let policies = [
            ("policy.device", &policy.device),
            ("policy.app", &policy.app),
        ];

        let files = tls
            .chain(api)
            .chain(oidc)
            .chain(provisioning)
            .chain(cameras)
            .chain(media)
            .chain(backup)
            .chain(clickhouse)
            .chain(cluster)
            .chain(policies)
            .map(|(key, path)| (key.to_owned(), path));
        let users = self.raw.user.iter();
        let users = users.map(|user| (format!("user `{}`", user.name), &user.policy));
        files
            .chain(users)
            .filter_map(|(key, path)| Some((key, path.clone()?)))
            .collect()
    }
}

/// Reads the file, if any, applies environment overrides and validates the result.
///
/// `environment` is the entire environment (`std::env::vars_os`). Unrelated variables are ignored,
/// whatever they contain.
pub fn load(
    path: Option<&Path>,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<LoadedConfig, ConfigError> {
    let mut origins = BTreeMap::new();
    let mut table = match path {
        Some(path) => {
            let table = read(path)?;
            record_origins(&table, "", &Origin::File(path.to_owned()), &mut origins);
            table
        },
        None => Table::new(),
    };
    let mut raw = Raw::default();
    if path.is_some() {
        raw = deserialize_raw(&table, || display_path(path))?;
    }

    for (name, value) in environment {
        let name = name.to_string_lossy();
        if name.starts_with(PREFIX) {
            let text = value.into_string().map_err(|value| ConfigError::Syntax {
                location: format!("environment variable {name}"),
                detail: format!("`{}` is not UTF-8", value.display()),
            })?;
            raw = apply_env_variable(&mut table, &name, &text, &mut origins)?;
        }
    }

    if path.is_none() && raw.listener.is_empty() {
        raw.listener.push(raw::Listener::loopback_default());
    }
    let memory = crate::compose::memory_limit_bytes(raw.memory.limit.map(|size| size.0));
    super::mqtt::derive_limits(
        &mut raw.mqtt,
        memory.unwrap_or(0),
        crate::compose::mqtt_descriptors(),
    );

    let mut config = resolve::resolve(&raw).map_err(|error| with_origin(error, path, &origins))?;
    config.configured_resources = configured_resources(&raw, path);
    if crate::datadir::is_drill(&config.node.data_dir) {
        config.isolate_for_drill();
    }
    Ok(LoadedConfig {
        config,
        raw,
        origins,
    })
}

/// Lists the users and policies that the configuration defines, with their files.
fn configured_resources(raw: &Raw, path: Option<&Path>) -> Vec<ConfiguredResource> {
    let policies = [("device", &raw.policy.device), ("app", &raw.policy.app)];
    let policies = policies
        .into_iter()
        .filter_map(|(name, file)| Some((Kind::Policy, name, file.as_deref()?)));
    let users = raw.user.iter();
    let users = users.filter_map(|user| Some((Kind::User, user.name.as_str(), path?)));
    let resources = policies
        .chain(users)
        .map(|(kind, name, file)| ConfiguredResource {
            kind,
            name: name.to_owned(),
            file: std::path::absolute(file).unwrap_or_else(|_| file.to_owned()),
        });
    resources.collect()
}

fn display_path(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

fn deserialize_raw(table: &Table, location: impl Fn() -> String) -> Result<Raw, ConfigError> {
    // Through text, because a second deserializer would compile the whole configuration twice.
    let parsed = toml::from_str(&table.to_string());
    parsed.map_err(|e: toml::de::Error| ConfigError::Syntax {
        location: location(),
        detail: with_suggestion(e.message()),
    })
}

/// Adds the origin of an invalid value to its error. Lists and missing keys are attributed to the
/// file.
fn with_origin(
    error: ConfigError,
    path: Option<&Path>,
    origins: &BTreeMap<String, Origin>,
) -> ConfigError {
    match error {
        ConfigError::Value { key, detail, .. } => {
            let location = match origins.get(&key) {
                Some(Origin::Environment(name)) => format!("environment variable {name}: "),
                Some(Origin::File(_)) | None => {
                    path.map_or_else(String::new, |path| format!("{}: ", path.display()))
                },
            };
            ConfigError::Value {
                location,
                key,
                detail,
            }
        },
        other @ (ConfigError::File { .. } | ConfigError::Syntax { .. }) => other,
    }
}

/// Parses the file into raw values first, so that an unknown key is reported with its line.
fn read(path: &Path) -> Result<Table, ConfigError> {
    let bytes = fs::read(path).map_err(|source| ConfigError::File {
        path: path.to_owned(),
        source,
    })?;
    let text = text::decode(&bytes).map_err(|cause| ConfigError::Syntax {
        location: path.display().to_string(),
        detail: cause.to_string(),
    })?;

    let syntax_error = |e: toml::de::Error| {
        let line_number = e.span().map_or(0, |span| {
            1 + text
                .bytes()
                .take(span.start)
                .filter(|byte| *byte == b'\n')
                .count()
        });
        let mut detail = with_suggestion(e.message());
        let line_text = text
            .lines()
            .nth(line_number.saturating_sub(1))
            .unwrap_or_default();
        if let Some(c) = line_text.chars().find(|c| LOOKALIKES.contains(c)) {
            write!(
                detail,
                "; {c:?} in this line only looks like a quote or a space"
            )
            .unwrap_or_default();
        }
        ConfigError::Syntax {
            location: format!("{}:{line_number}", path.display()),
            detail,
        }
    };

    toml::from_str::<Raw>(&text).map_err(syntax_error)?;
    toml::from_str::<Table>(&text).map_err(syntax_error)
}

fn record_origins(
    table: &Table,
    prefix: &str,
    origin: &Origin,
    origins: &mut BTreeMap<String, Origin>,
) {
    for (key, value) in table {
        let path = if prefix.is_empty() {
            key.clone()
        } else {
            format!("{prefix}.{key}")
        };
        // Any other table is the value of one key.
        if let Value::Table(inner) = value
            && raw::is_section(&path)
        {
            record_origins(inner, &path, origin, origins);
        } else {
            origins.insert(path, origin.clone());
        }
    }
}

/// Applies `UMBEL__SECTION__KEY=value` to `section.key`. The value is parsed as TOML. It is used as
/// a string if it is not valid TOML or if the key expects a string, as with a zone named `1`.
fn apply_env_variable(
    table: &mut Table,
    name: &str,
    text: &str,
    origins: &mut BTreeMap<String, Origin>,
) -> Result<Raw, ConfigError> {
    let location = || format!("environment variable {name}");
    let syntax_error = |detail: &str| ConfigError::Syntax {
        location: location(),
        detail: detail.to_owned(),
    };

    let path = name.get(PREFIX.len()..).unwrap_or_default().to_lowercase();
    let path = path.replace("__", ".");
    let nested = path
        .rsplit_once('.')
        .filter(|(section, _)| raw::is_section(section));
    let Some((section, key)) = nested.or_else(|| path.split_once('.')) else {
        return Err(syntax_error("expected UMBEL__SECTION__KEY"));
    };
    if section_mut(table, section).is_none() {
        return Err(syntax_error("names a list; lists are written in the file"));
    }

    let mut try_value = |value: Value| {
        if let Some(inner) = section_mut(table, section) {
            inner.insert(key.to_owned(), value);
        }
        deserialize_raw(table, location)
    };
    let value = toml::from_str::<Table>(&format!("value = {text}")).ok();
    let value = value.filter(|parsed| parsed.len() == 1);
    let value = value.and_then(|mut parsed| parsed.remove("value"));
    let as_text = Value::String(text.to_owned());
    let raw = match value {
        Some(value) => try_value(value).or_else(|value_error| {
            // Report the error that best describes the expected value.
            let is_type_error =
                |error: &ConfigError| error.to_string().contains(": invalid type: ");
            try_value(as_text).map_err(|error| {
                if is_type_error(&error) {
                    value_error
                } else {
                    error
                }
            })
        })?,
        None => try_value(as_text)?,
    };

    let origin = Origin::Environment(name.to_owned());
    origins.insert(format!("{section}.{key}"), origin);
    Ok(raw)
}

/// Creates the section if it is missing. Returns `None` if the dotted path names a list.
fn section_mut<'a>(table: &'a mut Table, path: &str) -> Option<&'a mut Table> {
    path.split('.').try_fold(table, |table, name| {
        table
            .entry(name)
            .or_insert_with(|| Value::Table(Table::new()))
            .as_table_mut()
    })
}
