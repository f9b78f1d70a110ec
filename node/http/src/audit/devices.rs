//! Audit entries for each device that an import changes after its request has ended.

use std::sync::Arc;

use axum::{extract::Request, http::StatusCode};
use umbel_core::audit::Entry;
use umbel_services::{device_import::DeviceChange, error::ServiceError};

use super::{Audit, action::AuditAction, caller_entry};

/// A request extension that writes entries with the caller and the ID of its request.
#[derive(Clone)]
pub(crate) struct DeviceAudit {
    audit: Arc<Audit>,
    template: Entry,
    quota_key: Option<Arc<str>>,
}

impl DeviceAudit {
    pub(super) fn attach(
        audit: &Arc<Audit>,
        request: &mut Request,
        action: &AuditAction,
        quota_key: Option<&Arc<str>>,
    ) {
        if action.kind == "device-import" {
            let extension = Self {
                audit: Arc::clone(audit),
                template: caller_entry(request),
                quota_key: quota_key.cloned(),
            };
            request.extensions_mut().insert(extension);
        }
    }

    pub(crate) fn check_quota(&self) -> Result<(), ServiceError> {
        self.quota_key
            .iter()
            .try_for_each(|quota_key| self.audit.byte_quota.check(quota_key))
    }

    pub(crate) async fn write(&self, changes: Vec<DeviceChange>) {
        let entries: Vec<_> = changes
            .into_iter()
            .map(|change| self.entry(change))
            .collect();
        if let Some(quota_key) = &self.quota_key {
            self.audit
                .byte_quota
                .charge(quota_key, entries.iter().map(Entry::estimated_bytes).sum());
        }
        self.audit.writer.write_all(&entries).await;
    }

    fn entry(&self, change: DeviceChange) -> Entry {
        let status = if change.verb == "change" {
            StatusCode::OK
        } else {
            StatusCode::CREATED
        };
        let entry = Entry {
            id: self.audit.writer.next_entry_id(),
            verb: change.verb.to_owned(),
            kind: "device".to_owned(),
            name: Some(change.device.to_string()),
            device: Some(change.device.into()),
            status: status.as_u16(),
            before: change.difference.before,
            after: change.difference.after,
            ..self.template.clone()
        };
        entry.bounded()
    }
}
