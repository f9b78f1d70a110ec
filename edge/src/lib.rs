//! The device's side of Umbel.
