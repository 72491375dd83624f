//! Mutations that move replicas.
