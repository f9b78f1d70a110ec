//! The Python binding of umbel-edge.
