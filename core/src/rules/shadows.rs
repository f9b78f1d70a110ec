//! `get_thing_shadow()` without I/O. A missing shadow interrupts the evaluation. The caller reads the
//! shadow, and evaluates the rule again.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;

use super::{Input, budget::Exceeded, taint::Source, value::Value, wanted::WantedFields};
use crate::{
    ids::{DeviceId, ShadowName},
    streams::Publisher,
    topic::ShadowKind,
};

/// Shadows that all rules together can read for one message.
pub(super) const SHADOWS_MAX: usize = 16;
const LOOKUP_COST: usize = 1024;
/// Memory and work for each byte of a parsed document.
const COST_PER_BYTE: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShadowKey {
    pub device: DeviceId,
    pub shadow: ShadowKind,
}

/// The documents that were read for one message. `None` is a shadow that does not exist.
pub type Shadows = BTreeMap<ShadowKey, Option<Bytes>>;

#[derive(Default)]
pub(super) struct ShadowReads<'a> {
    loaded: Option<&'a Shadows>,
    missing: RefCell<Option<ShadowKey>>,
    chosen_by_payload: RefCell<BTreeSet<ShadowKey>>,
}

impl<'a> Input<'a> {
    #[must_use]
    pub fn with_shadows(mut self, shadows: &'a Shadows) -> Self {
        self.shadows.loaded = Some(shadows);
        self
    }

    /// Returns the shadow that interrupted the last rule.
    pub fn take_missing_shadow(&self) -> Option<ShadowKey> {
        self.shadows.missing.take()
    }

    /// Checks the shadows that the payload chose since the last call.
    pub fn authorize_shadows(&self, publisher: &Publisher<'_>) -> Result<(), String> {
        for ShadowKey { device, shadow } in self.shadows.chosen_by_payload.take() {
            let topic = match shadow.name() {
                Some(name) => format!("$aws/things/{device}/shadow/name/{name}/get"),
                None => format!("$aws/things/{device}/shadow/get"),
            };
            if !publisher.may_address(device.as_str(), &topic) {
                return Err(format!(
                    "the payload chose a shadow of `{device}`, but its publisher may not publish to `{topic}`: set `any_device: true` in the rule to allow this"
                ));
            }
        }
        Ok(())
    }

    /// `names` has the device, and optionally the name of the shadow.
    pub(super) fn shadow(&self, names: &[Value<'a>], source: Source) -> Option<Value<'a>> {
        self.budget.charge(LOOKUP_COST)?;
        let key = ShadowKey {
            device: DeviceId::parse(&names.first()?.to_text(&self.budget)?).ok()?,
            shadow: match names.get(1) {
                Some(name) => {
                    ShadowKind::Named(ShadowName::parse(&name.to_text(&self.budget)?).ok()?)
                },
                None => ShadowKind::Classic,
            },
        };

        let loaded = self.shadows.loaded;
        let Some(document) = loaded.and_then(|shadows| shadows.get(&key)) else {
            if loaded.is_some_and(|shadows| shadows.len() >= SHADOWS_MAX) {
                return self.budget.fail(Exceeded::Shadows);
            }
            self.shadows.missing.replace(Some(key));
            return self.budget.fail(Exceeded::Allowance);
        };
        if source != Source::Fixed {
            self.shadows.chosen_by_payload.borrow_mut().insert(key);
        }

        // Devices write their shadows, so a document is no more trusted than a payload.
        self.taint.read_payload();
        let document = document.as_deref()?;
        self.budget.allocate(COST_PER_BYTE * document.len())?;
        Value::parse(document, WantedFields::ALL)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::rules::tests::{Fixed, message, rule};

    /// Each named shadow contains its name, and no classic shadow exists.
    fn run(expression: &str, publisher: &Publisher<'_>) -> Result<Bytes, String> {
        let rule = rule(&json!({"sql": format!("SELECT VALUE {expression}")}))?;
        let message =
            message(&json!({"id": "other", "many": (0..17).collect::<Vec<u8>>()}).to_string());
        let mut shadows = Shadows::new();
        loop {
            let input = Input::new(&message, &Fixed).with_shadows(&shadows);
            let result = rule.evaluate(&input);
            let Some(key) = input.take_missing_shadow() else {
                input.authorize_shadows(publisher)?;
                return result.map(Option::unwrap);
            };
            drop(input);
            let document = key
                .shadow
                .name()
                .map(|name| Bytes::from(json!({"name": name}).to_string()));
            shadows.insert(key, document);
        }
    }

    #[test]
    fn a_missing_shadow_is_undefined() {
        let both = "[id, get_thing_shadow(topic(2), 'arn:r'), get_thing_shadow(topic(2), 'a', 'role').name]";
        assert_eq!(
            run(both, &Publisher::default()).unwrap(),
            r#"["other","a"]"#
        );
    }

    #[test]
    fn a_payload_reads_another_device_only_with_permission() {
        for chosen in [
            "get_thing_shadow(id)",
            "get_thing_shadow(get_thing_shadow('a', 'b', '').name)",
        ] {
            assert!(
                run(chosen, &Publisher::default())
                    .unwrap_err()
                    .contains("any_device")
            );
            assert!(run(chosen, Publisher::TRUSTED).is_ok());
        }
    }

    #[test]
    fn one_message_reads_a_limited_number_of_shadows() {
        let result = run(
            "(SELECT VALUE get_thing_shadow(*) FROM many)",
            Publisher::TRUSTED,
        );
        assert!(result.unwrap_err().contains("16 shadows"));
    }

    #[test]
    fn a_shadow_name_in_place_of_the_role_is_rejected() {
        let result = run("get_thing_shadow('a', 'config')", Publisher::TRUSTED);
        assert!(result.unwrap_err().contains("named shadow"));
    }
}
