//! A site: a place with devices.

use std::collections::BTreeSet;

use crate::{
    geo::Position,
    json::{Json, Number},
    resource::{Fault, Resource, Spec},
    zone::Zone,
};

/// Rooms, halls and yards of a site; each is shown in lists.
const ZONES_MAX: usize = 500;
/// Floors of a zone.
const FLOORS_MAX: usize = 200;
/// How the address of a broker may begin.
const SCHEMES: [&str; 4] = ["mqtt://", "mqtts://", "ws://", "wss://"];

pub(crate) fn check(spec: &Spec<'_>) -> Result<(), Fault> {
    spec.only(&[
        "description",
        "address",
        "time_zone",
        "zones",
        "broker",
        "gps",
    ])?;
    gps(spec)?;
    spec.text("description")?;
    spec.text("address")?;
    if let Some(name) = spec.text("time_zone")? {
        Zone::parse(name).map_err(|detail| spec.fault("time_zone", detail))?;
    }
    if let Some(address) = spec.text("broker")? {
        check_broker(address).map_err(|detail| spec.fault("broker", detail))?;
    }
    let mut names = BTreeSet::new();
    for zone in spec.objects("zones", ZONES_MAX)? {
        zone.only(&["name", "floors"])?;
        let name = zone.text("name")?;
        let name = name.ok_or_else(|| zone.fault("name", "a zone needs a name"))?;
        if !names.insert(name) {
            return Err(zone.fault("name", format!("two zones have the name `{name}`")));
        }
        let floors = zone.list("floors", FLOORS_MAX)?;
        if !floors.iter().all(is_floor) {
            let detail = "a floor must be a whole number or a string of 1 to 16 characters";
            return Err(zone.fault("floors", detail));
        }
    }
    Ok(())
}

/// Where a site is, if it says so.
pub(crate) fn position(site: &Resource) -> Option<Position> {
    gps(&Spec::new(&site.members())).ok().flatten()
}

fn gps(spec: &Spec<'_>) -> Result<Option<Position>, Fault> {
    let Some(gps) = spec.object("gps")? else {
        return Ok(None);
    };
    gps.only(&["lat", "lng"])?;
    let degrees = |name: &str| match gps.members().get(name) {
        Some(Json::Number(degrees)) => Ok(degrees.as_f64()),
        Some(_) | None => Err(gps.fault(name, "must be a number of degrees, like 52.52")),
    };
    let position = Position::new(degrees("lat")?, degrees("lng")?);
    position.map(Some).map_err(|cause| spec.fault("gps", cause))
}

/// `-1`, `G` and `2.5` are floors somewhere.
fn is_floor(floor: &Json) -> bool {
    match floor {
        Json::Text(text) => {
            (1..=16).contains(&text.chars().count()) && !text.chars().any(char::is_control)
        },
        Json::Number(Number::Plain(number)) => number.is_i64(),
        Json::Number(Number::Exact(_))
        | Json::Null
        | Json::Bool(_)
        | Json::Array(_)
        | Json::Object(_) => false,
    }
}

/// A scheme, a host and a port, without a password: everybody who may read the site would know it.
fn check_broker(address: &str) -> Result<(), String> {
    let mut schemes = SCHEMES.into_iter();
    let rest = schemes.find_map(|scheme| address.strip_prefix(scheme));
    let rest = rest.ok_or_else(|| format!("must begin with {}", SCHEMES.join(", ")))?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if authority.contains('@') {
        return Err("must not contain a user name or a password".to_owned());
    }
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        Some(_) | None => (authority, None),
    };
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_name = !host.is_empty() && host.bytes().all(fits);
    let ip = host.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
    let is_host = ip.map_or(is_name, |ip| ip.parse::<std::net::Ipv6Addr>().is_ok());
    let is_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0));
    let has_blank = path.chars().any(char::is_whitespace);
    if is_host && is_port && !has_blank {
        Ok(())
    } else {
        Err("must be like `mqtts://10.0.0.5:8883`".to_owned())
    }
}
