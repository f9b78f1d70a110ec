//! Merges certificates with their earlier copies.

use umbel_actors::CertificateError;
use umbel_core::{
    access::Verb,
    catalog::Kind,
    certificates::{
        Certificate, CertificateConflict, CertificateId, CertificateOrigin,
        CertificatePrecondition, ClientIdScope, Filter, PresentedCertificate, Status,
        decide_update,
    },
    ids::{DeviceId, Name},
    import::{
        AccessGain, Baseline, CertificateCopy, Failure, Fields, Key, POLICY, PolicyEdit, Report,
        STATUS, THING, names_in,
    },
    policy::{NO_PERMISSIONS_POLICY, check_inline_policy},
};

use super::{
    certificate_error,
    rotations::{Rotation, Siblings},
    run::{Importer, ItemError, ItemResult, LoadedBaseline, invalid, merge, retry},
    store_certificate,
};
use crate::{
    access::Scope,
    certificates::{Refused, policies},
};

/// The certificates of one thing that are searched for a restored policy.
const SIBLINGS_MAX: usize = 1_000;

impl Importer<'_> {
    pub(super) async fn copy_certificate(
        &self,
        key: &Key,
        source: &CertificateCopy,
        siblings: &Siblings,
    ) -> ItemResult {
        let certificates = &self.services.certificates;
        let parsed = certificates.read(&source.pem).map_err(invalid)?;
        if parsed.id.to_string() != key.name {
            return Err(invalid(format!("its PEM text has the ID {}", parsed.id)));
        }

        let mut loaded_baseline = self.load_baseline(key).await?;
        let current = self.certificate(key).await?;
        if current.is_none()
            && certificates
                .revocations
                .read(|list| list.contains(&parsed.id))
            && source.status == Status::Active
        {
            let reason = "it was deleted in Umbel, and stays rejected: delete it in the source too";
            return Err(ItemError::Failed(Failure::Skipped(reason.to_owned())));
        }

        let merging = self.merge_certificate(
            key,
            source,
            current.as_ref(),
            &mut loaded_baseline,
            siblings,
        );
        let mut report = Box::pin(merging).await?;

        let updated = self.with_fields(parsed, &report.fields)?;
        check_skipped_things(current.as_ref(), &updated, &source.skipped_things)?;
        if writes_inline_policy(current.as_ref(), &updated) {
            self.require_permission(Kind::Policy, Verb::Write)?;
        }

        report.unusable = self.unusable_reason(&updated);

        let is_imported = current
            .as_ref()
            .is_some_and(|current| current.origin == updated.origin);
        if !self.run.dry_run && (report.has_changed || !is_imported) {
            let revision = current.as_ref().map_or(0, |current| current.revision);
            self.store(updated, revision).await?;
        }
        self.save_baseline(loaded_baseline).await?;
        Ok(report)
    }

    /// Merges the fields, and withholds the access that would undo a withdrawal.
    async fn merge_certificate(
        &self,
        key: &Key,
        source: &CertificateCopy,
        current: Option<&Certificate>,
        loaded_baseline: &mut LoadedBaseline,
        siblings: &Siblings,
    ) -> ItemResult {
        let local = current.map(local_fields);
        let remote = source_fields(source);
        if let Some(current) = current.filter(|_| loaded_baseline.is_stored()) {
            self.track_changes(&mut loaded_baseline.baseline, current);
        }
        let previous_baseline = loaded_baseline.baseline.clone();
        self.claim(loaded_baseline, local.as_ref(), &remote)?;

        // `--overwrite` discards only the changes that users have made to this certificate.
        let mut edits = source.edits.clone();
        let mut linked_certificate = source.linked.as_deref();
        if self.overwrites(key) {
            if !source.accepts_rotation {
                loaded_baseline.baseline.keep_inherited(&previous_baseline);
            }
            edits.retain(|edit| {
                !previous_baseline.has_edit(&edit.policy)
                    || loaded_baseline.baseline.has_edit(&edit.policy)
            });
            if previous_baseline.has_withdrawal() && previous_baseline.blocker().is_none() {
                linked_certificate = None;
            }
        }

        let mut is_deactivated_by_user = false;
        if let Some(current) = current {
            if !loaded_baseline.is_stored() && !self.overwrites(key) {
                Box::pin(self.check_attachments(current, source)).await?;
                assume_baseline(&mut loaded_baseline.baseline, current, &remote);
            }
            is_deactivated_by_user = current.status == Status::Inactive
                && !loaded_baseline
                    .baseline
                    .matches(&local_fields(current), STATUS);
            protect_withdrawals(&mut loaded_baseline.baseline, current, source);
        }

        let mut report = merge(loaded_baseline, local.as_ref(), &remote);
        if is_deactivated_by_user && source.status == Status::Inactive {
            // The deactivation remains a change in Umbel, so the source cannot undo it later.
            let active = Fields::from([(STATUS.to_owned(), Status::Active.to_string())]);
            loaded_baseline.baseline.set(&active, STATUS);
        }
        loaded_baseline.baseline.keep_denials(&source.deny_policies);

        // An interrupted import may have stored an inherited document without its baseline.
        let mut settled_fields = local.clone().unwrap_or_default();
        settled_fields.retain(|_, document| loaded_baseline.is_stored() || document.is_empty());
        loaded_baseline.baseline.inherit_edits(
            &edits,
            &source.deny_policies,
            &settled_fields,
            &mut report,
        );

        if let Some(gain) =
            AccessGain::between(local.as_ref(), &report.fields, &source.deny_policies)
        {
            let rotation = Rotation {
                id: &key.name,
                linked_certificate: linked_certificate
                    .filter(|_| gain.is_first_access(local.as_ref())),
                gain,
                siblings,
                deny_policies: &source.deny_policies,
                is_accepted: source.accepts_rotation,
            };
            Box::pin(self.check_rotation(rotation, &mut loaded_baseline.baseline, &mut report))
                .await?;
        }
        report.has_changed = local.as_ref() != Some(&report.fields);
        Ok(report)
    }

    pub(super) async fn list_edits(&self, key: &Key) -> ItemResult {
        let mut report = Report::default();
        let loaded_baseline = self.load_baseline(key).await?;
        let current = self.certificate(key).await?;
        let is_foreign = loaded_baseline.baseline.has_source()
            && !loaded_baseline.baseline.is_from(&self.run.source);
        let is_imported = loaded_baseline.is_stored()
            || current
                .as_ref()
                .is_some_and(|current| current.origin == CertificateOrigin::Imported);
        if !is_imported || is_foreign {
            return Ok(report);
        }

        let id: CertificateId = key.name.parse().map_err(invalid)?;
        let baseline = self.tracked_baseline(id, loaded_baseline, current.as_ref());
        report.links = baseline.links(&self.run.source);
        for mut edit in baseline.into_edits() {
            let things = std::mem::take(&mut edit.things);
            for thing in &things {
                if !Box::pin(self.is_superseded(&edit, thing)).await? {
                    edit.things.push(thing.clone());
                }
            }
            if things.is_empty() || !edit.things.is_empty() {
                report.edits.push(edit);
            }
        }
        Ok(report)
    }

    /// Whether a thing has regained a detached policy with another certificate.
    async fn is_superseded(&self, edit: &PolicyEdit, thing: &str) -> ItemResult<bool> {
        if edit.document.is_some() {
            return Ok(false);
        }
        let filter = Filter {
            statuses: vec![Status::Active],
            device: Some(DeviceId::parse(thing).map_err(invalid)?),
            policy: Some(Name::parse(&edit.policy).map_err(invalid)?),
            ..Filter::default()
        };
        let page =
            self.services
                .certificates
                .list(&Scope::UNRESTRICTED, filter, None, SIBLINGS_MAX);
        let siblings = page.await.map_err(item_error)?.certificates;
        Ok(siblings.iter().any(|sibling| sibling.changed_at > edit.at))
    }

    pub(super) async fn is_certificate_used(&self, key: &Key) -> ItemResult<bool> {
        let Some(current) = self.certificate(key).await? else {
            return Ok(false);
        };
        if current.last_used.is_some() || current.device.is_some() {
            return Ok(current.last_used.is_some());
        }
        // `last_used` lags behind a connect, and no thing shows this certificate's presence.
        let ids = [current.id];
        let clients = self.services.cluster.certificate_clients(&ids).await;
        Ok(!clients.is_empty())
    }

    /// Fails if a record without a baseline differs from the source, and either side may have changed.
    async fn check_attachments(
        &self,
        current: &Certificate,
        source: &CertificateCopy,
    ) -> ItemResult<()> {
        let local = local_fields(current);
        let remote = source_fields(source);
        let is_imported = current.origin == CertificateOrigin::Imported;
        let loses_nothing = local.iter().all(|(name, document)| {
            name == STATUS
                || remote
                    .get(name)
                    .is_some_and(|other| document.is_empty() || other == document)
        });
        let is_compatible =
            loses_nothing && (local.len() == remote.len() || current.policies.is_empty());
        if is_compatible || is_imported && current.revision <= 1 {
            return Ok(());
        }

        // The client withdraws only imported records after a failure.
        if !is_imported
            && !self.run.dry_run
            && source.status.is_refused()
            && current.status < source.status
        {
            self.services
                .certificates
                .set_status(current.id, source.status)
                .await
                .map_err(item_error)?;
        }

        let reason = "its policies or things differ from the source, and no import has recorded which side changed: make both equal, or use --overwrite";
        Err(ItemError::Failed(Failure::Skipped(reason.to_owned())))
    }

    pub(super) async fn active_certificate_fields(&self, key: &Key) -> ItemResult<Option<Fields>> {
        let current = self.certificate(key).await?;
        Ok(current
            .as_ref()
            .filter(|current| current.status == Status::Active)
            .map(local_fields))
    }

    pub(super) async fn withdraw_certificate(&self, key: &Key, status: Status) -> ItemResult {
        let mut loaded_baseline = self.load_baseline(key).await?;
        let mut report = Report::default();
        let Some(mut current) = self.certificate(key).await? else {
            return Ok(report);
        };
        let is_from_source = loaded_baseline.baseline.is_from(&self.run.source)
            || (!loaded_baseline.is_stored() && current.origin == CertificateOrigin::Imported);
        if !is_from_source || !status.is_refused() || current.status >= status {
            return Ok(report);
        }

        if !self.run.dry_run {
            self.services
                .certificates
                .set_status(current.id, status)
                .await
                .map_err(item_error)?;
        }

        if loaded_baseline.is_stored() {
            self.track_changes(&mut loaded_baseline.baseline, &current);
        } else {
            self.assume_changes(&mut loaded_baseline.baseline, &current);
        }

        // The baseline shows that no user has set this status, so a later import can activate it again.
        current.status = status;
        let fields = local_fields(&current);
        if !loaded_baseline.is_stored() {
            loaded_baseline.baseline.set_all(&fields);
            self.claim(&mut loaded_baseline, Some(&fields), &fields)?;
        }
        loaded_baseline.baseline.set(&fields, STATUS);
        self.save_baseline(loaded_baseline).await?;

        report.has_changed = true;
        report.problems.push(format!(
            "its earlier copy becomes {status}, so that it keeps no outdated permissions"
        ));
        Ok(report)
    }

    /// Deactivates a certificate and detaches its policies. A deletion would be permanent, but the
    /// certificate may have moved to another account.
    pub(super) async fn retire_certificate(
        &self,
        key: &Key,
        baseline: &mut Baseline,
    ) -> ItemResult<()> {
        let Some(current) = self.certificate(key).await? else {
            return Ok(());
        };
        self.track_changes(baseline, &current);
        baseline.track_retirement(&self.run.source);
        let before = local_fields(&current);
        let mut after = before.clone();
        after.retain(|name, _| !name.starts_with(POLICY));
        after.insert(
            STATUS.to_owned(),
            current.status.max(Status::Inactive).to_string(),
        );

        for name in before
            .keys()
            .filter(|name| before.get(*name) != after.get(*name))
        {
            baseline.set(&after, name);
        }
        let revision = current.revision;
        let retired = self.with_fields(current, &after)?;
        self.store(retired, revision).await
    }

    pub(super) async fn is_active(&self, key: &Key) -> ItemResult<bool> {
        let current = self.certificate(key).await?;
        Ok(current.is_some_and(|current| current.status == Status::Active))
    }

    pub(super) async fn certificate(&self, key: &Key) -> ItemResult<Option<Certificate>> {
        let id: CertificateId = key.name.parse().map_err(invalid)?;
        self.services.certificates.get(id).await.map_err(item_error)
    }

    /// `revision` is that of the merged record, or 0 if there was none.
    async fn store(&self, certificate: Certificate, revision: u64) -> ItemResult<()> {
        let actor = &self.caller.name;
        let placeholder = certificate
            .policies
            .iter()
            .find(|name| name.as_str() == NO_PERMISSIONS_POLICY);
        if placeholder.is_some_and(|name| policies::versions(self.services, name).is_none()) {
            let result = Box::pin(policies::ensure_placeholder(self.services, actor)).await;
            result.map_err(|error| item_error(error.into()))?;
        }

        Box::pin(store_certificate(
            self.services,
            certificate,
            Some(revision),
            actor,
        ))
        .await
        .map_err(item_error)
    }

    /// Builds and validates the record.
    fn with_fields(
        &self,
        mut certificate: Certificate,
        fields: &Fields,
    ) -> ItemResult<Certificate> {
        certificate.status = fields
            .get(STATUS)
            .map_or("", String::as_str)
            .parse()
            .map_err(invalid)?;
        certificate.origin = CertificateOrigin::Imported;

        certificate.policies.clear();
        certificate.inline_policies.clear();
        for (name, document) in names_in(fields, POLICY) {
            let name = Name::parse(name).map_err(invalid)?;
            if !document.is_empty() {
                check_inline_policy(&name, document).map_err(invalid)?;
                certificate
                    .inline_policies
                    .insert(name.clone(), document.into());
            }
            certificate.policies.push(name);
        }
        if certificate.policies.is_empty() {
            certificate
                .policies
                .push(Name::parse(NO_PERMISSIONS_POLICY).map_err(invalid)?);
        }

        let things = names_in(fields, THING).map(|(name, _)| DeviceId::parse(name));
        let things = things.collect::<Result<Vec<_>, _>>().map_err(invalid)?;
        certificate.client_ids = if things.is_empty() {
            ClientIdScope::Any
        } else {
            ClientIdScope::Apps
        };
        certificate.set_devices(things);

        let now = self.services.clock.wall();
        decide_update(None, certificate.clone(), CertificatePrecondition::Any, now)
            .map_err(invalid)?;
        Ok(certificate)
    }

    fn unusable_reason(&self, certificate: &Certificate) -> Option<String> {
        let now = self.services.clock.wall();
        if certificate.status != Status::Active {
            return Some(format!("it is {}", certificate.status));
        }
        if certificate.not_after < now {
            return Some(format!("it expired at {}", certificate.not_after.rfc3339()));
        }
        if now < certificate.not_before {
            return Some(format!(
                "it is not valid before {}",
                certificate.not_before.rfc3339()
            ));
        }

        let revocations = &self.services.certificates.revocations;
        let blocked_device = certificate.devices().find(|device| {
            let presented = PresentedCertificate {
                id: certificate.id,
                not_before: certificate.not_before,
                device,
            };
            revocations.read(|list| {
                list.is_device_banned(device, now)
                    && list.rejection_reason(presented, now).is_some()
            })
        })?;
        Some(format!("the device {blocked_device} is blocked in Umbel"))
    }
}

