//! Membership events.

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum MembershipEvent {
    Up,
    Down,
    /// A member restarted or rejoined.
    Again,
    /// This node was declared dead and refuted it.
    Renewed,
    /// Down reports from a peer that had just rejoined were ignored.
    Doubted,
}

impl MembershipEvent {
    pub(super) const ALL: [Self; 5] = [
        Self::Up,
        Self::Down,
        Self::Again,
        Self::Renewed,
        Self::Doubted,
    ];

    /// The metric label.
    pub(super) fn name(self) -> &'static str {
        self.into()
    }
}
