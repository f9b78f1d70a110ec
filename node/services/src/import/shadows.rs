//! Merges shadows with their earlier copies. `desired` and `reported` are merged separately.

use std::{cmp::Ordering, collections::BTreeSet};

use bytes::Bytes;
use serde_json::{Map, Value};
use umbel_core::{
    device::{DeviceRecord, Kind},
    ids::{DeviceId, ShadowName},
    import::{Fields, Key, Report, SHADOW},
    shadow::{self, Origin, Reply, Request, Shadow, ShadowError, ShadowKind, Verb},
};

use super::run::{Importer, ItemError, ItemResult, LoadedBaseline, invalid, merge, retry};

const PAGE_SIZE: usize = 100;

struct Target {
    thing: DeviceId,
    kind: ShadowKind,
}

impl Target {
    fn parse(key: &Key) -> ItemResult<Self> {
        let (thing, kind) = match key.name.split_once('/') {
            Some((thing, name)) => (
                thing,
                ShadowKind::Named(ShadowName::parse(name).map_err(invalid)?),
            ),
            None => (key.name.as_str(), ShadowKind::Classic),
        };
        let thing = DeviceId::parse(thing).map_err(invalid)?;
        Ok(Self { thing, kind })
    }
}

/// A validated response of `GetThingShadow`.
#[derive(Default)]
struct Snapshot {
    shadow: Shadow,
    sections: Fields,
    metadata: Value,
}

impl Snapshot {
    /// Compares the last writes to a section. Returns `Equal` if a side has no timestamp.
    fn compare_time(&self, other: &Self, section: &str) -> Ordering {
        let section_time = |side: &Self| side.metadata.get(section).and_then(newest_timestamp);
        section_time(self)
            .zip(section_time(other))
            .map_or(Ordering::Equal, |(self_time, other)| self_time.cmp(&other))
    }
}

fn newest_timestamp(metadata: &Value) -> Option<u64> {
    match metadata {
        Value::Object(fields) => fields.values().filter_map(newest_timestamp).max(),
        Value::Array(items) => items.iter().filter_map(newest_timestamp).max(),
        Value::Number(seconds) => seconds.as_u64(),
        Value::Null | Value::Bool(_) | Value::String(_) => None,
    }
}

