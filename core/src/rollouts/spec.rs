//! A rollout as a resource: what may be said of it, what may change once it runs, and its status beside it.

use std::time::Duration;

use super::{
    Rollout, action_spec,
    definition::{Action, Definition, Targets},
    pacing_spec,
    status::{Order, State, Status, Steer},
};
use crate::{
    configurations::Configuration,
    ids::{ClientId, DeviceId, Name},
    json::{Json, Members, members},
    query::{Query, spec::query},
    resource::{Catalog, Fault, Kind, Rejected, Resource, STATUS, Spec},
    time::Timestamp,
};

/// Most rollouts, those that have ended included: each has a row in every shard.
const ALL_MAX: usize = 2_000;
/// Longest name (AWS's job ids: the same).
const NAME_BYTES_MAX: usize = 64;
/// Most devices and groups that are named one by one.
const DEVICES_MAX: usize = 2_000;
const GROUPS_MAX: usize = 100;
/// A device that wakes up later than this is not rebooted out of the blue.
const COMMAND_EXPIRES: Duration = Duration::from_hours(24);

impl Catalog {
    /// The rollout of a name.
    pub fn rollout(&self, name: &Name) -> Option<Rollout> {
        self.rollout_of(name, self.get(Kind::Rollout, name)?)
    }

