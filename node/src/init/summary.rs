//! The output of `umbel init`.

use anyhow::{Context as _, Result};
use umbel_actors::ports::Clock as _;
use umbel_services::users::login_code;

use super::layout::Layout;
use crate::{clock::SystemClock, config::Config};

pub(super) fn prepared(layout: &Layout, host: &str) -> String {
    format!(
        "The node {host} is prepared. Start the service, or run:\n  umbel node --config {}\n\
         For a login link, run this command again without --no-start.",
        layout.config().display()
    )
}

/// `server` is the URL of the local API.
pub(super) fn ready(
    layout: &Layout,
    config: &Config,
    host: &str,
    server_url: &str,
    service_description: &str,
) -> Result<String> {
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    let directory = layout.directory.display();
    let mut lines = vec![
        format!("Umbel is ready.\n{service_description}\n"),
        format!("  Configuration   {}", layout.config().display()),
        format!("  CA certificate  {directory}/ca.pem"),
    ];
    for (name, label) in [("mqtts", "MQTT, devices"), ("apps", "MQTT, apps")] {
        if let Some(listener) = config
            .listeners
            .iter()
            .find(|listener| listener.name == name)
        {
            lines.push(format!("  {label:<16}{host}:{}", listener.bind.port()));
        }
    }
    let password_file = config.node.admin_password_file.as_ref();
    if let Some(file) = password_file.filter(|file| file.exists()) {
        lines.push(format!("  Admin password  {}", file.display()));
    }

    let console_url = config.api.as_ref().map_or_else(
        || server_url.to_owned(),
        |api| format!("https://{host}:{}", api.bind.port()),
    );
    let code = login_code(&config.node.data_dir, SystemClock::start().wall())
        .context("cannot create a login link")?;
    lines.push(format!(
        "\nOpen the console. Your browser warns until it trusts the CA certificate.\n\
         This link logs in as `admin`, once, within an hour:\n  {console_url}/login#code={code}"
    ));

    let sudo = if layout.is_system() { "sudo " } else { "" };
    let ctl = if server_url == "http://127.0.0.1:8080" {
        format!("{sudo}umbel ctl")
    } else {
        format!("{sudo}umbel ctl --server {server_url}")
    };
    lines.push(format!("\nAdd a device:\n  {ctl} device create door-7"));
    if let Some(link) = &config.cluster.link {
        lines.push(format!(
            "\nAdd a node. Create a token here:\n  {ctl} cluster join-token\n\
             Copy ca.pem and ca.key of the first node to DIR on the new machine, and run there:\n  \
             {sudo}umbel init HOST --join {host}:{} --token TOKEN --ca-dir DIR",
            link.bind.port()
        ));
    }
    Ok(lines.join("\n"))
}
