//! `imprint member list`, `add` and `remove`.