impl Importer<'_> {
    pub(super) async fn copy_shadow(
        &self,
        key: &Key,
        document: &str,
        thing_type: Option<&str>,
    ) -> ItemResult {
        let target = Target::parse(key)?;
        let remote = self.parse_snapshot(document.as_bytes())?;
        let mut loaded_baseline = self.load_baseline(key).await?;
        let body = self.request(&target, Verb::Get, Bytes::new()).await?;
        let current = body
            .as_ref()
            .map(|body| self.parse_snapshot(body))
            .transpose()?
            .unwrap_or_default();
        let local = body.is_some().then_some(&current.sections);

        self.claim(&mut loaded_baseline, local, &remote.sections)?;
        let is_newer = remote.shadow.version() > current.shadow.version();
        if !self.overwrites(key) {
            Box::pin(self.prefer_later_sections(&target, &mut loaded_baseline, &current, &remote))
                .await?;
        }
        let mut report = merge(&mut loaded_baseline, local, &remote.sections);
        let sections = std::mem::take(&mut report.fields);

        if report.has_changed || is_newer {
            let payload = encode_import_document(&sections, &current, &remote);
            if self.run.dry_run {
                let next = self.parse_snapshot(payload.as_bytes())?;
                let mut record = DeviceRecord::new(Kind::Device, self.services.clock.wall());
                record.attributes.device_type = thing_type.map(str::to_owned);
                let fleet = self.services.fleet.local();
                fleet
                    .check_contract(&record, &target.kind, &current.shadow, &next.shadow)
                    .map_err(shadow_error)?;
            } else {
                self.request(&target, Verb::Update, payload.into()).await?;
            }
        }
        self.save_baseline(loaded_baseline).await?;
        Ok(report)
    }

    /// Decides by timestamps, because each side counts its own versions.
    async fn prefer_later_sections(
        &self,
        target: &Target,
        loaded_baseline: &mut LoadedBaseline,
        current: &Snapshot,
        remote: &Snapshot,
    ) -> ItemResult<()> {
        if !loaded_baseline.is_stored() && remote.compare_time(current, "desired").is_gt() {
            loaded_baseline.baseline.set(&current.sections, "desired");
        }
        let baseline = &mut loaded_baseline.baseline;
        if baseline.matches(&remote.sections, "reported") {
            return Ok(());
        }

        // Deleting a field also makes the source look older, so that alone proves no later report.
        let order = remote.compare_time(current, "reported");
        if order.is_gt() {
            baseline.set(&current.sections, "reported");
        } else if order.is_lt()
            && (!baseline.matches(&current.sections, "reported")
                || self.has_connected(target.thing.as_str()).await?)
        {
            baseline.set(&remote.sections, "reported");
        }
        Ok(())
    }

    pub(super) async fn shadow_fields(&self, key: &Key) -> ItemResult<Option<Fields>> {
        let target = Target::parse(key)?;
        let body = self.request(&target, Verb::Get, Bytes::new()).await?;
        let snapshot = body.map(|body| self.parse_snapshot(&body)).transpose()?;
        Ok(snapshot.map(|snapshot| snapshot.sections))
    }

    /// Finds the earlier copies that are not among `source_names`, and checks the quota of named shadows.
    pub(super) async fn compare_shadows(&self, key: &Key, source_names: &[String]) -> ItemResult {
        let target = Target::parse(key)?;
        let mut names = BTreeSet::from([key.name.clone()]);
        let mut after = None;
        loop {
            let page = self
                .services
                .devices
                .named_shadows(&target.thing, after, PAGE_SIZE)
                .await?;
            names.extend(page.names.iter().map(|name| format!("{}/{name}", key.name)));
            after = page.next;
            if after.is_none() {
                break;
            }
        }

        let mut report = Report::default();
        for name in &names {
            let shadow_key = Key::new(SHADOW, name);
            if !source_names.contains(name)
                && self
                    .load_baseline(&shadow_key)
                    .await?
                    .baseline
                    .is_from(&self.run.source)
                && (*name != key.name
                    || self
                        .request(&target, Verb::Get, Bytes::new())
                        .await?
                        .is_some())
            {
                report.obsolete.push(shadow_key);
            }
        }

        names.extend(source_names.iter().cloned());
        let named_count = names.len() - 1;
        let quota = self.services.fleet.local().named_shadows_max();
        if named_count > quota {
            report.problems.push(format!(
                "it has {named_count} named shadows, and the quota is {quota}: raise `quotas.named_shadows_per_device`"
            ));
        }
        Ok(report)
    }

    pub(super) async fn delete_shadow(&self, key: &Key) -> ItemResult<()> {
        let target = Target::parse(key)?;
        self.request(&target, Verb::Delete, Bytes::new())
            .await
            .map(drop)
    }

    /// Returns `None` if the shadow does not exist.
    async fn request(
        &self,
        target: &Target,
        verb: Verb,
        payload: Bytes,
    ) -> ItemResult<Option<Bytes>> {
        let request = Request {
            shadow: target.kind.clone(),
            verb,
            payload,
            origin: Origin::Import,
        };
        match self.services.devices.shadow(&target.thing, request).await? {
            Reply::Accepted(body) => Ok(Some(body)),
            Reply::Rejected(rejection) if rejection.error.code == 404 && verb != Verb::Update => {
                Ok(None)
            },
            Reply::Rejected(rejection) => Err(shadow_error(rejection.error)),
        }
    }

    fn parse_snapshot(&self, body: &[u8]) -> ItemResult<Snapshot> {
        let limits = self.services.fleet.local().shadow_limits();
        let shadow = shadow::read_imported(body, self.services.clock.wall(), &limits)
            .map_err(shadow_error)?;
        let sections = [
            ("desired", shadow.desired()),
            ("reported", shadow.reported()),
        ]
        .into_iter()
        .filter_map(|(name, section)| Some((name.to_owned(), section?.json().to_owned())))
        .collect();
        let mut root: Value = serde_json::from_slice(body).unwrap_or_default();
        Ok(Snapshot {
            shadow,
            sections,
            metadata: root.get_mut("metadata").map_or_default(Value::take),
        })
    }
}

/// Builds the document to store. Each section keeps the timestamps of the side that it comes from.
fn encode_import_document(sections: &Fields, current: &Snapshot, remote: &Snapshot) -> String {
    let mut state = Vec::new();
    let mut metadata = Map::new();
    for (name, text) in sections {
        let origin = if remote.sections.get(name) == Some(text) {
            remote
        } else {
            current
        };
        state.push(format!(r#""{name}":{text}"#));
        metadata.insert(
            name.clone(),
            origin.metadata.get(name).cloned().unwrap_or_default(),
        );
    }
    format!(
        r#"{{"state":{{{}}},"metadata":{},"version":{},"replaces":{}}}"#,
        state.join(","),
        Value::Object(metadata),
        remote.shadow.version(),
        current.shadow.version(),
    )
}

fn shadow_error(error: ShadowError) -> ItemError {
    match error.code {
        409 => invalid("the shadow has changed in Umbel during the import: import again"),
        429 | 500.. => retry(error.message),
        _ => invalid(error.message),
    }
}
