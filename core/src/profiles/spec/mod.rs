//! The spec of a profile.

mod commands;
mod denied_topics;
mod messages;

use std::time::Duration;

use super::{
    admission::{CertificateRule, policy_of},
    definition::{Profile, Profiles},
    naming::{Case, Naming},
    pattern::{Affixes, TopicPattern},
    template::{Template, TextTemplate, Vocabulary, scalar},
};
use crate::{
    device::FACT_BYTES_MAX,
    ids::{DeviceId, Name},
    json::{Json, Members},
    quota::SINKS_MAX,
    resource::{Catalog, Fault, Kind, Spec, Use},
    streams::{Decoder, Format, STREAM_PREFIX, Scale, Stream},
};

/// Most profiles: every message is compared with the topics of each.
pub(crate) const ALL_MAX: usize = 32;
/// Most topics or words in one list.
const LIST_MAX: usize = 32;
/// Owners count three missed heartbeats in 16 bits of seconds.
const HEARTBEAT_MAX: Duration = Duration::from_hours(6);
/// Leaves room in the name of its stream.
const NAME_BYTES_MAX: usize = 64;

const MEMBERS: [&str; 12] = [
    "description",
    "type",
    "device",
    "certificate",
    "policy",
    "heartbeat",
    "aliases",
    "messages",
    "envelope",
    "commands",
    "history",
    "sinks",
];

const CASES: [(&str, Case); 3] = [
    ("keep", Case::Keep),
    ("upper", Case::Upper),
    ("lower", Case::Lower),
];

impl Catalog {
    /// All profiles that this release can read.
    pub fn profiles(&self) -> Profiles {
        let all = self.list(Kind::Profile, None);
        all.filter_map(|(name, stored)| Profile::of(name, &stored.members()).ok())
            .collect()
    }

