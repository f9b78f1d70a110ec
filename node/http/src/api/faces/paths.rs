//! Maps the paths that boxes use to canonical routes.

use axum::http::Method;

use super::errors::Dialect;

/// Heartbeat path of the third generation, which does not name the device.
pub(super) const HEARTBEAT: &str = "/heartbeat";

/// Returns the canonical route and error format, or `None` for a path that boxes do not use.
/// `prefix` is the path in the box's `broker_url`.
pub(crate) fn route(method: &Method, path: &str, prefix: &str) -> Option<(String, Dialect)> {
    canonical_route(method, path).or_else(|| canonical_route(method, path.strip_prefix(prefix)?))
}

fn canonical_route(method: &Method, path: &str) -> Option<(String, Dialect)> {
    let (route, dialect) = match (method.as_str(), path) {
        ("POST", "/api/v1/events" | "/v1/events" | "/data/events" | "/events") => {
            ("/api/v1/events", Dialect::Events)
        },
        ("POST", "/api/v1/events/media" | "/v1/images" | "/data/events/video" | "/media") => {
            ("/api/v1/events/media", Dialect::Events)
        },
        ("POST", "/api/v1/devices/register" | "/data/devices" | "/registration") => {
            ("/api/v1/devices/register", Dialect::Device)
        },
        ("POST", HEARTBEAT) => (HEARTBEAT, Dialect::Device),
        (_, "/api/v1/enrollments/sync" | "/data/enrollments/sync") => {
            ("/api/v1/enrollments/sync", Dialect::Device)
        },
        (_, "/api/v1/enrollments/publish" | "/data/enrollment/publish") => {
            ("/api/v1/enrollments/publish", Dialect::Enrollment)
        },
        _ => {
            let rest = path.strip_prefix("/api/v1/devices/");
            let rest = rest.or_else(|| path.strip_prefix("/data/devices/"))?;
            let (_, suffix) = rest.split_once('/')?;
            let route = || (format!("/api/v1/devices/{rest}"), Dialect::Device);
            return ["heartbeat", "config"].contains(&suffix).then(route);
        },
    };
    Some((route.to_owned(), dialect))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_adds_only_box_routes() {
        let resolve = |path, prefix| route(&Method::POST, path, prefix).map(|(route, _)| route);
        let heartbeat_path = "/api/v1/devices/a/heartbeat";
        assert_eq!(
            resolve("/x/data/devices/a/heartbeat", "/x").unwrap(),
            heartbeat_path
        );
        assert_eq!(resolve(heartbeat_path, "/api").unwrap(), heartbeat_path);
        assert_eq!(resolve("/api/events", "/api").unwrap(), "/api/v1/events");
        assert_eq!(resolve("/x/api/v1/users", "/x"), None);
        assert_eq!(resolve("/xevents", "/x"), None);
        assert_eq!(route(&Method::GET, "/events", ""), None);
    }
}
