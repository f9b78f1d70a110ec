//! Identity of the data directory: written to the log once and checked at every start.
//!
//! A changed shard count would map keys to the wrong shards. A changed node ID would wait for votes
//! forever. Both are configuration mistakes that must be reported before any data is read.

use std::{collections::BTreeMap, fmt::Display};

use tokio::sync::oneshot;
use umbel_core::ids::NodeId;
use umbel_storage::{
    Boot,
    log::{GroupId, GroupLog, Meta},
};

use crate::{
    codec::{CodecError, decode_meta, encode_meta},
    config::Identity,
    error::StartError,
};

/// The group whose only entry is the identity. Shard groups are below 2^16, and the log reserves
/// the two highest IDs.
const GROUP: GroupId = GroupId(1 << 32);

/// Returns the stored identity, or `None` for a new data directory.
pub fn stored_identity(log: &dyn GroupLog) -> Result<Option<Identity>, StartError> {
    let to_error = |error: &dyn Display| StartError::IdentityUnknown(error.to_string());
    let entries = log.read(GROUP, 0..1, 1).map_err(|error| to_error(&error))?;
    let Some((_, bytes)) = entries.first() else {
        return Ok(None);
    };
    let (node, shards) = decode_meta("identity", bytes).map_err(|error| to_error(&error))?;
    let node = NodeId(node);
    Ok(Some(Identity { node, shards }))
}

/// Checks the configured identity against the stored one, or stores it on first start.
pub(crate) async fn check(configured: Identity, log: &dyn GroupLog) -> Result<(), StartError> {
    let to_error = |error: &dyn Display| StartError::IdentityUnknown(error.to_string());
    if let Some(stored) = stored_identity(log)? {
        return if stored == configured {
            Ok(())
        } else {
            Err(StartError::Identity { stored, configured })
        };
    }

    let bytes =
        encode_meta((configured.node.0, configured.shards)).map_err(|error| to_error(&error))?;
    let (sender, receiver) = oneshot::channel();
    let on_done = Box::new(move |outcome| drop(sender.send(outcome)));
    log.append(GROUP, vec![(0, bytes.into())], on_done);
    let outcome = receiver.await.map_err(|error| to_error(&error))?;
    outcome.map_err(|error| to_error(&error))
}

/// Random bits in a [`Boot`]. They distinguish boots when a restored disk reuses a counter value.
const RANDOM_BITS: u32 = 20;

/// Durably increments the boot counter. Must run before the node contacts any peer.
///
/// A counter that is not above the highest one that peers have seen reveals a disk rollback.
pub async fn begin_boot(log: &dyn GroupLog) -> Result<Boot, StartError> {
    let to_error = |error: &dyn Display| StartError::IdentityUnknown(error.to_string());
    let boot_count = load_boot_count(log).map_err(|error| to_error(&error))? + 1;
    store_boot_count(log, boot_count)
        .await
        .map_err(|error| to_error(&error))?;
    let random_bits = rand::random::<u64>() & ((1 << RANDOM_BITS) - 1);
    Ok(Boot((boot_count << RANDOM_BITS) | random_bits))
}

/// Returns the counter part of a boot, which grows by one per start.
pub const fn boot_counter(boot: Boot) -> u64 {
    boot.0 >> RANDOM_BITS
}

/// Reads the boot counter.
pub(crate) fn load_boot_count(log: &dyn GroupLog) -> Result<u64, CodecError> {
    log.meta(GROUP, Meta::BootCount)
        .map_or(Ok(0), |bytes| decode_meta("number of lives", &bytes))
}

/// Durably stores the boot counter.
pub(crate) async fn store_boot_count(log: &dyn GroupLog, count: u64) -> Result<(), String> {
    let bytes = encode_meta(count).map_err(|error| error.to_string())?;
    set(log, GROUP, Meta::BootCount, bytes).await
}

/// Reads the latest boot seen from each peer.
pub(crate) fn load_peer_boots(log: &dyn GroupLog) -> Result<BTreeMap<NodeId, Boot>, CodecError> {
    let bytes = log.meta(GROUP, Meta::PeerBoots);
    let boots: Vec<(u64, u64)> = bytes.map_or(Ok(Vec::new()), |bytes| {
        decode_meta("lives of other nodes", &bytes)
    })?;
    Ok(boots
        .into_iter()
        .map(|(node, boot)| (NodeId(node), Boot(boot)))
        .collect())
}

/// Durably stores the latest boot seen from each peer.
pub(crate) async fn store_peer_boots(
    log: &dyn GroupLog,
    boots: &BTreeMap<NodeId, Boot>,
) -> Result<(), String> {
    let boots: Vec<(u64, u64)> = boots.iter().map(|(node, boot)| (node.0, boot.0)).collect();
    let bytes = encode_meta(boots).map_err(|error| error.to_string())?;
    set(log, GROUP, Meta::PeerBoots, bytes).await
}

/// Sets a value beside the log and waits until it is durable.
pub(crate) async fn set(
    log: &dyn GroupLog,
    group: GroupId,
    key: Meta,
    bytes: Vec<u8>,
) -> Result<(), String> {
    let (sender, receiver) = oneshot::channel();
    let on_done = Box::new(move |outcome| drop(sender.send(outcome)));
    log.set_meta(group, key, bytes.into(), on_done);
    match receiver.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}
