//! Mutations that add and remove members.
