//! Channel resources. Validation errors never quote a secret.

use std::{collections::BTreeMap, net::IpAddr};

use super::{
    channel::{Channel, Destination, Endpoint, Smtp, SmtpTls},
    channel_fields::CHANNEL,
    rule_spec::severity,
};
use crate::{
    cameras::CameraEventKind,
    ids::Name,
    json::Json,
    resource::{Catalog, InvalidField, Kind, Resource, Spec, is_plaintext},
    topic::{Limits, check_name},
};

/// Bounds the size of an alert, which stores a notification state per channel.
pub(crate) const CHANNELS_MAX: usize = 50;
const RECIPIENTS_MAX: usize = 50;
pub(super) const PEM_BYTES_MAX: usize = 16 << 10;
/// The TLS modes, each with its default port.
pub(super) const SMTP_MODES: [(&str, (SmtpTls, u16)); 3] = [
    ("starttls", (SmtpTls::StartTls, 587)),
    ("implicit", (SmtpTls::Implicit, 465)),
    ("none", (SmtpTls::None, 25)),
];

type DestinationParser = fn(&Spec<'_>) -> Result<Destination, InvalidField>;

pub(super) const TYPES: [(&str, DestinationParser); 5] = [
    ("webhook", webhook),
    ("slack", slack),
    ("telegram", telegram),
    ("email", email),
    ("mqtt", mqtt),
];

impl Catalog {
    /// Returns the enabled channels, with their secrets still encrypted.
    pub fn channels(&self) -> BTreeMap<Name, Channel> {
        let resources = self.list(Kind::Channel, None);
        let channels =
            resources.filter_map(|(name, resource)| Channel::from_resource(name, resource).ok());
        let enabled = channels.filter(|channel| !channel.is_disabled);
        enabled
            .map(|channel| (channel.name.clone(), channel))
            .collect()
    }
}

impl Channel {
    pub fn from_resource(name: &Name, resource: &Resource) -> Result<Self, InvalidField> {
        Ok(Self {
            revision: resource.revision,
            ..read(name, &Spec::new(&resource.fields()))?
        })
    }
}

pub(crate) fn read(name: &Name, spec: &Spec<'_>) -> Result<Channel, InvalidField> {
    spec.deny_unknown_fields(&CHANNEL.names())?;
    let destination = spec.required("type", |spec, field| spec.choice(field, &TYPES))?;
    spec.deny_fields_of_other_types(&CHANNEL.common_names(), &CHANNEL.specific_names(spec))?;
    let fields_with_defaults = CHANNEL.with_defaults(spec)?;
    let spec = &spec.with_fields(&fields_with_defaults);

    let console_url = spec.text("console_url")?;
    console_url
        .map(|url| parse_host(spec, "console_url", url))
        .transpose()?;
    let reminder_interval = match spec.fields().get("repeat").and_then(Json::as_str) {
        Some("never") => None,
        Some(_) | None => spec.duration("repeat")?,
    };
    let destination = destination(spec)?;

    Ok(Channel {
        name: name.clone(),
        revision: 0,
        camera_events: cameras(spec, &destination)?,
        destination,
        console_url: console_url.map(|url| url.trim_end_matches('/').to_owned()),
        min_severity: spec.required("min_severity", severity)?,
        is_only_named: spec.flag("only_named")?,
        group_wait: spec.required("group_wait", Spec::duration_or_zero)?,
        reminder_interval,
        max_per_hour: spec.required("max_per_hour", Spec::declared_integer)?,
        sends_resolved: spec.flag("send_resolved")?,
        is_disabled: spec.flag("disabled")?,
    })
}

/// Parses the camera events that a chat receives. An `only_named` channel must opt in.
fn cameras(
    spec: &Spec<'_>,
    destination: &Destination,
) -> Result<Vec<CameraEventKind>, InvalidField> {
    let defaults = CameraEventKind::ALL
        .into_iter()
        .filter(|kind| kind.is_enabled_by_default());
    let switches = match spec.fields().get("cameras") {
        _ if !matches!(destination, Destination::Telegram { .. }) => return Ok(Vec::new()),
        None if spec.flag("only_named")? => return Ok(Vec::new()),
        Some(Json::Bool(false)) => return Ok(Vec::new()),
        None | Some(Json::Bool(true)) => return Ok(defaults.collect()),
        Some(_) => spec.required("cameras", Spec::object)?,
    };
    switches.deny_unknown_fields(&CameraEventKind::ALL.map(CameraEventKind::as_str))?;

    let mut enabled = Vec::new();
    for kind in CameraEventKind::ALL {
        let is_set = switches.fields().get(kind.as_str()).is_some();
        if switches.flag(kind.as_str())? || (!is_set && kind.is_enabled_by_default()) {
            enabled.push(kind);
        }
    }
    Ok(enabled)
}

fn webhook(spec: &Spec<'_>) -> Result<Destination, InvalidField> {
    let authorization = secret(spec, "authorization")?;
    let is_valid_header = |text: &String| {
        text.bytes()
            .all(|byte| byte == b' ' || byte.is_ascii_graphic())
    };
    if !authorization.as_ref().is_none_or(is_valid_header) {
        return Err(spec.error(
            "authorization",
            "must be one line of ASCII, like `Bearer …`",
        ));
    }

    let endpoint = match (text(spec, "url")?, secret(spec, "webhook_url")?) {
        (Some(url), None) => endpoint(spec, "url", url)?,
        (None, Some(url)) => endpoint(spec, "webhook_url", url)?,
        (None, None) => {
            return Err(spec.error(
                "url",
                "is required; use `webhook_url` instead if the URL is a secret",
            ));
        },
        (Some(_), Some(_)) => {
            return Err(spec.error(
                "url",
                "cannot be combined with `webhook_url`; set that field to `null` to remove it",
            ));
        },
    };

    Ok(Destination::Webhook {
        endpoint,
        secret: secret(spec, "secret")?,
        authorization,
    })
}

fn slack(spec: &Spec<'_>) -> Result<Destination, InvalidField> {
    let url = spec.required("webhook_url", secret)?;
    endpoint(spec, "webhook_url", url).map(Destination::Slack)
}

fn telegram(spec: &Spec<'_>) -> Result<Destination, InvalidField> {
    let token = spec.required("token", secret)?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b":_-".contains(&byte);
    if is_plaintext(&token) && !(token.bytes().all(is_allowed) && token.contains(':')) {
        return Err(spec.error(
            "token",
            "must be a bot token from @BotFather, like `123456:ABC-def`",
        ));
    }

    let chat_id = match spec.fields().get("chat_id") {
        Some(number @ Json::Number(_)) => number.to_text(),
        Some(_) | None => spec.required("chat_id", text)?,
    };
    let base_url = spec.required("base_url", Spec::text)?;
    Ok(Destination::Telegram {
        endpoint: endpoint(
            spec,
            "base_url",
            base_url.trim().trim_end_matches('/').to_owned(),
        )?,
        token,
        chat: chat_id,
    })
}

fn email(spec: &Spec<'_>) -> Result<Destination, InvalidField> {
    let (tls, default_port) = spec.required("tls", |spec, name| spec.choice(name, &SMTP_MODES))?;
    let host = spec.required("host", text)?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !host.bytes().all(is_allowed) && host.parse::<IpAddr>().is_err() {
        return Err(spec.error(
            "host",
            "must be a host name or an IP address; put the port in `port`",
        ));
    }

    let login = match (text(spec, "username")?, spec.secret("password")?) {
        (Some(_), Some(_)) if tls == SmtpTls::None && !is_loopback_host(&host) => {
            return Err(spec.error("tls", "is required: the password would be sent unencrypted"));
        },
        (Some(user), Some(password)) => Some((user, password.to_owned())),
        (None, None) => None,
        (Some(_), None) => return Err(spec.error("password", "is required with `username`")),
        (None, Some(_)) => return Err(spec.error("username", "is required with `password`")),
    };

    let recipients = spec.fields().get("to").map_or(&[][..], Json::one_or_more);
    if !(1..=RECIPIENTS_MAX).contains(&recipients.len()) {
        return Err(spec.error("to", format!("must be 1 to {RECIPIENTS_MAX} addresses")));
    }
    let recipients = recipients
        .iter()
        .map(|address| mailbox(spec, "to", address.as_str().unwrap_or_default()));

    Ok(Destination::Email(Smtp {
        host,
        port: spec.declared_integer("port")?.unwrap_or(default_port),
        tls,
        ca: ca(spec)?,
        login,
        from: mailbox(spec, "from", &spec.required("from", text)?)?,
        to: recipients.collect::<Result<_, _>>()?,
    }))
}

fn mqtt(spec: &Spec<'_>) -> Result<Destination, InvalidField> {
    let topic = spec.required("topic", text)?;
    check_name(&topic, &Limits::default())
        .map_err(|error| spec.error("topic", error.to_string()))?;
    if topic.starts_with('$') || topic.starts_with("umbel/devices/") {
        return Err(spec.error("topic", "is reserved: choose one like `alerts/ops`"));
    }
    Ok(Destination::Mqtt(topic))
}

fn endpoint(spec: &Spec<'_>, field: &str, url: String) -> Result<Endpoint, InvalidField> {
    let allows_http = spec.flag("allow_http")?;
    // An encrypted URL cannot be validated. Only secret fields can be encrypted.
    if is_plaintext(&url) || !CHANNEL.secret_names().contains(&field) {
        let host = parse_host(spec, field, &url)?;
        if url.starts_with("http://") && !allows_http && !is_loopback_host(host) {
            let detail = "is not encrypted: use `https://`, or set `allow_http: true`";
            return Err(spec.error(field, detail));
        }
    }

    Ok(Endpoint {
        url,
        ca: ca(spec)?,
        allows_http,
    })
}

/// Validates an HTTP URL and returns its host.
fn parse_host<'a>(spec: &Spec<'_>, field: &str, url: &'a str) -> Result<&'a str, InvalidField> {
    let rest = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"));
    let authority = rest.and_then(|rest| rest.split(['/', '?', '#']).next());
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"<>\"|\\".contains(&byte);
    let Some(authority) =
        authority.filter(|authority| !authority.is_empty() && url.bytes().all(is_allowed))
    else {
        return Err(spec.error(
            field,
            "must be a URL like `https://example.com/path`, in ASCII",
        ));
    };
    if authority.contains('@') {
        return Err(spec.error(field, "must contain no user name and no password"));
    }

    let host = match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => port.parse::<u16>().ok().map(|_| host),
        Some(_) | None => Some(authority),
    };
    let host = host.ok_or_else(|| spec.error(field, "must have a port number of at most 65535"))?;
    Ok(host.trim_matches(['[', ']']))
}

fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// `anna@example.com`, or `Anna <anna@example.com>`.
fn mailbox(spec: &Spec<'_>, field: &str, text: &str) -> Result<String, InvalidField> {
    let text = text.trim();
    let name_and_address = text
        .strip_suffix('>')
        .and_then(|rest| rest.rsplit_once('<'));
    let address = name_and_address.map_or(text, |(_, address)| address);

    let is_valid_part = |part: &str| {
        !part.is_empty() && !part.contains(|c: char| c.is_whitespace() || "<>@,;\"".contains(c))
    };
    let parts = address.split_once('@');
    if text.contains(char::is_control)
        || !parts.is_some_and(|(user, host)| is_valid_part(user) && is_valid_part(host))
    {
        let detail = "must be like `ops@example.com` or `Ops <ops@example.com>`; use a list for several addresses";
        return Err(spec.error(field, detail));
    }
    Ok(text.to_owned())
}

fn ca(spec: &Spec<'_>) -> Result<Option<String>, InvalidField> {
    match spec.text_up_to("ca", PEM_BYTES_MAX)? {
        Some(pem) if !pem.contains("-----BEGIN CERTIFICATE-----") => Err(spec.error(
            "ca",
            "must be the text of a certificate (PEM), not a file name",
        )),
        pem => Ok(pem.map(str::to_owned)),
    }
}

/// Reads a string and trims it, because files and YAML blocks leave a trailing newline.
fn text(spec: &Spec<'_>, field: &str) -> Result<Option<String>, InvalidField> {
    Ok(spec.text(field)?.map(|text| text.trim().to_owned()))
}

fn secret(spec: &Spec<'_>, field: &str) -> Result<Option<String>, InvalidField> {
    Ok(spec.secret(field)?.map(|text| text.trim().to_owned()))
}
