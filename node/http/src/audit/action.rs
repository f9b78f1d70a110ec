//! Derives the audited action from a request's method and route.

use axum::{
    extract::{RawPathParams, Request},
    http::{Method, StatusCode, header},
    response::Response,
};
use umbel_core::{audit::Entry, catalog::Kind, ids::DeviceId};
use umbel_services::certificates::EnrolmentMethod;

use super::{AuditedDevice, Change};
use crate::server::policy::{AuditRule, RoutePolicy};

/// The action that a request attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AuditAction {
    verb: &'static str,
    pub(super) kind: &'static str,
    name: Option<String>,
    device: Option<String>,
    /// Set for a dry run.
    pub(super) is_dry_run: bool,
    /// The provisioning method, for a provisioning request.
    pub(super) enrolment_method: Option<EnrolmentMethod>,
}

impl AuditAction {
    /// Returns the request's action, or `None` for an unaudited read.
    pub(super) fn from_request(request: &Request, segments: &RawPathParams) -> Option<Self> {
        let rule = request.extensions().get::<RoutePolicy>()?.audit?;

        // The setpoints of all customers would evict the entries of staff. Shadow histories and commands name their authors.
        let principal = request
            .extensions()
            .get::<umbel_services::access::Principal>();
        if principal.is_some_and(|principal| principal.customer().is_some())
            && matches!(
                rule,
                AuditRule::Action {
                    kind: "shadow" | "execution",
                    ..
                }
            )
        {
            return None;
        }

        let segments: Vec<_> = segments.iter().collect();
        let query = request.uri().query().unwrap_or_default();
        Self::from_route(request.method(), rule, &segments, query)
    }

    fn from_route(
        method: &Method,
        rule: AuditRule,
        segments: &[(&str, &str)],
        query: &str,
    ) -> Option<Self> {
        let (kind, verb, enrolment_method) = match rule {
            _ if method == Method::HEAD => return None,
            AuditRule::Action { kind, verb } => (kind, verb, None),
            AuditRule::ByMethod { kind } => (kind, verb_of(method)?, None),
            AuditRule::Provisioning(enrolment_method) => {
                ("device", enrolment_method.verb(), Some(enrolment_method))
            },
        };
        let is_set = |flag: &str| {
            form_urlencoded::parse(query.as_bytes())
                .any(|(name, value)| name == flag && value == "true")
        };
        // After a restore, the operator needs the list of erasures to repeat.
        let verb = match (kind, verb) {
            ("device", "delete") if is_set("history") => "delete-and-erase-history",
            _ => verb,
        };

        let segment_value = |(_, value): &(&str, &str)| (*value).to_owned();
        // For login sessions and certificates, `id` is not a device ID.
        let id_is_device = !["session", "certificate", "attachment"].contains(&kind);
        let id_segment = segments
            .iter()
            .find(|(name, _)| *name == "id" && id_is_device);
        let device = id_segment
            .filter(|(_, id_segment)| DeviceId::parse(id_segment).is_ok())
            .map(segment_value);
        // A version is part of its policy or template.
        let name_segment = segments.iter().find(|(name, _)| *name == "name");
        let name = match segments {
            _ if enrolment_method.is_some() => device.clone(),
            [("table", table), ("row", row)] => Some(format!("{table}/{row}")),
            _ => name_segment.or_else(|| segments.last()).map(segment_value),
        };

        Some(Self {
            verb,
            kind,
            enrolment_method,
            name,
            device,
            is_dry_run: enrolment_method.is_none() && is_set("dry_run"),
        })
    }

