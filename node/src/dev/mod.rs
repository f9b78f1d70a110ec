//! `umbel dev`: sets up and runs a local development environment.
//!
//! It writes an ordinary configuration file and starts an ordinary node from it, so that it behaves
//! like a real deployment.

mod agent;
pub mod console;
mod demo;
mod firmware;
mod many;
pub mod profiles;
pub mod simulate;
mod watch;

use std::{
    fs,
    future::Future,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use umbel_actors::ports::Clock;
use umbel_core::ids::DeviceId;
use umbel_ctl::output::print_error;
use umbel_pki::{CERTIFICATE_FILE, CertificateAuthority, write_secret};

use self::demo::customers::{self, CustomerApp};
use crate::{cli::DevArgs, clock::SystemClock, compose::Endpoints};

/// Holds the first user's password, next to the CA directory.
const PASSWORD_FILE: &str = "admin-password";
/// Holds the access keys for AWS tools.
const CREDENTIALS_FILE: &str = "aws-credentials";
/// The device whose certificate the copy-paste commands use.
const SAMPLE_DEVICE: &str = "lamp";

/// Files of a development node.
pub struct Files {
    pub config_file: PathBuf,
    /// The CA certificate.
    pub ca_file: PathBuf,
    /// The CA directory.
    ca_dir: PathBuf,
    sample_device_paths: (PathBuf, PathBuf),
    /// The section `[backup]` of all nodes. Empty without `--demo`.
    backup_section: String,
    /// Set only with `--demo`.
    customer_app: Option<Arc<CustomerApp>>,
    /// The profiles selected with `--profile`.
    pub profiles: profiles::SelectedProfiles,
}

impl Files {
    /// Renders the sections that the profiles and the demo add to a node's configuration.
    fn extra_sections(&self, port_offset: Option<u16>) -> String {
        let mut text = self.profiles.configuration(port_offset) + &self.backup_section;
        if self.customer_app.is_some() {
            text += &customers::listener_section(port_offset);
        }
        text
    }

    /// Adds the address of the demo's customer app to a ports file.
    pub fn add_app_address(&self, ports: &mut Value) {
        if let Some((app, ports)) = self.customer_app.as_ref().zip(ports.as_object_mut()) {
            ports.insert("customer_app".to_owned(), json!(app.address));
        }
    }
}

/// Runs the simulated devices, and the demo's customer app, until the returned set is dropped.
/// `ports` is the ports file.
pub fn start_simulation(
    files: &Files,
    device_count: usize,
    ports: Value,
    brokers: Vec<SocketAddr>,
    mut print: impl FnMut(&str),
) -> JoinSet<()> {
    let api = ports
        .get("http")
        .and_then(|http| http.as_str()?.parse().ok());
    let Some((api, app)) = api.zip(files.customer_app.clone()) else {
        return simulate::start(device_count, &brokers);
    };
    print(&demo::startup_message(device_count));
    print(&app.startup_message());

    let mut tasks = JoinSet::new();
    tasks.spawn(Box::pin(demo::run_demo(device_count, api, brokers.clone())));
    tasks.spawn(async move {
        if let Err(error) = Box::pin(app.run(&ports, &brokers)).await {
            print_error(format_args!("cannot serve the customer app: {error:#}"));
        }
    });
    tasks
}

/// Creates certificates and a configuration in the data directory. Keeps an existing CA and sample
/// device certificate, but regenerates the server certificate and the configuration from the
/// arguments.
pub fn prepare(args: &DevArgs) -> Result<Files> {
    let profiles = profiles::SelectedProfiles::read(&args.profiles)?;
    let folder = utf8_data_dir(&args.data)?;
    fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;

    let now = SystemClock::start().wall();
    let ca_dir = folder.join("ca");
    let key_kind = profiles.key_kind();
    let ca = CertificateAuthority::open(&ca_dir, "Umbel development authority", key_kind, now)?;
    let names: Vec<String> = ["localhost", "127.0.0.1", "::1"]
        .into_iter()
        .map(str::to_owned)
        .chain(args.names.iter().cloned())
        .collect();
    ca.issue_server_with(&names, key_kind, now)?
        .write(&ca_dir, "server")?;
    let sample_device_paths = sample_certificate(&ca, &folder, now)?;

    let ca_file = ca_dir.join(CERTIFICATE_FILE);
    let (backup_section, customer_app) = if args.demo {
        let app = CustomerApp::bind(args.any_port, ca_file.clone());
        let app = app.context("cannot open a port for the customer app")?;
        (prepare_backups(&folder)?, Some(Arc::new(app)))
    } else {
        (String::new(), None)
    };
    let files = Files {
        config_file: folder.join("umbel.toml"),
        ca_file,
        ca_dir,
        sample_device_paths,
        backup_section,
        customer_app,
        profiles,
    };

    let port_offset = (!args.any_port).then_some(0);
    let text = configuration(&folder.join("state"), &files.ca_dir, port_offset, "");
    let text = text + &files.extra_sections(port_offset);
    fs::write(&files.config_file, text).with_context(|| files.config_file.display().to_string())?;
    Ok(files)
}

/// Creates the folder for the demo's backups, and returns their section of the configuration.
fn prepare_backups(data_dir: &Path) -> Result<String> {
    let folder = data_dir.join("backups");
    fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;

    // Without it, the demo starts with an alert about secrets that its backups lack.
    let passphrase_file = data_dir.join("backup-passphrase");
    if !passphrase_file.exists() {
        write_secret(&passphrase_file, &hex::encode(rand::random::<[u8; 16]>()))?;
    }

    let [folder, passphrase_file] =
        [folder, passphrase_file].map(|path| toml::Value::String(path.display().to_string()));
    Ok(format!(
        "\n[backup]\nfolder = {folder}\npassphrase_file = {passphrase_file}\nevery = \"1h\"\nkeep = 2\n"
    ))
}

/// Returns a UTF-8 path to the data directory, for the configuration file. Uses the relative path
/// if the absolute one is not UTF-8.
fn utf8_data_dir(data_dir: &Path) -> Result<PathBuf> {
    let folder = std::path::absolute(data_dir)?;
    if folder.to_str().is_some() {
        return Ok(folder);
    }
    anyhow::ensure!(
        data_dir.to_str().is_some(),
        "`{}` is not UTF-8, and no configuration file could name it; choose another folder with --data",
        data_dir.display()
    );
    Ok(data_dir.to_owned())
}

fn sample_certificate(
    ca: &CertificateAuthority,
    folder: &Path,
    now: umbel_core::time::Timestamp,
) -> Result<(PathBuf, PathBuf)> {
    let devices_dir = folder.join("devices");
    let path_with_extension = |suffix: &str| devices_dir.join(format!("{SAMPLE_DEVICE}.{suffix}"));
    if !path_with_extension("pem").exists() || !path_with_extension("key").exists() {
        let device = DeviceId::parse(SAMPLE_DEVICE)?;
        ca.issue_device(&device, now)?
            .write(&devices_dir, SAMPLE_DEVICE)?;
    }
    Ok((path_with_extension("pem"), path_with_extension("key")))
}

/// Renders a node configuration. `port_offset` is an offset to the default ports. With `None`, the
/// OS assigns them.
fn configuration(
    data_dir: &Path,
    ca_dir: &Path,
    port_offset: Option<u16>,
    cluster_section: &str,
) -> String {
    let port = |default_port: u16| port_offset.map_or(0, |offset| default_port + offset);
    let quoted = |path: PathBuf| toml::Value::String(path.display().to_string());

    format!(
        "# Written by `umbel dev`, every time it starts.\n\
         [node]\ndata_dir = {data_dir}\nadmin_password_file = {password}\naws_credentials_file = {credentials}\n\n\
         {cluster_section}\
         [tls]\nca = {ca}\ncertificate = {certificate}\nkey = {key}\n\n\
         [shadow]\ndelta_on_subscribe = true\n\n\
         [http]\nbind = \"127.0.0.1:{http}\"\n\n\
         [api]\nbind = \"127.0.0.1:{api}\"\n\n\
         [aws]\nbind = \"127.0.0.1:{aws}\"\n\n\
         [[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:{mqtt}\"\nidentity = \"anonymous\"\n\n\
         [[listener]]\nname = \"mqtts\"\nkind = \"tls\"\nbind = \"127.0.0.1:{mqtts}\"\nidentity = \"certificate\"\n\n\
         [[listener]]\nname = \"ws\"\nkind = \"ws\"\nbind = \"127.0.0.1:{ws}\"\nidentity = \"anonymous\"\norigins = [\"localhost\"]\n",
        data_dir = quoted(data_dir.to_owned()),
        password = quoted(ca_dir.with_file_name(PASSWORD_FILE)),
        credentials = quoted(ca_dir.with_file_name(CREDENTIALS_FILE)),
        ca = quoted(ca_dir.join("ca.pem")),
        certificate = quoted(ca_dir.join("server.pem")),
        key = quoted(ca_dir.join("server.key")),
        http = port(8080),
        api = port(8444),
        aws = port(8443),
        mqtt = port(1883),
        mqtts = port(8883),
        ws = port(8083),
    )
}

/// Adds a hint to an address-in-use error, the most common first-run problem.
pub fn with_hint(error: anyhow::Error) -> anyhow::Error {
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    if causes.any(|cause| cause.kind() == io::ErrorKind::AddrInUse) {
        error.context("another program uses the port; --any-port lets the system choose")
    } else {
        error
    }
}

/// Renders the startup banner: the endpoints and three commands to copy.
pub fn startup_banner(files: &Files, bound: &Endpoints, device_count: usize) -> String {
    let address = |name: &str| {
        bound
            .listeners
            .get(name)
            .map_or_else(|| "off".to_owned(), ToString::to_string)
    };
    let port = |name: &str| bound.listeners.get(name).map_or(0, SocketAddr::port);
    let http = bound
        .http
        .map_or_else(|| "off".to_owned(), |http| format!("http://{http}"));
    let https_url = |bound: Option<SocketAddr>| {
        bound.map_or_else(
            || "off".to_owned(),
            |bound| format!("https://localhost:{}", bound.port()),
        )
    };
    let certificate = files.sample_device_paths.0.display();
    let key = files.sample_device_paths.1.display();
    let thing = if device_count > 0 {
        simulate::name(1)
    } else {
        "kettle".to_owned()
    };

    format!(
        "\n\
         Umbel is ready.\n\n\
         \x20 MQTT              {mqtt}   (anyone on this machine)\n\
         \x20 MQTT over TLS     {mqtts}   (device certificates)\n\
         \x20 MQTT, WebSocket   {ws}\n\
         \x20 API               {http}/api/v1/devices   /readyz   /metrics\n\
         \x20 API, with login   {api}\n\
         \x20 AWS data plane    {aws}   (also the control plane; keys: {credentials})\n\n\
         Watch a device's shadow change:\n\
         \x20 mosquitto_sub -h 127.0.0.1 -p {mqtt_port} -t '$aws/things/{thing}/shadow/update/#' -v\n\n\
         Set its desired state:\n\
         \x20 mosquitto_pub -h 127.0.0.1 -p {mqtt_port} -t '$aws/things/{thing}/shadow/update' -m '{{\"state\":{{\"desired\":{{\"interval\":5}}}}}}'\n\n\
         Connect as a device, with a certificate:\n\
         \x20 mosquitto_pub -h localhost -p {mqtts_port} --cafile {ca} --cert {certificate} --key {key} -i {SAMPLE_DEVICE} -t '$aws/things/{SAMPLE_DEVICE}/shadow/update' -m '{{\"state\":{{\"reported\":{{\"on\":true}}}}}}'\n",
        mqtt = address("mqtt"),
        api = https_url(bound.api),
        aws = https_url(bound.aws),
        credentials = files.ca_dir.with_file_name(CREDENTIALS_FILE).display(),
        mqtts = address("mqtts"),
        ws = address("ws"),
        mqtt_port = port("mqtt"),
        mqtts_port = port("mqtts"),
        ca = files.ca_file.display(),
    )
}

/// Starts a cluster with simulated devices, and reports its changes until `shutdown` completes.
pub async fn cluster(
    args: &DevArgs,
    files: &Files,
    shutdown: impl Future<Output = ()>,
    mut print: impl FnMut(&str),
) -> Result<()> {
    let mut members = Box::pin(many::start(args, files)).await?;
    let api_addresses: Vec<_> = members.iter().map(|member| member.ports.http).collect();
    files.profiles.apply(&api_addresses).await?;
    let mut ports = many::ports_json(&members, &files.ca_file);
    files.add_app_address(&mut ports);
    if let Some(path) = &args.ports_file {
        crate::ports_file::write_json(path, &ports)?;
    }

    print(&cluster_banner(&members, args.devices));
    files
        .profiles
        .startup_messages(&ports)
        .for_each(|line| print(&line));
    if let Some(first) = members.first() {
        print(&console::login_hint(
            files,
            &first.config_file,
            first.ports.http,
        ));
    }

    let brokers: Vec<_> = members.iter().map(|member| member.ports.mqtt).collect();
    let device_tasks = start_simulation(files, args.devices, ports, brokers, &mut print);
    tokio::select! {
        () = shutdown => {},
        () = watch::watch(&mut members, &mut print) => {},
    }

    drop(device_tasks);
    many::stop_all(members).await;
    Ok(())
}

/// Renders the cluster's startup banner: node addresses and commands to try.
fn cluster_banner(members: &[many::Member], device_count: usize) -> String {
    let mut lines = vec![format!(
        "  {:<6}{:<18}{:<7}{:<11}{:<24}{:<7}{:<9}log",
        "node", "MQTT", "TLS", "WebSocket", "API", "AWS", "pid"
    )];
    lines.extend(members.iter().map(|member| {
        let ports = &member.ports;
        format!(
            "  {:<6}{:<18}{:<7}{:<11}{:<24}{:<7}{:<9}{}",
            member.id,
            ports.mqtt.to_string(),
            ports.mqtts.port(),
            ports.ws.port(),
            format!("http://{}", ports.http),
            ports.aws.port(),
            member.pid(),
            member.log_file.display()
        )
    }));

    let count = members.len();
    let lines = lines.join("\n");
    let Some((first, last)) = members.first().zip(members.last()) else {
        return lines;
    };
    let thing = if device_count > 0 {
        simulate::name(1)
    } else {
        "kettle".to_owned()
    };

    format!(
        "\n\
         Umbel is ready: {count} nodes accept clients. A line below says when every shard has its replicas.\n\n\
         {lines}\n\n\
         See it:\n\
         \x20 umbel ctl --server http://{http} node list --watch\n\
         \x20 mosquitto_sub -h 127.0.0.1 -p {one} -t '$aws/things/{thing}/shadow/update/#' -v\n\
         \x20 mosquitto_pub -h 127.0.0.1 -p {other} -t '$aws/things/{thing}/shadow/update' -m '{{\"state\":{{\"desired\":{{\"interval\":5}}}}}}'\n",
        http = first.ports.http,
        one = first.ports.mqtt.port(),
        other = last.ports.mqtt.port(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demo_schedules_backups_to_an_existing_folder() {
        let data = tempfile::tempdir().unwrap();
        let args = DevArgs {
            data: data.path().into(),
            nodes: 1,
            devices: 0,
            demo: true,
            any_port: true,
            ports_file: None,
            names: Vec::new(),
            profiles: Vec::new(),
        };
        let text = fs::read_to_string(prepare(&args).unwrap().config_file).unwrap();
        let config: toml::Table = toml::from_str(&text).unwrap();
        assert!(Path::new(config["backup"]["folder"].as_str().unwrap()).is_dir());
    }
}
