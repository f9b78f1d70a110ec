//! A replicated key-value store with compare-and-swap and expiry.

pub(crate) mod client;
mod constant;
mod owner;
pub(crate) mod rpc;
#[cfg(test)]
mod tests;
