//! What a request is about, from its method and route.

use axum::{
    extract::{RawPathParams, Request},
    http::{Method, StatusCode, header},
    response::Response,
};
use umbel_core::{audit::Entry, catalog::Kind, ids::DeviceId};
use umbel_services::certificates::Door;

use super::{About, Change, provisioning};
use crate::aws::ACTS;

/// Something that somebody wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Act {
    verb: &'static str,
    kind: String,
    name: Option<String>,
    device: Option<String>,
    /// Nothing is to be changed.
    pub(super) is_trial: bool,
    /// Where a device asks for its certificate, if that is what this is.
    pub(super) door: Option<Door>,
}

/// Routes that say in words of their own what they do: method and route, kind, verb.
const SPECIAL: &[(&str, &str, &str)] = &[
    (
        "POST /api/v1/certificates/{id}/revoke",
        "certificate",
        "revoke",
    ),
    (
        "POST /api/v1/certificates/{id}/deactivate",
        "certificate",
        "deactivate",
    ),
    (
        "POST /api/v1/certificates/{id}/activate",
        "certificate",
        "activate",
    ),
    (
        "PUT /api/v1/certificates/{id}/policies/{policy}",
        "attachment",
        "create",
    ),
    (
        "DELETE /api/v1/certificates/{id}/policies/{policy}",
        "attachment",
        "delete",
    ),
    (
        "POST /api/v1/devices/{id}/certificates/revoke",
        "device",
        "revoke",
    ),
    (
        "POST /api/v1/devices/{id}/certificates/readmit",
        "device",
        "readmit",
    ),
    (
        "POST /api/v1/sinks/{name}/dead-letters/retry",
        "sink",
        "retry",
    ),
    ("DELETE /api/v1/sinks/{name}/dead-letters", "sink", "purge"),
    ("POST /api/v1/rollouts/{name}/start", "rollout", "start"),
    ("POST /api/v1/rollouts/{name}/pause", "rollout", "pause"),
    ("POST /api/v1/rollouts/{name}/resume", "rollout", "resume"),
    ("POST /api/v1/rollouts/{name}/advance", "rollout", "advance"),
    ("POST /api/v1/rollouts/{name}/abort", "rollout", "abort"),
    (
        "POST /api/v1/rollouts/{name}/rollback",
        "rollout",
        "rollback",
    ),
    (
        "POST /api/v1/alerts/{alert}/acknowledge",
        "alert",
        "acknowledge",
    ),
    ("POST /api/v1/alerts/{alert}/silence", "alert", "silence"),
    (
        "DELETE /api/v1/alerts/{alert}/silence",
        "alert",
        "unsilence",
    ),
    ("POST /api/v1/sinks/{name}/test", "sink", "test"),
    ("POST /api/v1/alert-rule-preview", "alert-rule", "test"),
    ("POST /api/v1/channels/{name}/test", "channel", "test"),
    ("POST /api/v1/devices/{id}/commands", "execution", "create"),
    (
        "POST /api/v1/devices/{id}/commands/{execution}/cancel",
        "execution",
        "cancel",
    ),
    ("POST /api/v1/devices/{id}/trace", "trace", "start"),
    ("DELETE /api/v1/devices/{id}/trace", "trace", "stop"),
    ("POST /api/control/mode/{id}/{mode}", "mode", "change"),
    ("POST /api/control/settings/{id}", "camera", "configure"),
    ("POST /api/control/reboot/{id}", "camera", "reboot"),
    ("POST /api/admin/cleanup", "event", "purge"),
    (
        "POST /api/v1/controller-metadata",
        "controller-metadata",
        "import",
    ),
    ("POST /api/v1/messages", "message", "publish"),
    ("DELETE /api/v1/clients/{id}", "client", "disconnect"),
    ("DELETE /api/v1/quarantine/{id}", "device", "release"),
    ("POST /api/v1/cluster/nodes/{node}/drain", "node", "drain"),
    (
        "POST /api/v1/cluster/nodes/{node}/undrain",
        "node",
        "undrain",
    ),
    ("POST /api/v1/cluster/nodes/{node}/remove", "node", "remove"),
    (
        "POST /api/v1/cluster/shards/{shard}/transfer",
        "shard",
        "transfer",
    ),
    (
        "POST /api/v1/sites/{name}/link/token",
        "site-token",
        "create",
    ),
    ("POST /api/v1/sites/{name}/link/sync", "site-link", "sync"),
    ("PATCH /api/v1/sites/{name}/link", "site-link", "change"),
    ("DELETE /api/v1/sites/{name}/link", "site-link", "delete"),
    ("POST /api/v1/cluster/tokens", "join-token", "create"),
    (
        "POST /api/v1/cluster/gossip-key/rotate",
        "gossip-key",
        "rotate",
    ),
    (
        "POST /api/v1/cluster/replace-after",
        "replace-after",
        "change",
    ),
    // Nothing changes, and whoever has a backup has everything.
    ("GET /api/v1/cluster/backup", "cluster", "backup"),
    ("POST /api/v1/cluster/backup", "cluster", "backup"),
    ("POST /api/v1/profiles/{name}/test", "profile", "test"),
    ("POST /api/v1/streams/{name}/test", "stream", "test"),
    ("POST /api/v1/templates/{name}/test", "template", "test"),
    ("POST /api/v1/devices/{id}/heartbeat", "device", "heartbeat"),
    (
        "POST /api/v1/sites/{name}/enrollments",
        "enrollment",
        "change",
    ),
    ("POST /heartbeat", "device", "heartbeat"),
    ("POST /api/v1/events/media", "attachment", "create"),
    ("DELETE /api/v1/persons/{person}/events", "person", "purge"),
    ("POST /api/v1/enrollments/publish", "enrollment", "publish"),
    ("POST /api/v1/login", "session", "create"),
    ("POST /api/v1/login/link", "session", "create"),
    ("GET /api/v1/login/oidc/callback", "session", "create"),
    ("DELETE /api/v1/user-sessions/{id}", "session", "delete"),
    ("POST /api/v1/logout", "session", "delete"),
    ("PUT /api/v1/me/password", "password", "change"),
];

