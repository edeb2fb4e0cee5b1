//! The control plane: reports between nodes, and the work of the directory's leader.
pub(crate) mod conductor;
pub(crate) mod registrar;
