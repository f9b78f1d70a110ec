//! Predicts which devices can connect after the cut-over. One working certificate is enough for a device.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use umbel_core::{
    certificates::Status,
    ids::DeviceId,
    import::{Action, CERTIFICATE, Failure, Fields, Key, Report, THING, names_in},
    policy::{Policy, matches_pattern},
};

use super::{Import, Outcome, POLICY, at, certificates::SourceCertificate, state::Entry};

/// The journal's kind for the best result of a thing's certificates. `Skipped` means that the source has disabled it.
const DEVICE: &str = "device";
/// The journal's kind for the wildcard client IDs of certificates that are attached to things.
const PATTERN: &str = "client-id";
const COMMON_NAME: &str = "${iot:Certificate.Subject.CommonName}";

impl Import {
    pub(super) fn predict_connects(
        &mut self,
        key: &Key,
        certificate: &SourceCertificate,
        report: &Report,
    ) -> Outcome {
        let is_active = certificate.status == Status::Active;
        let to_entry = |rejection: Option<String>| match rejection {
            None => Entry::Imported,
            Some(reason) if is_active => {
                Entry::Failed(Failure::Rejected(format!("{key}: {reason}")))
            },
            Some(reason) => Entry::Failed(Failure::Skipped(format!("{key}: {reason}"))),
        };

        for thing in &certificate.things {
            let rejection = self
                .connect_rejection(report, Some(thing))
                .or_else(|| self.client_id_rejection(certificate, report, thing));
            if let Some(reason) = rejection
                .as_ref()
                .filter(|_| is_active && report.failure.is_none())
            {
                self.record_warning(key, &format!("it cannot connect as {thing}: {reason}"))?;
            }
            self.update_device(thing, to_entry(rejection))?;
        }
        if !is_active || report.failure.is_some() {
            return Ok(());
        }

        let rejection = if certificate.things.is_empty() {
            self.connect_rejection(report, None)
        } else {
            Some("its policy allows this client ID, but it is attached to another thing: attach it to this one too".to_owned())
        };
        if let Some(reason) = rejection.as_ref().filter(|_| certificate.things.is_empty()) {
            let detail = format!("it cannot connect: {reason}");
            if certificate.policies.is_empty() {
                return self.record_warning(key, &detail);
            }
            self.record_problem(key, &detail)?;
        }

        let documents = self
            .policy_documents(&report.fields, None)
            .unwrap_or_default();
        let client_ids: Vec<_> = documents.into_iter().flat_map(allowed_client_ids).collect();
        for client_id in &client_ids {
            if client_id.contains(['*', '?'])
                && !client_id.contains("${")
                && !certificate.things.is_empty()
                && self.state.get(PATTERN, client_id).is_none()
            {
                self.remember(Key::new(PATTERN, client_id), Entry::Imported)?;
            }
            if !certificate.things.contains(client_id) && self.state.get(THING, client_id).is_some()
            {
                self.update_device(client_id, to_entry(rejection.clone()))?;
            }
        }
        Ok(())
    }

    /// Returns the reason why a certificate cannot connect.
    fn connect_rejection(&self, report: &Report, thing: Option<&str>) -> Option<String> {
        if let Some(reason) = report
            .failure
            .as_ref()
            .map(Failure::detail)
            .or(report.unusable.as_deref())
        {
            return Some(reason.to_owned());
        }
        if thing
            .is_some_and(|thing| !names_in(&report.fields, THING).any(|(name, _)| name == thing))
        {
            return Some("it was detached in Umbel".to_owned());
        }

        let documents = self.policy_documents(&report.fields, thing)?;
        let policy = Policy::merge(documents.into_iter().flat_map(Policy::parse));
        let thing = thing.and_then(|thing| DeviceId::parse(thing).ok());
        (!policy.can_connect(thing.as_ref())).then(|| "no policy allows iot:Connect".to_owned())
    }

    /// Detects policies that allow only the names of other things. Unlike AWS, Umbel rejects those client IDs.
    fn client_id_rejection(
        &self,
        certificate: &SourceCertificate,
        report: &Report,
        thing: &str,
    ) -> Option<String> {
        let is_other_thing = |name: &String| {
            !certificate.things.contains(name) && self.state.get(THING, name).is_some()
        };
        let common_name = certificate.common_name().filter(is_other_thing);
        let replacement = common_name.as_deref().unwrap_or(COMMON_NAME);
        let mut documents: Vec<String> = self
            .policy_documents(&report.fields, Some(thing))?
            .into_iter()
            .map(|document| document.replace(COMMON_NAME, replacement))
            .collect();

        let other_things: Vec<String> = documents
            .iter()
            .map(String::as_str)
            .flat_map(allowed_client_ids)
            .filter(is_other_thing)
            .collect();
        let example = other_things.first()?;

        for other in &other_things {
            let resource = format!("client/{other}");
            let deny = json!({"Effect": "Deny", "Action": "iot:Connect", "Resource": resource});
            documents.push(json!({"Version": "2012-10-17", "Statement": [deny]}).to_string());
        }

        let policy = Policy::merge(documents.iter().map(String::as_str).flat_map(Policy::parse));
        let device = DeviceId::parse(thing).ok()?;
        (!policy.can_connect(Some(&device))).then(|| {
            format!(
                "its policies allow only the client IDs of other things: attach it to {example}"
            )
        })
    }

