//! What devices measured and what happened to them, on the disk of one node. Internal to Umbel.
