//! The will and the subscriptions that `[session]` gives each device.

use super::{activity::Will, names::Names};
use crate::shape::{STAMP_BYTES, Session};

const SHADOW_FILTERS: [&str; 6] = [
    "$aws/things/{device}/shadow/get/accepted",
    "$aws/things/{device}/shadow/get/rejected",
    "$aws/things/{device}/shadow/update/accepted",
    "$aws/things/{device}/shadow/update/rejected",
    "$aws/things/{device}/shadow/update/delta",
    "$aws/things/{device}/shadow/update/documents",
];

pub(super) fn will(session: &Session, names: &Names, client: u32) -> Option<Will> {
    Some(Will {
        topic: device_topic(session.will.as_ref()?, names, client)?,
        payload: [b'.'; STAMP_BYTES],
    })
}

pub(super) fn filters(session: &Session, names: &Names, client: u32) -> Vec<String> {
    let shadow = SHADOW_FILTERS
        .into_iter()
        .filter(|_| session.shadow_filters);
    let custom = session.filter.iter().chain(&session.filters);
    let templates = shadow.chain(custom.map(String::as_str));
    templates
        .filter_map(|template| device_topic(template, names, client))
        .collect()
}

/// Returns `None` for the checker, which is not a device.
fn device_topic(template: &str, names: &Names, client: u32) -> Option<String> {
    let mut topic = String::new();
    names.fill_template(template, client, &mut topic);
    (client != names.checker()).then_some(topic)
}
