//! Routine operations: leadership, balance and node maintenance.
