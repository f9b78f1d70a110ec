//! Device groups and device types.

pub(crate) mod device_type;
mod membership;
pub(crate) mod spec;

pub use device_type::DeviceType;
pub use spec::Group;
