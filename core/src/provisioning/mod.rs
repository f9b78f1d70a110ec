//! Devices that get their identity by a template.
//!
//! A [`Template`] is a document as AWS IoT has them: which thing, certificate status, policies and configuration follow from the
//! parameters that a device sends. [`Template::describe`] computes that for one device, and [`enrol()`] decides whether the device
//! gets it, and what is to be written down. All doors ask it, those without a template as well.

pub(crate) mod ca_spec;
mod describe;
mod enrol;
mod expression;
mod first_connect;
mod hook;
mod reader;
mod template;
pub(crate) mod template_spec;
pub(crate) mod template_versions;
#[cfg(test)]
mod tests;

pub use ca_spec::Authority;
pub use describe::{Described, Rights, Source, Thing};
pub use enrol::{Facts, Proof, Refusal, Said, enrol};
pub use expression::Unresolved;
pub use first_connect::{FirstConnect, Newcomers, Recipe};
pub use hook::{HOOK_ANSWER_BYTES_MAX, NotAllowed, allowed, hook_name};
pub use reader::Mistake;
pub use template::{
    DOCUMENT_BYTES_MAX, Labels, Override, Overrides, PARAMETER_BYTES_MAX, PARAMETERS_MAX, Template,
};
pub use template_spec::Template as TemplateSpec;
pub use template_versions::{
    VERSIONS_MAX as TEMPLATE_VERSIONS_MAX, Version as TemplateVersion, VersionError,
    Versions as TemplateVersions,
};
