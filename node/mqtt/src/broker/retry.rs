//! How long somebody waits for a shard that is busy, or has no owner.

use std::time::Duration;

/// What to do when a shard is busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Say so: a client sends its message again.
    Never,
    /// As [`Self::Never`], for a client of MQTT 3.1 or 3.1.1: it cannot be told, and what lasts costs it its connection. So
    /// what a full shared group has no room for is dropped, as it is for any other subscriber.
    Untold,
    /// Try again for a while: nobody repeats what the cluster says, a will or what a shadow is to become, and it holds
    /// up nobody but the device it is about.
    WhileBusy,
}

impl Patience {
    /// How often it is tried again. With [`Self::pause`] this is two seconds: a full queue takes a tenth of that, and who
    /// waits holds a place in the fleet.
    pub(crate) const fn tries() -> std::ops::Range<u32> {
        0..40
    }

    /// How long a message waits for a shard without an owner. A client is told in time to say it again; what nobody says
    /// again waits for as long as an election may take on a bad day.
    pub(crate) const fn waits_for_owner(self) -> Duration {
        match self {
            Self::Never | Self::Untold => Duration::from_secs(2),
            Self::WhileBusy => Duration::from_secs(6),
        }
    }

    /// Between two tries: some batches of a busy shard.
    pub(crate) async fn pause() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    /// What another node asks for.
    pub(crate) const fn of(is_patient: bool) -> Self {
        if is_patient {
            Self::WhileBusy
        } else {
            Self::Never
        }
    }
}
