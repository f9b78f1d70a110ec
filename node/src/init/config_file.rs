//! The generated configuration file.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _},
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use toml::{Table, Value};
use umbel_ctl::{
    ownership::{Reader, grant_read},
    text_file,
};
use umbel_pki::write_secret;

use super::layout::{Layout, is_present};
use crate::cli::InitArgs;

const HEADER: &str = "# Created by `umbel init`.";
const SHIPPED: &str = include_str!("../../deploy/umbel.toml");
const SHIPPED_BACKUP: &str = "umbel.toml.before-init";
const API_PORT: u16 = 8444;
const CLUSTER_PORT: u16 = 7400;

/// The configuration file before the command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    Absent,
    /// Has only the settings of the package.
    Shipped,
    /// Comes from an earlier run, and may have been edited.
    Generated,
}

impl Existing {
    /// Fails if the file is the operator's own.
    pub(super) fn read(layout: &Layout) -> Result<Self> {
        let path = layout.config();
        if !is_present(&path) {
            return Ok(Self::Absent);
        }
        let text = text_file::read(&path).with_context(|| path.display().to_string())?;
        if text.contains(HEADER) {
            return Ok(Self::Generated);
        }

        let shipped: Table = toml::from_str(SHIPPED)?;
        ensure!(
            toml::from_str::<Table>(&text).is_ok_and(|settings| settings == shipped),
            "nothing was changed: {} has your own settings: move that file away, or choose another directory with --dir",
            path.display()
        );
        let backup = layout.directory.join(SHIPPED_BACKUP);
        ensure!(
            !is_present(&backup),
            "nothing was changed: {} exists: move that file away",
            backup.display()
        );
        Ok(Self::Shipped)
    }
}

/// Rejects flags that would have no effect, because the file of an earlier run is kept.
pub(super) fn check_flags(path: &Path, args: &InitArgs) -> Result<()> {
    let context = || path.display().to_string();
    let text = text_file::read(path).with_context(context)?;
    let settings: Table = toml::from_str(&text).with_context(context)?;
    let setting = |section: &str, key: &str| settings.get(section)?.get(key)?.as_str();
    let differs_from_file =
        |key: &str, flag: Option<&str>| flag.is_some() && flag != setting("cluster", key);
    let api = setting("api", "bind").and_then(|bind| bind.parse::<SocketAddr>().ok());

    for (flag, has_conflict) in [
        (
            "--bind",
            args.bind.is_some() && args.bind != api.map(|api| api.ip()),
        ),
        (
            "--any-port",
            args.any_port && api.is_some_and(|api| api.port() == API_PORT),
        ),
        (
            "--advertise",
            differs_from_file("advertise", args.advertise.as_deref()),
        ),
        ("--zone", differs_from_file("zone", args.zone.as_deref())),
    ] {
        ensure!(
            !has_conflict,
            "nothing was changed: {flag} contradicts {}: omit the flag, edit that file, or move it away",
            path.display()
        );
    }
    Ok(())
}

pub(super) fn write(layout: &Layout, existing: Existing, text: &str) -> Result<()> {
    let path = layout.config();
    let context = || path.display().to_string();
    if existing == Existing::Shipped {
        fs::rename(&path, layout.directory.join(SHIPPED_BACKUP)).with_context(context)?;
    }
    write_secret(&path, text)?;
    grant_read(Reader::Server, &path).with_context(context)
}

