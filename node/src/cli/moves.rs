//! The commands that change members and move replicas.