impl Act {
    /// What a request wants done; `None` if it only looks.
    pub(super) fn of(request: &Request, path: &str, segments: &RawPathParams) -> Option<Self> {
        let segments: Vec<_> = segments.iter().collect();
        let query = request.uri().query().unwrap_or_default();
        Self::of_route(request.method(), path, &segments, query)
    }

    fn of_route(
        method: &Method,
        path: &str,
        segments: &[(&str, &str)],
        query: &str,
    ) -> Option<Self> {
        let route = format!("{method} {path}");
        if let Some(door) = provisioning::door(&route) {
            let id = segments
                .iter()
                .find(|(name, id)| *name == "id" && DeviceId::parse(id).is_ok());
            let device = id.map(|(_, id)| (*id).to_owned());
            return Some(Self {
                verb: door.verb(),
                kind: "device".to_owned(),
                name: device.clone(),
                device,
                is_trial: false,
                door: Some(door),
            });
        }
        let mut known = SPECIAL.iter().chain(ACTS);
        let special = known.find(|(special, ..)| *special == route);
        let (kind, verb) = match special {
            Some((_, kind, verb)) => ((*kind).to_owned(), *verb),
            None => (kind_of(path), verb_of(method)?),
        };
        let text = |(_, value): &(&str, &str)| (*value).to_owned();
        // Sessions of people and certificates have ids, too.
        let is_of_device = !["session", "certificate", "attachment"].contains(&kind.as_str());
        let id = segments
            .iter()
            .find(|(name, _)| *name == "id" && is_of_device);
        // A version is part of its policy or template.
        let named = segments.iter().find(|(name, _)| *name == "name");
        let name = match segments {
            [("table", table), ("row", row)] => Some(format!("{table}/{row}")),
            _ => named.or_else(|| segments.last()).map(text),
        };
        Some(Self {
            verb,
            kind,
            door: None,
            name,
            device: id.filter(|(_, id)| DeviceId::parse(id).is_ok()).map(text),
            is_trial: form_urlencoded::parse(query.as_bytes())
                .any(|(name, value)| name == "dry_run" && value == "true"),
        })
    }

