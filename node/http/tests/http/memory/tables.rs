//! The maps, and what operators do to them.

use super::*;

#[derive(Default)]
pub struct Tables {
    pub devices: BTreeMap<String, DeviceView>,
    /// What devices said with their heartbeats.
    pub words: BTreeMap<String, LastWords>,
    pub shadows: BTreeMap<(String, ShadowKind), shadow::Shadow>,
    pub clients: BTreeMap<String, Client>,
    pub subscriptions: BTreeMap<String, Vec<SubscriptionView>>,
    pub retained: BTreeMap<String, Message>,
    pub published: Vec<Message>,
    pub direct: Vec<(String, Message)>,
    pub kicked: Vec<(String, Kick)>,
    pub quarantined: Vec<Quarantined>,
    pub checks: Vec<Check>,
    /// What the fleet answers instead of working.
    pub refused: Option<Refused>,
    pub history: Vec<Event>,
    /// The audit log, the earliest entry first.
    pub log: Vec<Entry>,
    /// Shards of the audit log that cannot be read.
    pub missing: Vec<ShardId>,
    /// Whether the audit log refuses what is written.
    pub is_read_only: bool,
    /// Runs before the next change of a device or deletion of a shadow, as somebody faster would.
    pub faster: Option<fn(&mut Tables)>,
}

impl Tables {
    pub fn record(&mut self, id: &str) -> &mut DeviceRecord {
        let device = self.devices.get_mut(id).expect("a device");
        Arc::make_mut(&mut device.record)
    }

    /// Lets core decide.
    pub fn edit(&mut self, id: &DeviceId, input: Input) -> Result<(), EditError> {
        self.overtake();
        let client = ClientId::from(id.clone());
        let old = self.devices.get(id.as_str());
        let old = old.map(|device| device.record.as_ref());
        let change = device::handle(&client, old, input, NOW, &Rules::default());
        match change.record {
            RecordChange::Keep => {},
            RecordChange::Remove => drop(self.devices.remove(id.as_str())),
            RecordChange::Put(record) => {
                let device = DeviceView {
                    id: client,
                    record,
                    last_seen: None,
                    flapping: false,
                };
                self.devices.insert(id.as_str().to_owned(), device);
            },
        }
        let reply = change.effects.into_iter().find_map(|effect| {
            if let Effect::Reply(reply) = effect {
                Some(reply)
            } else {
                None
            }
        });
        match reply.expect("core answers operators") {
            Reply::Done | Reply::Record(_) => Ok(()),
            Reply::Exists => Err(EditError::Exists),
            Reply::NotFound => Err(EditError::NotFound),
            Reply::PreconditionFailed { revision } => {
                Err(EditError::PreconditionFailed { revision })
            },
            Reply::Invalid(why) => Err(EditError::Invalid(why.to_string())),
            odd @ (Reply::Opened(_) | Reply::NotListed | Reply::Shadow(_) | Reply::Superseded) => {
                unreachable!("{odd:?}")
            },
        }
    }

    fn overtake(&mut self) {
        if let Some(faster) = self.faster.take() {
            faster(self);
        }
    }

    /// Lets core decide.
    pub fn ask(&mut self, id: &DeviceId, request: &shadow::Request) -> shadow::Reply {
        if request.verb == Verb::Delete {
            self.overtake();
        }
        let key = (id.as_str().to_owned(), request.shadow.clone());
        let current = self.shadows.get(&key).cloned().unwrap_or_default();
        let outcome = shadow::handle(id, &current, request, NOW, &shadow::Limits::default());
        if let Some(next) = outcome.next {
            self.shadows.insert(key, next);
        }
        outcome.reply
    }

    pub fn view(&self, id: &DeviceId) -> Result<DeviceView, EditError> {
        let device = self.devices.get(id.as_str());
        device.cloned().ok_or(EditError::NotFound)
    }
}

/// The first `limit`, and whether there are more.
pub fn page<T>(items: impl Iterator<Item = T>, limit: usize) -> (Vec<T>, bool) {
    let mut items = items.peekable();
    let page = items.by_ref().take(limit).collect();
    (page, items.peek().is_some())
}

pub fn retained(topic: &str, payload: &str) -> Message {
    Message {
        retain: true,
        ..Message::from_cluster(
            topic.to_owned(),
            Bytes::from(payload.to_owned()),
            Qos::AtLeastOnce,
            NOW,
        )
    }
}