    /// Returns the affected catalog resource, if any. `created_name` is the name of a newly created
    /// one.
    pub(super) fn resource<'a>(&'a self, created_name: Option<&'a str>) -> Option<(Kind, &'a str)> {
        let name = self.name.as_deref().or(created_name)?;
        let kind = Kind::parse(self.kind)?;
        (!self.is_dry_run).then_some((kind, name))
    }

    /// Completes the audit entry from the response.
    pub(super) fn entry(
        &self,
        base_entry: Entry,
        status: StatusCode,
        response: &Response,
    ) -> Entry {
        let difference = match response.extensions().get::<Change>() {
            Some(Change::Made(difference)) => difference.clone(),
            Some(Change::Nothing) | None => umbel_core::audit::Difference::default(),
        };
        let verb = match status {
            StatusCode::CREATED if self.verb == "change" => "create",
            _ => self.verb,
        };
        let audited_device = response.extensions().get::<AuditedDevice>();
        let audited_device = audited_device.map(|AuditedDevice(device)| device.as_str().to_owned());

        let entry = Entry {
            verb: verb.to_owned(),
            kind: self.kind.to_owned(),
            name: self.name.clone().or_else(|| created_name(response)),
            device: audited_device.or_else(|| self.device.clone()),
            status: status.as_u16(),
            before: difference.before,
            after: difference.after,
            ..base_entry
        };
        entry.bounded()
    }
}

/// Returns the name of a created resource from the `Location` header.
pub(super) fn created_name(response: &Response) -> Option<String> {
    let location = response.headers().get(header::LOCATION)?.to_str().ok()?;
    let (_, name) = location.rsplit_once('/')?;
    Some(name.to_owned())
}

fn verb_of(method: &Method) -> Option<&'static str> {
    match method.as_str() {
        "GET" | "HEAD" | "OPTIONS" => None,
        "POST" => Some("create"),
        "DELETE" => Some("delete"),
        _ => Some("change"),
    }
}

/// Returns the singular form that entries use.
pub(crate) fn singular(noun: &str) -> String {
    let kind = Kind::parse(noun).map(Kind::singular);
    let singular = kind.or_else(|| noun.strip_suffix('s'));
    singular.unwrap_or(noun).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(method: &str, path: &str, segments: &[(&str, &str)], query: &str) -> Option<String> {
        let method = Method::from_bytes(method.as_bytes()).expect("a method");
        let route = crate::api::table()
            .into_iter()
            .find(|route| route.method == method && route.path == path);
        let act = AuditAction::from_route(&method, route.unwrap().policy.audit?, segments, query)?;
        let text = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let trial = if act.is_dry_run { " (trial)" } else { "" };
        let (name, device) = (text(act.name), text(act.device));
        Some(format!("{} {} {name} {device}{trial}", act.verb, act.kind))
    }

    #[test]
    fn a_deletion_that_erases_history_has_its_own_verb() {
        let action = act(
            "DELETE",
            "/api/v1/devices/{id}",
            &[("id", "a")],
            "history=true",
        );
        assert_eq!(action.unwrap(), "delete-and-erase-history device a a");
    }

    #[test]
    fn action_is_derived_from_the_route() {
        let id = ("id", "lamp");
        for (method, path, segments, expected) in [
            (
                "PATCH",
                "/api/v1/devices/{id}",
                vec![id],
                "change device lamp lamp",
            ),
            (
                "DELETE",
                "/api/v1/devices/{id}/shadows/{name}",
                vec![id, ("name", "$classic")],
                "delete shadow $classic lamp",
            ),
            (
                "DELETE",
                "/api/v1/clients/{id}",
                vec![("id", "app/1")],
                "disconnect client app/1 -",
            ),
            ("POST", "/api/v1/policies", vec![], "create policy - -"),
            (
                "PUT",
                "/api/v1/sites/{name}",
                vec![("name", "hq")],
                "change site hq -",
            ),
            (
                "POST",
                "/api/v1/cluster/nodes/{node}/drain",
                vec![("node", "2")],
                "drain node 2 -",
            ),
            (
                "POST",
                "/api/v1/certificates/{id}/revoke",
                vec![("id", "ab")],
                "revoke certificate ab -",
            ),
            (
                "POST",
                "/api/v1/devices/{id}/certificates/revoke",
                vec![id],
                "revoke device lamp lamp",
            ),
            (
                "GET",
                "/api/v1/cluster/backup",
                vec![],
                "backup cluster - -",
            ),
        ] {
            assert_eq!(act(method, path, &segments, "").as_deref(), Some(expected));
        }

        assert_eq!(act("GET", "/api/v1/devices/{id}", &[id], ""), None);
        let dry_run = act(
            "DELETE",
            "/api/v1/sites/{name}",
            &[("name", "hq")],
            "a=b&dry_run=true",
        );
        assert_eq!(dry_run.as_deref(), Some("delete site hq - (trial)"));
    }
}
