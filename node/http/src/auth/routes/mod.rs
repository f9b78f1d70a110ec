//! What each route needs: one table. A route that is not in it opens to nobody, and a test finds it.

mod site_links;

use umbel_core::{
    access::{Area, Verb},
    catalog::Kind,
};

/// What somebody needs for a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// Nothing: probes, and the way in.
    Nothing,
    /// To be known. Whatever it is about is their own.
    Login,
    /// A right. Lists and streams leave out what it does not reach to.
    Right(Area, Verb),
    /// A right that reaches to the device in the path.
    Device(Area, Verb),
    /// The same, or the certificate of that very device.
    Own(Area, Verb),
    /// A right to change devices, or a certificate that the handler judges.
    Enrolment,
    /// Write permission on the cluster, with credentials even on the node's machine.
    Secrets,
}

use Area::{Certificates, Clients, Cluster, Devices, Enrollments, Events, Shadows};
use Need::{Device, Login, Nothing, Right, Secrets};
use Verb::{Delete, Read, Write};

/// Those of others: whoever ends a session shuts somebody out.
const SESSIONS: Area = Area::Catalog(Kind::Session);

/// A path as the description of the API has it, and what each of its methods needs.
type Route = (&'static str, &'static [(&'static str, Need)]);

/// What a listener without TLS offers to the network if `open_to_network` says so: the routes that were there when that
/// key came, and no other. None may be added.
const OPEN: &[Route] = &[
    ("/livez", &[("get", Nothing)]),
    ("/readyz", &[("get", Nothing)]),
    ("/metrics", &[("get", Right(Cluster, Read))]),
    ("/api/v1/devices", &[("get", Right(Devices, Read))]),
    (
        "/api/v1/devices/{id}",
        &[
            ("get", Device(Devices, Read)),
            ("put", Device(Devices, Write)),
            ("patch", Device(Devices, Write)),
            ("delete", Device(Devices, Delete)),
        ],
    ),
    (
        "/api/v1/devices/{id}/shadows",
        &[("get", Device(Shadows, Read))],
    ),
    (
        "/api/v1/devices/{id}/shadows/{name}",
        &[
            ("get", Device(Shadows, Read)),
            ("put", Device(Shadows, Write)),
            ("patch", Device(Shadows, Write)),
            ("delete", Device(Shadows, Delete)),
        ],
    ),
    ("/api/v1/clients", &[("get", Right(Clients, Read))]),
    (
        "/api/v1/clients/{id}",
        &[
            ("get", Device(Clients, Read)),
            ("delete", Device(Clients, Delete)),
        ],
    ),
    ("/api/v1/quarantine", &[("get", Right(Devices, Read))]),
    (
        "/api/v1/quarantine/{id}",
        &[("delete", Device(Devices, Write))],
    ),
    ("/api/v1/events", &[("get", Right(Devices, Read))]),
    ("/api/v1/cluster", &[("get", Right(Cluster, Read))]),
    ("/api/v1/cluster/nodes", &[("get", Right(Cluster, Read))]),
    (
        "/api/v1/cluster/nodes/{node}/drain",
        &[("post", Right(Cluster, Write))],
    ),
    (
        "/api/v1/cluster/nodes/{node}/undrain",
        &[("post", Right(Cluster, Write))],
    ),
    (
        "/api/v1/cluster/nodes/{node}/remove",
        &[("post", Right(Cluster, Write))],
    ),
    ("/api/v1/cluster/shards", &[("get", Right(Cluster, Read))]),
    (
        "/api/v1/cluster/shards/{shard}/transfer",
        &[("post", Right(Cluster, Write))],
    ),
];

/// Everything else but the catalog.
const MORE: &[Route] = &[
    ("/api/v1/cluster/tokens", &[("post", Secrets)]),
    (
        "/api/v1/cluster/backup",
        &[("get", Secrets), ("post", Secrets)],
    ),
    ("/api/v1/devices/register", &[("post", Need::Enrolment)]),
    (
        "/api/v1/provisioning/log",
        &[("get", Right(Certificates, Read))],
    ),
    ("/api/v1/map", &[("get", Right(Devices, Read))]),
    // Who sees the messages of clients sees what only a client would.
    (
        "/api/v1/devices/{id}/trace",
        &[
            ("get", Device(Clients, Write)),
            ("post", Device(Clients, Write)),
            ("delete", Device(Clients, Write)),
        ],
    ),
    (
        "/api/v1/messages",
        &[
            ("get", Right(Clients, Write)),
            ("post", Right(Clients, Write)),
        ],
    ),
    (
        "/api/v1/devices/{id}/wiring",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/controller-metadata",
        &[
            ("get", Right(Devices, Read)),
            ("post", Right(Devices, Write)),
        ],
    ),
    (
        "/api/v1/controller-metadata/{table}",
        &[("get", Right(Devices, Read))],
    ),
    (
        "/api/v1/controller-metadata/{table}/{row}",
        &[
            ("get", Right(Devices, Read)),
            ("put", Right(Devices, Write)),
            ("delete", Right(Devices, Delete)),
        ],
    ),
    (
        "/api/v1/clients/{id}/subscriptions",
        &[("get", Device(Clients, Read))],
    ),
    ("/api/v1/cluster/usage", &[("get", Right(Cluster, Read))]),
    ("/api/v1/csv-preview", &[("post", Right(Devices, Write))]),
    (
        "/api/v1/alert-rule-preview",
        &[("post", Right(Area::Catalog(Kind::AlertRule), Write))],
    ),
    (
        "/api/v1/built-in-policies",
        &[("get", Right(Area::Catalog(Kind::Policy), Read))],
    ),
    ("/api/v1/retained", &[("get", Right(Clients, Write))]),
    ("/api/v1/slow-consumers", &[("get", Right(Clients, Read))]),
    ("/api/v1/devices/count", &[("get", Right(Devices, Read))]),
    ("/api/v1/devices/counts", &[("get", Right(Devices, Read))]),
    (
        "/api/v1/templates/{name}/test",
        &[("post", Right(Area::Catalog(Kind::Template), Read))],
    ),
    (
        "/api/v1/devices/{id}/metrics",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/stream-status",
        &[("get", Right(Area::Catalog(Kind::Stream), Read))],
    ),
    (
        "/api/v1/profiles/{name}/test",
        &[("post", Right(Area::Catalog(Kind::Profile), Read))],
    ),
    (
        "/api/v1/devices/{id}/profile",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/streams/{name}/test",
        &[("post", Right(Area::Catalog(Kind::Stream), Read))],
    ),
    (
        "/api/v1/devices/{id}/heartbeat",
        &[("post", Need::Own(Devices, Write))],
    ),
    (
        "/api/v1/certificates",
        &[
            ("get", Right(Certificates, Read)),
            ("post", Right(Certificates, Write)),
        ],
    ),
    (
        "/api/v1/certificates/expiry",
        &[("get", Right(Certificates, Read))],
    ),
    (
        "/api/v1/certificates/{id}",
        &[
            ("get", Right(Certificates, Read)),
            ("delete", Right(Certificates, Delete)),
        ],
    ),
    (
        "/api/v1/certificates/{id}/revoke",
        &[("post", Right(Certificates, Write))],
    ),
    (
        "/api/v1/certificates/{id}/deactivate",
        &[("post", Right(Certificates, Write))],
    ),
    (
        "/api/v1/certificates/{id}/activate",
        &[("post", Right(Certificates, Write))],
    ),
    (
        "/api/v1/devices/{id}/config",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/cluster/configurations",
        &[("get", Right(Cluster, Read))],
    ),
    (
        "/api/v1/certificates/{id}/policies/{policy}",
        &[
            ("put", Right(Certificates, Write)),
            ("delete", Right(Certificates, Write)),
        ],
    ),
    (
        "/api/v1/devices/{id}/certificates",
        &[
            ("get", Device(Certificates, Read)),
            ("post", Device(Devices, Write)),
        ],
    ),
    (
        "/api/v1/devices/{id}/certificates/revoke",
        &[("post", Device(Certificates, Write))],
    ),
    (
        "/api/v1/devices/{id}/certificates/readmit",
        &[("post", Device(Certificates, Write))],
    ),
    (
        "/api/v1/cluster/gossip-key/rotate",
        &[("post", Right(Cluster, Write))],
    ),
    (
        "/api/v1/cluster/replace-after",
        &[("post", Right(Cluster, Write))],
    ),
    (
        "/api/v1/sites/{name}/enrollments",
        &[
            ("get", Right(Enrollments, Read)),
            ("post", Right(Enrollments, Write)),
        ],
    ),
    (
        "/api/v1/sites/{name}/enrollments/{user_id}",
        &[
            ("get", Right(Enrollments, Read)),
            ("put", Right(Enrollments, Write)),
            ("delete", Right(Enrollments, Delete)),
        ],
    ),
    (
        "/api/v1/sites/{name}/enrollment-status",
        &[("get", Right(Enrollments, Read))],
    ),
    (
        "/api/v1/devices/{id}/enrollment-status",
        &[("get", Need::Own(Enrollments, Read))],
    ),
    (
        "/api/v1/enrollments/publish",
        &[("post", Right(Enrollments, Write))],
    ),
    // The device is named in the query, so the handler judges.
    ("/api/v1/enrollments/sync", &[("get", Login)]),
    (
        "/api/v1/devices/{id}/commands",
        &[
            ("get", Device(Devices, Read)),
            ("post", Device(Devices, Write)),
        ],
    ),
    (
        "/api/v1/devices/{id}/commands/{execution}",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/devices/{id}/commands/{execution}/cancel",
        &[("post", Device(Devices, Write))],
    ),
    (
        "/api/v1/devices/{id}/executions",
        &[("get", Device(Devices, Read))],
    ),
    ("/api/v1/alerts", &[("get", Right(Area::Alerts, Read))]),
    (
        "/api/v1/alerts/{alert}",
        &[("get", Right(Area::Alerts, Read))],
    ),
    (
        "/api/v1/alerts/{alert}/acknowledge",
        &[("post", Right(Area::Alerts, Write))],
    ),
    (
        "/api/v1/alerts/{alert}/silence",
        &[
            ("post", Right(Area::Alerts, Write)),
            ("delete", Right(Area::Alerts, Write)),
        ],
    ),
    ("/api/v1/deliveries", &[("get", Right(Area::Alerts, Read))]),
    (
        "/api/v1/devices/{id}/heartbeats",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/devices/{id}/heartbeats/daily",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/devices/{id}/history",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/devices/{id}/history/metrics",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/devices/{id}/presence",
        &[("get", Device(Devices, Read))],
    ),
    (
        "/api/v1/devices/{id}/timeline",
        &[("get", Device(Devices, Read))],
    ),
    ("/api/v1/history", &[("get", Right(Devices, Read))]),
    ("/api/v1/history/export", &[("get", Right(Devices, Read))]),
    ("/api/v1/history/metrics", &[("get", Right(Devices, Read))]),
    ("/api/v1/history/outages", &[("get", Right(Devices, Read))]),
    ("/api/v1/history/presence", &[("get", Right(Devices, Read))]),
    ("/api/v1/audit", &[("get", Right(Area::Audit, Read))]),
    (
        "/api/v1/rollout-status",
        &[("get", Right(Area::Catalog(Kind::Rollout), Read))],
    ),
    ("/api/v1/fleet", &[("get", Right(Devices, Read))]),
    ("/api/v1/events/digest", &[("get", Right(Devices, Read))]),
    ("/api/v1/login", &[("get", Nothing), ("post", Nothing)]),
    ("/api/v1/login/link", &[("post", Nothing)]),
    ("/api/v1/login/oidc", &[("get", Nothing)]),
    ("/api/v1/login/oidc/callback", &[("get", Nothing)]),
    ("/api/v1/logout", &[("post", Login)]),
    ("/api/v1/me", &[("get", Login)]),
    ("/api/v1/me/password", &[("put", Login)]),
    ("/api/v1/sessions", &[("get", Login)]),
    ("/api/v1/sessions/{id}", &[("delete", Login)]),
    ("/api/v1/user-sessions", &[("get", Right(SESSIONS, Read))]),
    (
        "/api/v1/user-sessions/{id}",
        &[("delete", Right(SESSIONS, Delete))],
    ),
];

/// Events of devices. Boxes name their device in a header or the body, so there the handler judges.
const EVENTS: &[Route] = &[
    ("/api/v1/device-events", &[("get", Right(Events, Read))]),
    (
        "/api/v1/devices/{id}/events",
        &[
            ("get", Device(Events, Read)),
            ("post", Need::Own(Events, Write)),
        ],
    ),
    (
        "/api/v1/devices/{id}/event-count",
        &[("get", Device(Events, Read))],
    ),
    (
        "/api/v1/devices/{id}/events/{event}",
        &[
            ("get", Device(Events, Read)),
            ("delete", Device(Events, Delete)),
        ],
    ),
    (
        "/api/v1/devices/{id}/events/{event}/attachments/{name}",
        &[
            ("get", Device(Events, Read)),
            ("put", Need::Own(Events, Write)),
        ],
    ),
    (
        "/api/v1/persons/{person}",
        &[("delete", Right(Events, Delete))],
    ),
    (
        "/api/v1/persons/{person}/events",
        &[("delete", Right(Events, Delete))],
    ),
    ("/api/v1/events", &[("post", Login)]),
    ("/api/v1/events/media", &[("post", Login)]),
    ("/heartbeat", &[("post", Login)]),
];

/// The dashboard of cameras. Its ids come in any case, so its handlers judge how far a right reaches.
const CAMERAS: &[Route] = &[
    ("/api/cameras", &[("get", Right(Devices, Read))]),
    ("/api/events", SEE),
    ("/api/admin/cleanup", &[("post", Right(Events, Delete))]),
    ("/api/control/mode/{id}/{mode}", ORDER),
    ("/api/control/reboot/{id}", ORDER),
    (
        "/api/control/settings/{id}",
        &[
            ("get", Right(Shadows, Read)),
            ("post", Right(Devices, Write)),
        ],
    ),
    ("/api/media/thumbnail/{event}", SEE),
    ("/api/media/playlist/{event}", SEE),
    ("/api/media/key/{event}", SEE),
    ("/api/media/segment/{event}/{segment}", SEE),
];
const SEE: &[(&str, Need)] = &[("get", Right(Events, Read))];
const ORDER: &[(&str, Need)] = &[("post", Right(Devices, Write))];

/// What a route needs, by its method in small letters; `None` if nobody has said it.
pub(crate) fn need(method: &str, path: &str) -> Option<Need> {
    let said = find(OPEN, method, path).or_else(|| find(MORE, method, path));
    let said = said.or_else(|| find(EVENTS, method, path));
    let said = said.or_else(|| find(CAMERAS, method, path));
    let said = said.or_else(|| find(site_links::LINKS, method, path));
    said.or_else(|| of_catalog(method, path))
}

/// Whether a route is one of those that a listener without TLS may offer to the network.
pub(crate) fn is_open(method: &str, path: &str) -> bool {
    find(OPEN, method, path).is_some()
}

fn find(routes: &[Route], method: &str, path: &str) -> Option<Need> {
    let (_, methods) = routes.iter().find(|(known, _)| *known == path)?;
    let (_, need) = methods.iter().find(|(known, _)| *known == method)?;
    Some(*need)
}

/// The routes of all kinds are the same.
fn of_catalog(method: &str, path: &str) -> Option<Need> {
    let path = path.strip_prefix("/api/v1/")?;
    let kind = path.split('/').next()?;
    let kind = Kind::ALL.into_iter().find(|one| one.plural() == kind)?;
    let verb = match method {
        "get" => Read,
        "post" | "put" | "patch" => Write,
        "delete" => Delete,
        _ => return None,
    };
    Some(Right(Area::Catalog(kind), verb))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_described_route_says_what_it_needs() {
        let document = crate::api::openapi::openapi();
        let paths = document["paths"].as_object().expect("paths");
        let routes = paths.iter().flat_map(|(path, methods)| {
            let methods = methods.as_object().expect("methods");
            methods.keys().map(move |method| (method, path))
        });
        let routes: Vec<_> = routes.collect();
        assert!(routes.len() > 40, "{routes:?}");
        let missing: Vec<_> = routes
            .iter()
            .filter(|(method, path)| need(method, path).is_none())
            .collect();
        assert!(missing.is_empty(), "not in guard/routes.rs: {missing:?}");
        // And none is kept for a route that is gone.
        for (path, methods) in OPEN.iter().chain(MORE).chain(CAMERAS) {
            for (method, _) in *methods {
                let is_there = routes
                    .iter()
                    .any(|(known, at)| known == method && at == path);
                assert!(is_there, "{method} {path}");
            }
        }
    }

    #[test]
    fn a_route_that_nobody_described_needs_more_than_anybody_has() {
        assert_eq!(need("get", "/api/v1/secrets"), None);
        assert_eq!(need("post", "/api/v1/devices/{id}"), None);
        let roles = Right(Area::Catalog(Kind::Role), Write);
        assert_eq!(need("put", "/api/v1/roles/{name}"), Some(roles));
        assert!(!is_open("put", "/api/v1/roles/{name}"));
    }
}