    /// Returns the policies of a certificate and of its thing's groups, or `None` if a user has attached one that the source lacks.
    fn policy_documents<'a>(
        &'a self,
        fields: &'a Fields,
        thing: Option<&str>,
    ) -> Option<Vec<&'a str>> {
        let group_policies = self.state.group_policies(THING, thing.unwrap_or_default());
        let policies =
            names_in(fields, POLICY).chain(group_policies.iter().map(|name| (name.as_str(), "")));
        let documents =
            policies.map(
                |(name, inline_document)| match self.state.get(POLICY, name) {
                    _ if !inline_document.is_empty() => Some(inline_document),
                    Some(Entry::Policy(document)) => Some(document.as_str()),
                    Some(_) | None => None,
                },
            );
        documents.collect()
    }

    fn update_device(&mut self, thing: &str, entry: Entry) -> Outcome {
        let rank = |entry: &Entry| {
            (
                matches!(entry, Entry::Imported),
                matches!(entry, Entry::Failed(Failure::Rejected(_))),
            )
        };
        if self
            .state
            .get(DEVICE, thing)
            .is_some_and(|existing| rank(existing) >= rank(&entry))
        {
            return Ok(());
        }
        self.remember(Key::new(DEVICE, thing), entry)
    }

    /// Lists the patterns by which a thing without a certificate may use that of another thing. Umbel rejects such a client.
    fn list_shared_certificates(&mut self) -> Outcome {
        let things = self.state.all(THING).map(|(name, _)| name.as_str());
        let unattached: BTreeSet<&str> = things
            .filter(|name| self.state.get(DEVICE, name).is_none())
            .collect();

        let mut problems = Vec::new();
        for (pattern, _) in self.state.all(PATTERN) {
            let prefix = pattern.split(['*', '?']).next().unwrap_or_default();
            let mut matching = unattached
                .range::<&str, _>(prefix..)
                .take_while(|name| name.starts_with(prefix))
                .filter(|name| matches_pattern(pattern, name));
            if let Some(example) = matching.next() {
                let count = matching.count() + 1;
                let detail = format!(
                    "{count} thing(s) without a certificate, such as {example}, cannot connect with the certificate of another thing: attach it to them or to no thing, or add `--ignore {PATTERN}` if they do not use it"
                );
                problems.push((Key::new(PATTERN, pattern), detail));
            }
        }

        problems
            .iter()
            .try_for_each(|(key, detail)| self.record_problem(key, detail))
    }

    pub(super) async fn list_offline_devices(&mut self) -> Outcome {
        self.list_shared_certificates()?;
        let things: Vec<_> = self
            .state
            .all(THING)
            .map(|(name, _)| Key::new(DEVICE, name))
            .collect();

        let mut connectable_devices = 0;
        for key in &things {
            match self.state.get(DEVICE, &key.name).cloned() {
                Some(Entry::Failed(Failure::Rejected(reason))) => {
                    self.record_problem(key, &format!("it cannot connect with {reason}"))?;
                },
                Some(Entry::Failed(failure)) => {
                    self.record_warning(
                        key,
                        &format!(
                            "as in the source, it cannot connect with {}",
                            failure.detail()
                        ),
                    )?;
                },
                Some(_) => connectable_devices += 1,
                None => self.record_warning(
                    key,
                    "no certificate is attached to it, and it cannot use that of another thing, so it needs another credential to connect",
                )?,
            }
        }

        if self.state.all(CERTIFICATE).next().is_none() {
            return Ok(());
        }

        let key = Key::new("cluster", "listeners");
        let report = self
            .submit_one(
                &key,
                Ok(Action::CheckListeners {
                    devices: connectable_devices,
                }),
            )
            .await?;
        self.add_findings(&key, &report)
    }
}

/// Returns the client IDs that the `Allow` statements of a policy name.
fn allowed_client_ids(document: &str) -> Vec<String> {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    one_or_more(at(&document, "/Statement"))
        .iter()
        .filter(|statement| at(statement, "/Effect") == "Allow")
        .filter(|statement| !requires_attachment(statement))
        .flat_map(|statement| one_or_more(at(statement, "/Resource")))
        .filter_map(|resource| Some(resource.as_str()?.split_once(":client/")?.1))
        .map(|client| client.replace("${iot:ClientId}", "*"))
        .collect()
}

fn requires_attachment(statement: &Value) -> bool {
    let values = one_or_more(at(
        statement,
        "/Condition/Bool/iot:Connection.Thing.IsAttached",
    ));
    values
        .iter()
        .all(|value| value == "true" || value.as_bool() == Some(true))
}

fn one_or_more(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or_else(|| std::slice::from_ref(value), Vec::as_slice)
}