    /// The rollout that a resource is, or would be.
    pub fn rollout_of(&self, name: &Name, resource: &Resource) -> Option<Rollout> {
        let mut said = resource.members();
        let status = serde_json::from_str(&said.remove(STATUS)?.to_text()).ok()?;
        let definition = read(self, &Spec::new(&said)).ok()?;
        Some(Rollout {
            name: name.clone(),
            revision: resource.revision,
            selector: definition.targets.selector(self),
            definition,
            status,
        })
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<(), Fault> {
    if !is_topic_level(name) {
        let detail = "a rollout name must have 1 to 64 characters of a-z A-Z 0-9 _ -";
        return Err(Fault::new("/name", detail));
    }
    read(&Catalog::default(), spec).map(drop)
}

pub(crate) fn is_topic_level(name: &Name) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    name.as_str().len() <= NAME_BYTES_MAX && name.as_str().bytes().all(fits)
}

fn read(catalog: &Catalog, spec: &Spec<'_>) -> Result<Definition, Fault> {
    spec.only(&[
        "description",
        "targets",
        "action",
        "stages",
        "rate",
        "abort",
        "timeout",
        "expires",
        "retries",
        "schedule",
        "draft",
        "annotations",
    ])?;
    spec.text_up_to("description", 4 << 10)?;
    spec.object("annotations")?;
    let targets = targets(&spec.needed("targets", Spec::object)?)?;
    let action = action_spec::read(catalog, &spec.needed("action", Spec::object)?)?;
    let retries = pacing_spec::retries(spec)?;
    if retries.total > 0 && action.is_reversible() {
        return Err(spec.fault("retries", "only jobs and commands can be retried"));
    }
    let usual = matches!(action, Action::Command(_)).then_some(COMMAND_EXPIRES);
    Ok(Definition {
        targets,
        action,
        stages: pacing_spec::stages(spec)?,
        rate: pacing_spec::rate(spec)?,
        abort: pacing_spec::abort(spec)?,
        timeout: spec.span("timeout")?,
        expires: spec.span("expires")?.or(usual),
        retries,
        schedule: pacing_spec::schedule(spec)?,
        is_draft: spec.flag("draft")?,
    })
}

fn targets(spec: &Spec<'_>) -> Result<Targets, Fault> {
    spec.only(&["query", "groups", "devices", "continuous"])?;
    let groups = spec.names("groups", GROUPS_MAX)?;
    let groups = groups.iter().map(|name| format!("group:\"{name}\""));
    let groups = groups.filter_map(|text| Query::parse(&text).ok());
    let queries = query(spec, "query")?.into_iter().chain(groups);
    let devices = spec.list("devices", DEVICES_MAX)?.iter().enumerate();
    let devices = devices.map(|(at, id)| {
        let wrong = |why: String| Fault::new(format!("{}/{at}", spec.pointer("devices")), why);
        let id = id.text().ok_or_else(|| wrong("must be a string".into()))?;
        let id = DeviceId::parse(id).map_err(|error| wrong(error.to_string()))?;
        Ok(ClientId::from(id))
    });
    let targets = Targets {
        query: queries.reduce(|all, one| all.or(&one)),
        devices: devices.collect::<Result<_, Fault>>()?,
        is_continuous: spec.flag("continuous")?,
    };
    if targets.query.is_none() && targets.devices.is_empty() {
        let detail = "requires `query`, `groups` or `devices`; the query `*` selects all devices";
        return Err(Fault::new("/spec/targets", detail));
    }
    Ok(targets)
}

/// Takes the action as it was said: in a patch for devices, null means something.
pub(crate) fn keep(kind: Kind, said: &Members, wanted: &mut Members) {
    if let (Kind::Rollout, Some(action @ Json::Object(_))) = (kind, said.get("action")) {
        wanted.insert("action", action.clone());
    }
}

/// The status that goes with a spec: a new one, or the one there is if the spec may change so.
pub(crate) fn status(
    catalog: &Catalog,
    (name, by): (&Name, &str),
    wanted: &Members,
    (revision, now): (u64, Timestamp),
) -> Result<Json, Rejected> {
    let definition = read(catalog, &Spec::new(wanted)).map_err(Rejected::Invalid)?;
    let stored = catalog.get(Kind::Rollout, name);
    let Some((stored, current)) = stored.zip(catalog.rollout(name)) else {
        if stored.is_none() && catalog.snapshot(Kind::Rollout).len() >= ALL_MAX {
            let (what, max) = ("rollouts".into(), ALL_MAX);
            return Err(Rejected::Full { what, max });
        }
        // `umbel ctl diff` has specs without their status.
        if stored.is_none() {
            check_start(catalog, &definition, now).map_err(Rejected::Invalid)?;
        }
        return Ok(written(&Status::new(&definition, revision, by, now)));
    };
    if current.status.state.has_started() {
        let is_open = current.is_continuous() && definition.targets.is_continuous;
        let before = stored.said();
        for member in ["action", "targets"] {
            if before.get(member) != wanted.get(member) && !(member == "targets" && is_open) {
                let detail = "cannot change once the rollout has started: create another rollout";
                return Err(Rejected::Invalid(Spec::new(wanted).fault(member, detail)));
            }
        }
        return Ok(written(&current.status));
    }
    check_start(catalog, &definition, now).map_err(Rejected::Invalid)?;
    let mut status = current.status;
    if status.state == State::Draft && !definition.is_draft {
        let started = status.steered(&definition, &Order::Start.into(), by, now);
        status = started.map_err(Rejected::State)?;
    }
    Ok(written(&status))
}

/// Checks what must hold until a rollout starts. The file of a finished rollout stays valid after the resources it names are deleted.
fn check_start(catalog: &Catalog, definition: &Definition, now: Timestamp) -> Result<(), Fault> {
    if definition.schedule.end.is_some_and(|end| end <= now) {
        return Err(Fault::new("/spec/schedule/end", "is in the past"));
    }
    if let Some(Err(error)) = definition.targets.query.as_ref().map(|q| catalog.asked(q)) {
        return Err(Fault::new("/spec/targets", error.to_string()));
    }
    let wrong = |detail| {
        let pointer = format!("/spec/action/{}", definition.action.word());
        Err(Fault::new(pointer, detail))
    };
    match &definition.action {
        Action::Configuration(name, version) => {
            let stored = catalog.get(Kind::Configuration, name);
            match stored.and_then(|stored| Configuration::of(stored)) {
                None => wrong(format!("there is no configuration `{name}`")),
                Some(one) if one.versions.contains_key(version) => Ok(()),
                Some(_) => wrong(format!("`{name}` has no version {version}")),
            }
        },
        Action::Command(command) if catalog.is_deprecated(&command.name) => {
            wrong(format!("the command `{}` is deprecated", command.name))
        },
        Action::Edit(patch) => action_spec::admitted(catalog, patch).or_else(wrong),
        Action::Command(_) | Action::Job { .. } | Action::Shadow(..) | Action::RenewCertificate => {
            Ok(())
        },
    }
}

/// What is stored after an order.
pub(crate) fn steered(
    catalog: &Catalog,
    (kind, name): (Kind, &Name),
    by: &str,
    steer: &Steer,
    now: Timestamp,
) -> Result<Members, Rejected> {
    let stored = catalog.get(kind, name);
    let found = stored.and_then(|stored| Some((stored, catalog.rollout_of(name, stored)?)));
    let (stored, rollout) = found.ok_or_else(|| Rejected::NotFound(Kind::Rollout, name.clone()))?;
    let status = rollout.status.steered(&rollout.definition, steer, by, now);
    let mut wanted = stored.members();
    wanted.insert(STATUS, written(&status.map_err(Rejected::State)?));
    Ok(wanted)
}

fn written(status: &Status) -> Json {
    let text = serde_json::to_string(status).expect("a status is JSON");
    Json::Object(members(&text).expect("a status is an object"))
}
