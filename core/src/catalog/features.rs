//! Parts of specs that release 0.2 cannot read. A node of that release would ignore the whole resource.

use super::{Change, Kind, Revise, Verb};

/// The kind, and a word that only the new part contains. Policies and templates may also be embedded in other kinds, as text.
const SINCE_0_3: [(Option<Kind>, &str); 3] = [
    (Some(Kind::Stream), "time_zone"),
    (None, "iot:Connection.Thing.IsAttached"),
    (None, "ThingPrincipalType"),
];

impl Change {
    /// The part of the change that needs release 0.3 on every node, if any.
    pub fn needs_0_3(&self) -> Option<&'static str> {
        let text = match &self.verb {
            Verb::Create(text)
            | Verb::Replace(text)
            | Verb::Merge(text)
            | Verb::Found(text)
            | Verb::Mirror(text)
            | Verb::Revise(Revise::Add { document: text, .. }) => text,
            Verb::Delete | Verb::Revise(_) | Verb::Steer(_) => return None,
        };
        let applies = |kind: Option<Kind>| kind.is_none_or(|kind| kind == self.kind);
        let mut all = SINCE_0_3.into_iter();
        all.find_map(|(kind, word)| (applies(kind) && text.contains(word)).then_some(word))
    }
}
