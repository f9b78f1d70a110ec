//! The demo's customers: a test issuer, the example app, and thermostats to claim.

mod issuer;
mod server;
mod thermostats;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::PathBuf,
    sync::Arc,
};

use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::watch, task::JoinSet};
use umbel_ctl::commands::{
    Connection,
    client::{Client, Method},
};

pub(super) use self::thermostats::DEVICES;
use self::{issuer::TestIssuer, server::AppServer};
use super::{create_if_missing, request_with_retry};

const APP_PORT: u16 = 8090;
const LISTENER_PORT: u16 = 8084;
const ROLE: &str = "demo-customer";
const AUTHORIZER: &str = "demo-customers";

/// A node's addresses, from the ports file.
#[derive(Deserialize)]
struct NodePorts {
    http: SocketAddr,
    api: SocketAddr,
    customers: SocketAddr,
}

/// Returns a node's listener for the app. `port_offset` is an offset to the default port. With
/// `None`, the OS assigns it.
pub(in crate::dev) fn listener_section(port_offset: Option<u16>) -> String {
    let port = port_offset.map_or(0, |offset| LISTENER_PORT + offset);
    format!(
        "\n[[listener]]\nname = \"customers\"\nkind = \"ws\"\nbind = \"127.0.0.1:{port}\"\n\
         identity = \"authorizer\"\nauthorizer = \"{AUTHORIZER}\"\norigins = [\"localhost\"]\n"
    )
}

/// The example app. Its port is bound before the nodes start, so that the ports file can list it.
pub(in crate::dev) struct CustomerApp {
    listener: TcpListener,
    pub(in crate::dev) address: SocketAddr,
    ca_file: PathBuf,
}

impl CustomerApp {
    /// Lets the OS assign the port if the default one is in use.
    pub(in crate::dev) fn bind(any_port: bool, ca_file: PathBuf) -> io::Result<Self> {
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let listener = bind(if any_port { 0 } else { APP_PORT }).or_else(|_in_use| bind(0))?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            address: listener.local_addr()?,
            listener,
            ca_file,
        })
    }

    pub(in crate::dev) fn startup_message(&self) -> String {
        format!(
            "Customer app: http://localhost:{}   (log in as `{}`, or with any other name and claim a thermostat)",
            self.address.port(),
            thermostats::OWNER
        )
    }

    /// Serves the app and simulates its thermostats until the future is dropped. `ports` is the ports file.
    pub(in crate::dev) async fn run(&self, ports: &Value, brokers: &[SocketAddr]) -> Result<()> {
        let nodes = ports.get("nodes").cloned();
        let nodes: Vec<NodePorts> =
            serde_json::from_value(nodes.unwrap_or_else(|| json!([ports])))?;
        let first_node = nodes.first().context("the demo has no node")?;
        let client = Client::new(&format!("http://{}", first_node.http))?;

        let issuer = TestIssuer::generate()?;
        let guest_client = Client::from_args(&Connection {
            server: Some(format!("https://{}", first_node.api)),
            token: Some(issuer.token(thermostats::GUEST)),
            ca: Some(self.ca_file.clone()),
            // A file that does not exist, so that the saved logins of the user play no part.
            contexts: Some(self.ca_file.with_file_name("contexts.toml")),
        })?;

        let mut tasks = JoinSet::new();
        let (ready_sender, is_ready) = watch::channel(false);
        let server = AppServer::new(issuer, &nodes, &self.ca_file, is_ready, &mut tasks).await?;
        let listener = tokio::net::TcpListener::from_std(self.listener.try_clone()?)?;
        tasks.spawn(Arc::new(server).serve(listener));

        Box::pin(create_catalog(&client, self.address)).await;
        Box::pin(thermostats::start(
            &client,
            &guest_client,
            brokers,
            &mut tasks,
        ))
        .await;
        ready_sender.send_replace(true);
        tasks.join_all().await;
        Ok(())
    }
}

async fn create_catalog(client: &Client, app: SocketAddr) {
    let role = json!({
        "description": "Customers see and control their own devices",
        "end_user": true,
        "rights": [
            { "kinds": ["devices", "events"], "verbs": ["read"] },
            { "kinds": ["shadows"], "verbs": ["read", "write"] },
            { "kinds": ["commands"], "verbs": ["write"] },
        ],
    });
    create_if_missing(client, "roles", ROLE, role).await;

    // Replaces the authorizer of an earlier run, whose port may have been another one.
    let authorizer = json!({ "spec": {
        "description": "The test issuer of `umbel dev --demo`, which logs in everyone without a password",
        "type": "jwt",
        "url": format!("http://{app}/jwks.json"),
        "issuer": issuer::ISSUER,
        "audience": issuer::AUDIENCE,
        "role": ROLE,
    }});
    let path = ["api", "v1", "authorizers", AUTHORIZER];
    request_with_retry(client, Method::PUT, &path, Some(&authorizer)).await;
}
