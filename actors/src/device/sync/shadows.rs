//! Turns the merged fields of a shadow into a change of that shadow.

use umbel_core::{
    configurations,
    device::{Input, Mirror},
    ids::DeviceId,
    rollouts::execution::Obsolete,
    shadow::{Origin, Request, Shadow, ShadowKind, Verb},
    sites::{Content, content},
    time::Timestamp,
};

use crate::model::Refused;

pub(super) fn shadow_input(
    kind: ShadowKind,
    current: Shadow,
    local_content: &Content,
    merged_content: Option<Content>,
    version: u64,
    now: Timestamp,
) -> Result<Input, Refused> {
    let Some(merged_content) = merged_content else {
        let request = Request {
            shadow: kind,
            verb: Verb::Delete,
            payload: bytes::Bytes::new(),
            origin: Origin::Http,
        };
        return Ok(Input::Shadow { current, request });
    };

    let document = content::decode_document(&merged_content, local_content);
    let next = document.and_then(|document| current.replaced_with(document, version, now).ok());
    let next = next.ok_or(Refused::Unreadable)?;
    Ok(Input::Mirror(Box::new(Mirror::Shadow {
        kind,
        current,
        next,
    })))
}

/// The queued deltas that a new `desired` from the cloud replaces. They may carry a change that the cloud has withdrawn.
pub(super) fn replaced_deltas(device: &DeviceId, input: &Input) -> Option<Obsolete> {
    let Input::Mirror(mirror) = input else {
        return None;
    };
    let Mirror::Shadow {
        kind,
        current,
        next,
    } = mirror.as_ref()
    else {
        return None;
    };

    let desired_of = |shadow| configurations::ConfigShadow::from_shadow(shadow).desired;
    (desired_of(current) != desired_of(next))
        .then(|| Obsolete::deltas_before(device, kind.clone(), next.version()))
}