pub(super) fn render(
    layout: &Layout,
    data_dir: &Path,
    host: &str,
    args: &InitArgs,
) -> Result<String> {
    let loopback_ip = IpAddr::from(Ipv4Addr::LOCALHOST);
    let public_ip = args.bind.unwrap_or_else(|| wildcard_for(&args.hosts));
    // Open sockets keep the system from choosing a port twice.
    let mut reserved_sockets = Vec::new();
    let mut choose_address = |ip: IpAddr, port: u16| -> Result<SocketAddr> {
        if !args.any_port {
            return Ok(SocketAddr::new(ip, port));
        }
        let socket = TcpListener::bind((ip, 0)).with_context(|| format!("cannot bind {ip}"))?;
        let chosen = socket.local_addr()?;
        reserved_sockets.push(socket);
        Ok(chosen)
    };
    let quoted = |path: &Path| Value::String(path.display().to_string());

    let mut text = format!(
        "{HEADER} Restart the node after you edit this file.\n\
         # `umbel config reference` lists all keys.\n\n\
         [node]\ndata_dir = {data_dir}\nadmin_password_file = {password}\n\n\
         [tls]\nca = {ca}\ncertificate = {certificate}\nkey = {key}\n\n\
         [shadow]\ndelta_on_subscribe = true\n\n\
         # API, health checks and metrics for this machine.\n[http]\nbind = \"{http}\"\n\n\
         # Console and API, with authentication.\n[api]\nbind = \"{api}\"\n\n\
         # HTTPS API of AWS IoT.\n[aws]\nbind = \"{aws}\"\n\n\
         [[listener]]\nname = \"mqtts\"\nkind = \"tls\"\nbind = \"{mqtts}\"\nidentity = \"certificate\"\n\n\
         [[listener]]\nname = \"apps\"\nkind = \"tls\"\nbind = \"{apps}\"\nidentity = \"password\"\n\n\
         [[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"{mqtt}\"\nidentity = \"password\"\n",
        data_dir = quoted(data_dir),
        password = quoted(&data_dir.join("admin-password")),
        ca = quoted(&layout.directory.join("ca.pem")),
        certificate = quoted(&layout.directory.join("server.pem")),
        key = quoted(&layout.directory.join("server.key")),
        http = choose_address(loopback_ip, 8080)?,
        api = choose_address(public_ip, API_PORT)?,
        aws = choose_address(public_ip, 8443)?,
        mqtts = choose_address(public_ip, 8883)?,
        apps = choose_address(public_ip, 8884)?,
        mqtt = choose_address(loopback_ip, 1883)?,
    );
    if args.cluster || args.join.is_some() {
        text += &cluster_section(choose_address(public_ip, CLUSTER_PORT)?, host, args)?;
    }
    drop(reserved_sockets);
    Ok(text)
}

fn wildcard_for(hosts: &[String]) -> IpAddr {
    if hosts.iter().any(|host| host.parse::<Ipv6Addr>().is_ok()) {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

fn cluster_section(bind: SocketAddr, host: &str, args: &InitArgs) -> Result<String> {
    let advertise = args.advertise.as_deref().unwrap_or(host);
    let hint = "add --advertise with the IP address at which other nodes reach this one";
    let mut addresses = (advertise, bind.port())
        .to_socket_addrs()
        .with_context(|| format!("cannot resolve `{advertise}`: {hint}"))?;
    // Debian maps a machine's own name to 127.0.1.1.
    ensure!(
        bind.ip().is_loopback() || addresses.all(|address| !address.ip().is_loopback()),
        "`{advertise}` is a loopback address on this machine: {hint}. For a cluster on one machine, add --bind 127.0.0.1"
    );

    let seeds = Vec::from_iter(args.join.as_deref().map(seed_address));
    Ok(format!(
        "\n# TCP and UDP, for the other nodes only.\n\
         [cluster]\nbind = \"{bind}\"\nadvertise = {}\nseeds = {}\nzone = {}\n",
        Value::from(advertise),
        Value::from(seeds),
        Value::from(args.zone.as_deref().unwrap_or_default()),
    ))
}

/// Adds the default port if the address has none.
pub(super) fn seed_address(seed: &str) -> String {
    match seed.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, CLUSTER_PORT).to_string(),
        Err(_) if seed.contains(':') => seed.to_owned(),
        Err(_) => format!("{seed}:{CLUSTER_PORT}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_without_a_port_gets_the_default() {
        assert_eq!(seed_address("node-1"), "node-1:7400");
        assert_eq!(seed_address("node-1:9"), "node-1:9");
        assert_eq!(seed_address("::1"), "[::1]:7400");
        assert_eq!(seed_address("[::1]:9"), "[::1]:9");
    }
}
