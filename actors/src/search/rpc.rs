//! Messages for sorted device lists. Since 0.3.

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::ShardId,
    index::{Sort, SortKey},
    query::Query,
};

use crate::model::{DeviceView, Filter};

/// A request for one page of a sorted list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortedRequest {
    /// Shards that the receiver owns.
    pub shards: Vec<ShardId>,
    /// Selects the devices.
    pub filter: Filter,
    /// The query of `filter`, which is not serialized with it.
    pub query: Option<Query>,
    /// The order of the list.
    pub sort: Sort,
    /// The `next` of the previous page.
    pub after: Option<SortKey>,
    /// Maximum number of devices.
    pub limit: u32,
}

/// One page of a sorted list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SortedPage {
    /// The devices, each with the key that it had when it was selected. Its record can be newer.
    pub devices: Vec<(SortKey, DeviceView)>,
    /// The key up to which the page is complete, if more devices may follow.
    pub next: Option<SortKey>,
}
