//! Copies certificates with their attachments and inline policies, one page at a time.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join3;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::Value;
use umbel_core::{
    certificates::{INLINE_POLICY_BYTES_MAX, Status},
    ids::Name,
    import::{Action, CERTIFICATE, CertificateCopy, Failure, Key, Report, THING, names_in},
    policy::{ImportedPolicy, Policy, check_inline_policy},
};
use umbel_pki::CertificateIdentity;

use super::{
    Import, Outcome, POLICY,
    policies::{policy_key, policy_name},
    resources::names_at,
    source::{DESCRIBE_CERTIFICATE, operation, read_each},
    state::Entry,
    str_at,
};

/// The documents of inline policies, by their names in Umbel.
type InlineDocuments = BTreeMap<String, String>;

pub(super) struct SourceCertificate {
    pem: String,
    pub(super) status: Status,
    pub(super) things: Vec<String>,
    pub(super) policies: Vec<String>,
}

impl SourceCertificate {
    pub(super) fn common_name(&self) -> Option<String> {
        let der = CertificateDer::from_pem_slice(self.pem.as_bytes()).ok()?;
        Some(
            CertificateIdentity::from_certificate(&der)
                .ok()?
                .common_name,
        )
    }
}

impl Import {
    pub(super) async fn import_certificates(&mut self) -> Outcome {
        let page = self
            .next_page(operation(
                "ListCertificates",
                "/certificates?pageSize=250",
                "certificates",
            ))
            .await?;
        let certificates = read_each(&page, |summary| self.read_certificate(summary)).await?;
        let readable: Vec<_> = certificates.iter().flatten().collect();
        let inline_documents = Box::pin(self.read_inline_policies(&readable)).await?;

        let planned = page
            .iter()
            .zip(&certificates)
            .map(|(summary, certificate)| {
                let certificate = certificate.as_ref().map_err(Failure::clone);
                let id = str_at(summary, "/certificateId");
                let action = certificate.and_then(|certificate| {
                    self.plan_certificate(id, certificate, &inline_documents)
                });
                (Key::new(CERTIFICATE, id), action)
            });
        let planned = planned.collect();
        let reports = self.submit(planned).await?;

        let mut withdrawals = Vec::new();
        for ((summary, certificate), (key, report)) in page.iter().zip(&certificates).zip(reports) {
            // A withdrawal in the source must reach the copy of an earlier run.
            let status = certificate
                .as_ref()
                .map_or_else(|_| status_of(summary), |certificate| certificate.status);
            if let Some(failure) = &report.failure
                && (status != Status::Active || matches!(failure, Failure::Rejected(_)))
            {
                withdrawals.push((
                    key.clone(),
                    Ok(Action::Withdraw(status.max(Status::Inactive))),
                ));
            }

            if let Ok(certificate) = certificate {
                self.predict_connects(&key, certificate, &report)?;
                self.list_inline_edits(&key, &report)?;
                self.list_regained_access(&key, &report)?;
            }
            self.record(key, report, Entry::Imported)?;
        }

        for (key, report) in self.submit(withdrawals).await? {
            self.add_findings(&key, &report)?;
        }
        Ok(())
    }

    /// A policy moves to the catalog when it gets a second certificate. Only those of the same thing inherit the edits of the inline copy.
    fn list_inline_edits(&mut self, key: &Key, report: &Report) -> Outcome {
        for (name, document) in names_in(&report.fields, POLICY) {
            if !document.is_empty()
                && matches!(self.state.get(POLICY, name), Some(Entry::Policy(_)))
            {
                let detail = format!(
                    "its inline policy {name} was edited in Umbel, but the certificates of other things get the source's version: make the same edit in the source, and use --overwrite"
                );
                self.record_problem(key, &detail)?;
            }
        }
        Ok(())
    }

    async fn read_certificate(&self, summary: &Value) -> Outcome<SourceCertificate> {
        let arn = str_at(summary, "/certificateArn");
        let id = str_at(summary, "/certificateId");
        let list = operation("ListPrincipalThings", "/principals/things", "things");
        let (description, things, policies) = join3(
            Box::pin(self.source.describe(DESCRIBE_CERTIFICATE, id)),
            Box::pin(self.source.list_all(list, &[arn])),
            Box::pin(self.attached_policies(arn)),
        )
        .await;

        let description = description?;
        Ok(SourceCertificate {
            pem: str_at(&description, "/certificatePem").to_owned(),
            status: status_of(&description),
            things: names_at(&things?, ""),
            policies: policies?,
        })
    }

