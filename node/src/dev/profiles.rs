//! `umbel dev --profile`: applies profiles at startup, and adds the settings that built-in profiles
//! need.

use std::{net::SocketAddr, path::Path, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use umbel_core::{
    catalog::{Kind, document::Document},
    certificates::KeyKind,
};

use umbel_ctl::commands::{
    client::{Client, Method},
    profiles::documents,
};

/// Time allowed for a new cluster to commit the profiles and replicate them to all nodes.
const APPLY_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the configuration that a built-in profile needs. `port` maps a default port to this
/// node's port.
fn sections(profile: &str, port: &dyn Fn(u16) -> u16) -> String {
    match profile {
        "hive-cam" => format!("\n[cameras]\nbind = \"127.0.0.1:{}\"\n", port(8480)),
        "f2" => format!("\n[f2_certificates]\nbind = \"127.0.0.1:{}\"\n", port(8081)),
        _ => String::new(),
    }
}

/// Returns the banner line for a profile. `ports` is the content of the ports file.
fn startup_message(profile: &str, ports: &Value) -> String {
    let address = |listener: &str| ports.get(listener).and_then(Value::as_str).unwrap_or("off");
    match profile {
        "hive-cam" => format!(
            "Profile hive-cam is applied: cameras connect to https://{}, `umbel-loadtest cameras` simulates four, and http://{}/cameras shows them.",
            address("camera"),
            address("http")
        ),
        "f2" => format!(
            "Profile f2 is applied: controllers get certificates at http://{}/issue, and `umbel-loadtest controllers` simulates four.",
            address("f2_certificates")
        ),
        _ => format!(
            "Profile {profile} is applied: `umbel ctl profile status` shows how it handles messages."
        ),
    }
}

/// The resources that `--profile` names.
#[derive(Clone, Debug, Default)]
pub struct SelectedProfiles(Vec<Document>);

impl SelectedProfiles {
    /// Reads and validates built-in profiles and files.
    pub fn read(names: &[String]) -> Result<Self> {
        let mut selected = Vec::new();
        for name in names {
            let loaded =
                documents(Path::new(name)).map_err(|error| anyhow!("--profile: {error}"))?;
            selected.extend(loaded);
        }
        selected.sort_by_key(|document| document.kind.dependency_order());
        Ok(Self(selected))
    }

    /// Returns whether a profile with this name is selected, either built in or as a modified copy.
    pub fn has(&self, profile: &str) -> bool {
        self.names().contains(&profile)
    }

    /// Returns the key type for a new CA and the server. Cameras and controllers are only known to
    /// accept RSA.
    pub(super) fn key_kind(&self) -> KeyKind {
        if self.has("f2") || self.has("hive-cam") {
            KeyKind::Rsa2048
        } else {
            KeyKind::default()
        }
    }

    fn names(&self) -> Vec<&str> {
        let profiles = self
            .0
            .iter()
            .filter(|document| document.kind == Kind::Profile);
        let mut names: Vec<_> = profiles.map(|document| document.name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Returns the profiles' extra node configuration. `port_offset` is an offset to the default
    /// ports. With `None`, the OS assigns them.
    pub(super) fn configuration(&self, port_offset: Option<u16>) -> String {
        let port = |default_port: u16| port_offset.map_or(0, |offset| default_port + offset);
        self.names()
            .iter()
            .map(|name| sections(name, &port))
            .collect()
    }

    /// Returns the profiles' lines for the startup banner.
    pub fn startup_messages(&self, ports: &Value) -> impl Iterator<Item = String> {
        self.names()
            .into_iter()
            .map(move |name| startup_message(name, ports))
    }

    /// Applies the resources on the first node and waits until all nodes have them.
    pub async fn apply(&self, api_addresses: &[SocketAddr]) -> Result<()> {
        let clients = api_addresses
            .iter()
            .map(|api| Client::new(&format!("http://{api}")));
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        let Some(first_client) = clients.first() else {
            return Ok(());
        };

        let deadline = Instant::now() + APPLY_TIMEOUT;
        for Document {
            kind, name, spec, ..
        } in &self.0
        {
            let path = ["api", "v1", kind.plural(), name.as_str()];
            let put = put(
                first_client,
                &path,
                format!(r#"{{"spec":{spec}}}"#),
                deadline,
            )
            .await;
            let revision = put.with_context(|| format!("{kind} {name} is not applied"))?;
            for client in &clients {
                let is_applied =
                    |resource: Value| resource.get("revision").and_then(Value::as_u64) >= revision;
                while !client.get(&path, &[]).await.is_ok_and(is_applied)
                    && Instant::now() < deadline
                {
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        Ok(())
    }
}

/// Stores a resource, with retries, and returns its new revision.
async fn put(
    client: &Client,
    path: &[&str],
    body: String,
    deadline: Instant,
) -> Result<Option<u64>> {
    loop {
        let reply = client
            .request(Method::PUT, path, &[], Some(body.clone()), None)
            .await?;
        match reply.status {
            200 | 201 => return Ok(reply.body.get("revision").and_then(Value::as_u64)),
            429 | 503 | 504 if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            status => bail!(umbel_ctl::commands::failure::CommandError::from_response(
                status,
                &reply.body
            )),
        }
    }
}