    /// The resource of the catalog that this is about, if it is about one; `made` is the name of a new one.
    pub(super) fn resource<'a>(&'a self, made: Option<&'a str>) -> Option<(Kind, &'a str)> {
        let name = self.name.as_deref().or(made)?;
        let kind = Kind::parse(&self.kind)?;
        (!self.is_trial).then_some((kind, name))
    }

    /// The entry of this act, once it is answered.
    pub(super) fn entry(&self, asked: Entry, status: StatusCode, answer: &Response) -> Entry {
        let difference = match answer.extensions().get::<Change>() {
            Some(Change::Made(difference)) => difference.clone(),
            Some(Change::Nothing) | None => umbel_core::audit::Difference::default(),
        };
        let verb = match status {
            StatusCode::CREATED if self.verb == "change" => "create",
            _ => self.verb,
        };
        let about = answer.extensions().get::<About>();
        let about = about.map(|About(device)| device.as_str().to_owned());
        let entry = Entry {
            verb: verb.to_owned(),
            kind: self.kind.clone(),
            name: self.name.clone().or_else(|| made(answer)),
            device: about.or_else(|| self.device.clone()),
            status: status.as_u16(),
            before: difference.before,
            after: difference.after,
            ..asked
        };
        entry.bounded()
    }
}

/// The name of what was made: a request names it in its body, and the answer says where it is.
pub(super) fn made(answer: &Response) -> Option<String> {
    let place = answer.headers().get(header::LOCATION)?.to_str().ok()?;
    let (_, name) = place.rsplit_once('/')?;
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

/// One of what the last part of a path with a name is about: `/api/v1/devices/{id}/shadows/{name}` → `shadow`.
fn kind_of(path: &str) -> String {
    let parts = path.rsplit('/');
    let word = parts.into_iter().find(|part| !part.starts_with('{'));
    singular(word.unwrap_or_default())
}

/// The word for one thing, as entries have it.
pub(crate) fn singular(word: &str) -> String {
    let kind = Kind::parse(word).map(Kind::singular);
    let one = kind.or_else(|| word.strip_suffix('s'));
    one.unwrap_or(word).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(method: &str, path: &str, segments: &[(&str, &str)], query: &str) -> Option<String> {
        let method = Method::from_bytes(method.as_bytes()).expect("a method");
        let act = Act::of_route(&method, path, segments, query)?;
        let text = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let trial = if act.is_trial { " (trial)" } else { "" };
        let (name, device) = (text(act.name), text(act.device));
        Some(format!("{} {} {name} {device}{trial}", act.verb, act.kind))
    }

    #[test]
    fn an_entry_says_in_words_what_a_route_does() {
        let id = ("id", "lamp");
        for (method, path, segments, said) in [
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
            assert_eq!(act(method, path, &segments, "").as_deref(), Some(said));
        }
        assert_eq!(act("GET", "/api/v1/devices/{id}", &[id], ""), None);
        let trial = act(
            "DELETE",
            "/api/v1/sites/{name}",
            &[("name", "hq")],
            "a=b&dry_run=true",
        );
        assert_eq!(trial.as_deref(), Some("delete site hq - (trial)"));
    }

    #[test]
    fn no_word_is_kept_for_a_route_that_is_gone() {
        let document = crate::api::openapi::openapi();
        for (route, ..) in SPECIAL {
            let (method, path) = route.split_once(' ').expect("method and route");
            let described = &document["paths"][path][method.to_ascii_lowercase()];
            // Only another way to say what is described.
            let is_alias = path == "/heartbeat";
            assert!(described.is_object() || is_alias, "{route}");
        }
    }
}