    /// Copies the policies that cannot be inline to the catalog, and returns the others.
    async fn read_inline_policies(
        &mut self,
        certificates: &[&SourceCertificate],
    ) -> Outcome<InlineDocuments> {
        let names = self.not_in_catalog(
            certificates
                .iter()
                .flat_map(|certificate| &certificate.policies),
        );
        let mut policies = BTreeMap::new();
        for (name, policy) in names.iter().zip(self.read_policies(&names).await?) {
            match policy {
                Ok(policy) => drop(policies.insert(name.clone(), policy)),
                Err(failure) => self.record(policy_key(name), failure.into(), Entry::Imported)?,
            }
        }
        let catalog_policy_names = unfit_for_inline(certificates, &policies);
        self.copy_policies(&catalog_policy_names).await?;

        let mut documents = InlineDocuments::new();
        for (name, policy) in policies {
            if self.not_in_catalog([&name]).is_empty() {
                continue;
            }
            let key = policy_key(&name);
            documents.insert(key.name.clone(), policy.document);
            if !matches!(
                self.state.get(POLICY, &key.name),
                Some(Entry::InlinePolicy { is_used: true })
            ) {
                let report = Report {
                    problems: policy.problems,
                    warnings: policy.warnings,
                    ..Report::default()
                };
                self.count_report(&Key::new("inline policy", &key.name), &report)?;
                self.remember(key, Entry::InlinePolicy { is_used: true })?;
            }
        }
        Ok(documents)
    }

    fn plan_certificate(
        &self,
        id: &str,
        certificate: &SourceCertificate,
        inline_documents: &InlineDocuments,
    ) -> Result<Action, Failure> {
        let der = CertificateDer::from_pem_slice(certificate.pem.as_bytes())
            .map_err(|_missing| Failure::Skipped("the source has no PEM text of it".to_owned()))?;
        CertificateIdentity::from_certificate(&der).map_err(Failure::rejected)?;

        // A skipped thing must not keep the source's changes from an earlier copy.
        let is_skipped =
            |name: &str| matches!(self.state.dependency(THING, name), Err(Failure::Skipped(_)));
        let mut skipped_things = certificate.things.clone();
        skipped_things.retain(|name| certificate.status == Status::Active && is_skipped(name));

        let mut failures = Vec::new();
        let mut is_imported = |kind: &str, name: &str| match self.state.dependency(kind, name) {
            Ok(_) => true,
            Err(failure) => {
                failures.push(failure);
                false
            },
        };
        let things = certificate
            .things
            .iter()
            .filter(|name| skipped_things.contains(name) || is_imported(THING, name))
            .cloned()
            .collect();

        let mut policies = BTreeMap::new();
        for name in certificate.policies.iter().map(|name| policy_name(name)) {
            if is_imported(POLICY, &name) {
                let document = inline_documents.get(&name).cloned().unwrap_or_default();
                policies.insert(name, document);
            }
        }

        if let Some(failure) = failures
            .into_iter()
            .max_by_key(|failure| matches!(failure, Failure::Rejected(_)))
        {
            if certificate.status == Status::Active {
                return Err(failure);
            }
            // Umbel may trust its CA, so it needs the status. The remaining policies could lack a `Deny`.
            policies.clear();
        }

        Ok(Action::Certificate(CertificateCopy {
            pem: certificate.pem.clone(),
            status: certificate.status,
            things,
            skipped_things,
            edits: policies
                .keys()
                .filter_map(|policy| self.inherited_edit(id, &certificate.things, policy))
                .collect(),
            deny_policies: self.deny_policies(&policies),
            linked: self.linked_certificate(&certificate.things, &policies),
            accepts_rotation: self.accepts_rotation(id),
            policies,
        }))
    }

    fn deny_policies(&self, policies: &BTreeMap<String, String>) -> Vec<String> {
        let mut names = Vec::new();
        for (name, inline_document) in policies {
            let document = match self.state.get(POLICY, name) {
                Some(Entry::Policy(document)) if inline_document.is_empty() => document,
                Some(_) | None => inline_document,
            };
            if Policy::parse(document).is_ok_and(|policy| policy.only_denies()) {
                names.push(name.clone());
            }
        }
        names
    }
}

fn unfit_for_inline(
    certificates: &[&SourceCertificate],
    policies: &BTreeMap<String, ImportedPolicy>,
) -> Vec<String> {
    let mut rejected_names = BTreeSet::new();
    for certificate in certificates {
        let mut inline_bytes = 0;
        for (name, policy) in certificate
            .policies
            .iter()
            .filter_map(|name| policies.get_key_value(name))
        {
            let is_valid = Name::parse(&policy_name(name))
                .is_ok_and(|name| check_inline_policy(&name, &policy.document).is_ok());
            if is_valid && inline_bytes + policy.document.len() <= INLINE_POLICY_BYTES_MAX {
                inline_bytes += policy.document.len();
            } else {
                rejected_names.insert(name.clone());
            }
        }
    }

    rejected_names.into_iter().collect()
}

/// A certificate in a transfer between accounts is inactive.
fn status_of(certificate: &Value) -> Status {
    str_at(certificate, "/status")
        .parse()
        .unwrap_or(Status::Inactive)
}
