//! TLS: refusals, changes under load, the set-up commands, and its cost.
