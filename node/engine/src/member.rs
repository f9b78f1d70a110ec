//! The parts that make a node a member of a cluster.

use std::sync::Arc;

use umbel_actors::ports::Clock;
use umbel_cluster::{
    ClockOffsets, Control, Owners, Shards, SharedTime,
    control::Kind,
    link::Transport,
    meta::{Meta, MetaConfig, RowError, ShardGroups},
};
use umbel_storage::Nodes;

pub struct Member {
    /// Membership and shard ownership.
    pub nodes: Arc<dyn Nodes>,
    pub meta: Arc<Meta>,
    pub clock_offsets: Arc<ClockOffsets>,
}

impl Member {
    /// `shared_time` collects the clock readings of other nodes.
    pub fn start(
        shards: &Arc<Shards>,
        transport: &Arc<dyn Transport>,
        control: &Arc<Control>,
        clock: &Arc<dyn Clock>,
        shared_time: Arc<SharedTime>,
        config: MetaConfig,
    ) -> Result<Self, RowError> {
        let owners = Owners::start(Arc::clone(shards), Arc::clone(transport), control);
        let nodes = Arc::clone(&owners) as Arc<dyn Nodes>;
        let clock = Arc::clone(clock);
        let clock_offsets = ClockOffsets::start(
            Arc::clone(transport),
            Arc::clone(&nodes),
            control,
            Arc::new(move || clock.wall()),
            shared_time,
        );

        let groups = Arc::new(ShardGroups(Arc::clone(shards)));
        let meta = Meta::start(groups, Arc::clone(transport), Arc::clone(&nodes), config)?;
        owners.attach_map(meta.watch());
        control.register(Kind::Meta, meta.handler());
        meta.start_link_checks(control);

        Ok(Self {
            nodes,
            meta,
            clock_offsets,
        })
    }
}
