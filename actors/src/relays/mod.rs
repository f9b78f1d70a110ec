//! Presence of devices whose messages another client publishes.

pub(crate) mod checker;
pub(crate) mod rpc;
#[cfg(test)]
mod tests;
pub(crate) mod watches;
