//! A site: a place with devices.

use std::collections::BTreeSet;

use crate::{
    geo::Position,
    json::{Json, Number},
    resource::{InvalidField, Resource, Spec},
    zone::Zone,
};

/// Maximum zones (rooms, halls, yards) per site. Listings include them all.
const ZONES_MAX: usize = 500;
/// Maximum floors per zone.
const FLOORS_MAX: usize = 200;
/// Allowed schemes of a broker URL.
const SCHEMES: [&str; 4] = ["mqtt://", "mqtts://", "ws://", "wss://"];

pub(crate) fn check(spec: &Spec<'_>) -> Result<(), InvalidField> {
    spec.deny_unknown_fields(&[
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
        Zone::parse(name).map_err(|detail| spec.error("time_zone", detail))?;
    }
    if let Some(address) = spec.text("broker")? {
        check_broker(address).map_err(|detail| spec.error("broker", detail))?;
    }

    let mut names = BTreeSet::new();
    for zone in spec.objects("zones", ZONES_MAX)? {
        zone.deny_unknown_fields(&["name", "floors"])?;
        let name = zone.text("name")?;
        let name = name.ok_or_else(|| zone.error("name", "a zone needs a name"))?;
        if !names.insert(name) {
            return Err(zone.error("name", format!("two zones have the name `{name}`")));
        }

        let floors = zone.list("floors", FLOORS_MAX)?;
        if !floors.iter().all(is_floor) {
            let detail = "a floor must be a whole number or a string of 1 to 16 characters";
            return Err(zone.error("floors", detail));
        }
    }
    Ok(())
}

pub(crate) fn position(site: &Resource) -> Option<Position> {
    gps(&Spec::new(&site.fields())).ok().flatten()
}

fn gps(spec: &Spec<'_>) -> Result<Option<Position>, InvalidField> {
    let Some(gps) = spec.object("gps")? else {
        return Ok(None);
    };
    gps.deny_unknown_fields(&["lat", "lng"])?;
    let degrees = |name: &str| match gps.fields().get(name) {
        Some(Json::Number(degrees)) => Ok(degrees.as_f64()),
        Some(_) | None => Err(gps.error(name, "must be a number of degrees, like 52.52")),
    };
    let position = Position::new(degrees("lat")?, degrees("lng")?);
    position
        .map(Some)
        .map_err(|reason| spec.error("gps", reason))
}

/// Accepts integers such as `-1` and labels such as `G` or `2.5`.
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

/// Validates a broker URL. It must not contain a password, which every reader of the site would
/// see.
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
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_hostname = !host.is_empty() && host.bytes().all(is_allowed);
    let ip = host.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
    let is_valid_host = ip.map_or(is_hostname, |ip| ip.parse::<std::net::Ipv6Addr>().is_ok());
    let is_valid_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0));
    let has_blank = path.chars().any(char::is_whitespace);

    if is_valid_host && is_valid_port && !has_blank {
        Ok(())
    } else {
        Err("must be like `mqtts://10.0.0.5:8883`".to_owned())
    }
}
