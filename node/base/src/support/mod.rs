//! Small helpers that several layers share. They use no other module of this crate.

pub mod btree;
pub mod contexts;
pub mod decimal;
pub mod escape;
pub mod fan_out;
pub mod figure;
pub mod http_client;
pub mod instant;
pub mod list;
pub mod pattern;
pub mod private_file;
pub mod runtime;
pub mod scalars;
pub mod suggest;
pub mod text_file;
pub mod units;
