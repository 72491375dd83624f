//! Drives replica moves and membership changes.