/// Fails if a thing that this run has skipped would gain an active certificate.
fn check_skipped_things(
    current: Option<&Certificate>,
    updated: &Certificate,
    skipped_things: &[String],
) -> ItemResult<()> {
    for thing in skipped_things {
        let authenticates = |certificate: &Certificate| {
            certificate.status == Status::Active
                && certificate
                    .devices()
                    .any(|device| device.as_str() == thing.as_str())
        };
        if authenticates(updated) && !current.is_some_and(authenticates) {
            let reason = format!("its thing {thing} was not imported");
            return Err(ItemError::Failed(Failure::Skipped(reason)));
        }
    }
    Ok(())
}

fn writes_inline_policy(current: Option<&Certificate>, updated: &Certificate) -> bool {
    updated.inline_policies.iter().any(|(name, document)| {
        current.and_then(|current| current.inline_policies.get(name)) != Some(document)
    })
}

/// Replaces the missing baseline of an existing record.
fn assume_baseline(baseline: &mut Baseline, current: &Certificate, remote: &Fields) {
    let is_edited = current.revision > 1;
    baseline.set_all(&local_fields(current));
    if current.status.is_refused() && (is_edited || current.origin != CertificateOrigin::Imported) {
        baseline.set(remote, STATUS);
    }
}

/// Adjusts the baseline, so that a withdrawal on either side wins the merge.
fn protect_withdrawals(baseline: &mut Baseline, current: &Certificate, source: &CertificateCopy) {
    let local = local_fields(current);
    let remote = source_fields(source);
    if !current.status.may_become(source.status) {
        baseline.set(&remote, STATUS);
    } else if source.status == Status::Revoked {
        baseline.set(&local, STATUS);
    }

    let mut allow_baseline = baseline.clone();
    for name in &source.deny_policies {
        allow_baseline.set(&Fields::new(), &format!("{POLICY} {name}"));
    }
    let is_deny_policy = |name: &str| source.deny_policies.iter().any(|deny| deny == name);

    // A user has detached all policies that allow something, and a new one must not restore access.
    // A baseline that matches neither side reports it as a conflict.
    if names_in(&local, POLICY).all(|(name, _)| is_deny_policy(name))
        && allow_baseline.has_field_with_prefix(POLICY)
    {
        for name in source.policies.keys() {
            let field = format!("{POLICY} {name}");
            if !is_deny_policy(name) && !baseline.matches(&remote, &field) {
                baseline.set(
                    &Fields::from([(field.clone(), "withheld".to_owned())]),
                    &field,
                );
            }
        }
    }
}

fn source_fields(source: &CertificateCopy) -> Fields {
    let mut fields = Fields::from([(STATUS.to_owned(), source.status.to_string())]);
    for thing in &source.things {
        fields.insert(format!("{THING} {thing}"), String::new());
    }
    for (name, document) in &source.policies {
        fields.insert(format!("{POLICY} {name}"), document.clone());
    }
    fields
}

pub(super) fn local_fields(certificate: &Certificate) -> Fields {
    let policies = certificate.attached_policies().map(|name| {
        let document = certificate.inline_policies.get(name);
        (
            name.to_string(),
            document.map_or_default(ToString::to_string),
        )
    });

    source_fields(&CertificateCopy {
        pem: String::new(),
        status: certificate.status,
        things: certificate.devices().map(ToString::to_string).collect(),
        skipped_things: Vec::new(),
        policies: policies.collect(),
        deny_policies: Vec::new(),
        edits: Vec::new(),
        linked: None,
        accepts_rotation: false,
    })
}

pub(super) fn item_error(error: Refused) -> ItemError {
    if matches!(
        error,
        Refused::Certificate(CertificateError::Conflict(
            CertificateConflict::Revision { .. }
        ))
    ) {
        return retry(error);
    }
    certificate_error(error).into()
}