    /// One of them.
    pub fn profile(&self, name: &Name) -> Option<Profile> {
        Profile::of(name, &self.get(Kind::Profile, name)?.members()).ok()
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    Profile::of(name, spec.members())?;
    let used = |name| Use {
        kind: Kind::Sink,
        name,
        pointer: spec.pointer("sinks"),
    };
    Ok(spec
        .names("sinks", SINKS_MAX)?
        .into_iter()
        .map(used)
        .collect())
}

impl Profile {
    /// What a spec says.
    pub fn of(name: &Name, spec: &Members) -> Result<Self, Fault> {
        let spec = Spec::new(spec);
        spec.only(&MEMBERS)?;
        spec.text("description")?;
        if name.as_str().len() > NAME_BYTES_MAX {
            let detail = format!("a profile name can have at most {NAME_BYTES_MAX} characters");
            return Err(Fault::new("/name", detail));
        }
        let heartbeat = spec.span("heartbeat")?;
        if heartbeat.is_some_and(|every| every > HEARTBEAT_MAX) {
            return Err(spec.fault("heartbeat", "must be at most `6h`"));
        }
        let naming = spec.object("device")?.as_ref().map(naming).transpose()?;
        let naming = naming.unwrap_or_default();
        let certificate = certificate(&spec, &naming)?;
        let (publish, subscribe) = rights(&spec, certificate.is_some())?;
        let commands = commands::read(&spec)?;
        let messages = messages::read(&spec, &commands)?;
        denied_topics::of_commands(&spec, &subscribe)?;
        denied_topics::of_messages(&spec, &publish)?;
        let device_type = spec.text_up_to("type", FACT_BYTES_MAX)?;
        Ok(Self {
            name: name.clone(),
            device_type: device_type.unwrap_or(name.as_str()).trim().to_owned(),
            heartbeat,
            stream: stream(name, &spec)?,
            policy: policy_of(&naming, &publish, &subscribe),
            subscribe,
            naming,
            certificate,
            aliases: aliases(&spec)?,
            messages,
            commands,
        })
    }
}

fn stream(name: &Name, spec: &Spec<'_>) -> Result<Stream, Fault> {
    let sinks = spec.names("sinks", SINKS_MAX)?;
    Ok(Stream {
        name: format!("{STREAM_PREFIX}{name}").into(),
        keeps_history: spec.members().get("history").is_none() || spec.flag("history")?,
        is_disabled: false,
        sinks: sinks.into_iter().map(String::from).collect(),
        topics: Vec::new(),
        takes_heartbeats: false,
        takes_basic_ingest: false,
        is_device_in_payload: false,
        decoder: Decoder(Format::Number(String::new(), Scale::ONE)),
    })
}

fn naming(spec: &Spec<'_>) -> Result<Naming, Fault> {
    spec.only(&["prefix", "case", "hex_digits", "separator"])?;
    let prefix = spec.text_up_to("prefix", 32)?;
    if prefix.is_some_and(|prefix| DeviceId::parse(prefix).is_err()) {
        return Err(spec.fault("prefix", "can contain only a-z A-Z 0-9 : _ -"));
    }
    let naming = Naming {
        prefix: prefix.unwrap_or_default().to_owned(),
        case: spec.choice("case", &CASES)?.unwrap_or_default(),
        hex_digits: spec.whole("hex_digits", 1..=64)?,
        separator: spec.choice("separator", &[(":", ':'), ("-", '-')])?,
    };
    if naming.separator.is_some() && naming.hex_digits.is_none() {
        return Err(spec.fault(
            "separator",
            "separates pairs of digits, and requires `hex_digits`",
        ));
    }
    Ok(naming)
}

fn certificate(profile: &Spec<'_>, naming: &Naming) -> Result<Option<CertificateRule>, Fault> {
    let Some(spec) = profile.object("certificate")? else {
        return Ok(None);
    };
    spec.only(&["shared", "client_ids", "other_clients"])?;
    let form = |text: &str| match Affixes::parse(text)? {
        Some(form) if form.name == "device" => Ok(form),
        Some(_) | None => Err("must contain `{device}`".to_owned()),
    };
    let mut rule = CertificateRule {
        shared: words(&spec, "shared")?,
        client_ids: each(&spec, "client_ids", form)?,
        has_other_clients: spec.flag("other_clients")?,
    };
    if rule.client_ids.is_empty() {
        rule.client_ids.extend(form("{device}"));
    }
    if rule.shared.is_empty() && naming.prefix.is_empty() && naming.hex_digits.is_none() {
        let detail = "would match every certificate: list the `shared` certificates, or restrict the common names with \
                      `device.prefix` or `device.hex_digits`";
        return Err(profile.fault("certificate", detail));
    }
    if rule.has_other_clients && !rule.shared.is_empty() {
        let detail = "cannot be used with a shared certificate, because only the client ID identifies the device";
        return Err(spec.fault("other_clients", detail));
    }
    Ok(Some(rule))
}

/// Where devices may publish, and where they may subscribe.
fn rights(
    profile: &Spec<'_>,
    has_certificates: bool,
) -> Result<(Vec<TopicPattern>, Vec<TopicPattern>), Fault> {
    let Some(spec) = profile.object("policy")? else {
        return Ok((Vec::new(), Vec::new()));
    };
    if !has_certificates {
        return Err(profile.fault("policy", "requires `certificate`"));
    }
    spec.only(&["publish", "subscribe"])?;
    let read = |text: &str| {
        let pattern = TopicPattern::parse(text)?;
        if pattern.names().any(|name| name != "device") {
            return Err(
                "only the placeholder `{device}` is allowed here: write `+` for any level"
                    .to_owned(),
            );
        }
        if pattern.names().next().is_none() && text.contains(['+', '#']) {
            return Err(
                "has a wildcard and no `{device}`: it would grant access to the topics of other devices"
                    .to_owned(),
            );
        }
        Ok(pattern)
    };
    Ok((
        each(&spec, "publish", read)?,
        each(&spec, "subscribe", read)?,
    ))
}

fn aliases(profile: &Spec<'_>) -> Result<Members, Fault> {
    let Some(spec) = profile.object("aliases")? else {
        return Ok(Members::default());
    };
    for (name, _) in spec.members().iter() {
        if &**name == "device" {
            return Err(spec.fault(name, "would let one device impersonate another"));
        }
        spec.object(name)?;
    }
    Ok(spec.members().clone())
}

/// What `read` makes of one value, or of each in a list. Numbers and switches count as they are spelled.
fn each<T>(
    spec: &Spec<'_>,
    member: &str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, Fault> {
    let one = |value: &Json| read(&scalar(value).ok_or_else(|| NO_TEXT.to_owned())?);
    match spec.members().get(member) {
        None | Some(Json::Array(_)) => {},
        Some(value) => return Ok(vec![one(value).map_err(|why| spec.fault(member, why))?]),
    }
    let items = spec.list(member, LIST_MAX)?.iter().enumerate();
    let place = |at: usize| format!("{}/{at}", spec.pointer(member));
    items
        .map(|(at, item)| one(item).map_err(|why| Fault::new(place(at), why)))
        .collect()
}

const NO_TEXT: &str = "must be a string; in YAML it needs quotes if it begins with `{`";

fn words(spec: &Spec<'_>, member: &str) -> Result<Vec<String>, Fault> {
    each(spec, member, |word| Ok(word.to_owned()))
}

fn text_template(
    spec: &Spec<'_>,
    member: &str,
    known: &Vocabulary,
) -> Result<Option<TextTemplate>, Fault> {
    let read = spec.members().get(member).map(|value| {
        let text = scalar(value).ok_or_else(|| NO_TEXT.to_owned());
        let read = text.and_then(|text| TextTemplate::parse(&text, known));
        read.map_err(|why| spec.fault(member, why))
    });
    read.transpose()
}

fn template(spec: &Spec<'_>, member: &str, known: &Vocabulary) -> Result<Option<Template>, Fault> {
    let read = spec
        .members()
        .get(member)
        .map(|value| Template::parse(value, known));
    read.transpose()
        .map_err(|(place, why)| Fault::new(format!("{}{place}", spec.pointer(member)), why))
}

/// A template that gives an object: one that is written out, or a placeholder for one.
fn object_template(
    spec: &Spec<'_>,
    member: &str,
    known: &Vocabulary,
) -> Result<Option<Template>, Fault> {
    let is_placeholder = |text: &str| text.starts_with('{') && text.ends_with('}');
    let value = spec.members().get(member);
    if !value.and_then(Json::text).is_some_and(is_placeholder) {
        let object = spec.object(member)?;
        // YAML reads `on: {/on}` as an object with an empty member, and a catalog keeps no such member.
        let mut members = object.iter().flat_map(|object| object.members().iter());
        let is_hollow = |value: &Json| {
            let members = value.members();
            members.is_some_and(|members| members.iter().all(|(_, value)| *value == Json::Null))
        };
        if let (Some((name, _)), Some(object)) =
            (members.find(|(_, value)| is_hollow(value)), &object)
        {
            return Err(object.fault(
                name,
                "has no value; in YAML a placeholder needs quotes: \"{/on}\"",
            ));
        }
    }
    template(spec, member, known)
}
