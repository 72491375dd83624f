//! Small helpers that several layers share. They use no other module of this crate.

pub(crate) mod btree;
pub(crate) mod contexts;
pub(crate) mod escape;
pub(crate) mod fan_out;
pub(crate) mod http_client;
pub(crate) mod link_view;
pub(crate) mod pattern;
pub(crate) mod private_file;
pub(crate) mod runtime;
pub(crate) mod scalars;
pub(crate) mod text_file;
pub(crate) mod units;
