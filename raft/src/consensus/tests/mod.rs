//! Groups of real replicas with real openraft. They run on one thread under paused time, unless a test is about what happens
//! while a disk job or a state machine is still running.

/// [`imprint_corpus::eventually!`] with a deadline before the product's 30 s timeouts, which could also bring an effect about.
macro_rules! eventually {
    (within = $within:expr, $($rest:tt)+) => {
        imprint_corpus::eventually!(within = $within, every = std::time::Duration::from_millis(5), $($rest)+)
    };
    ($($rest:tt)+) => { eventually!(within = std::time::Duration::from_secs(20), $($rest)+) };
}

mod aged;
mod catch_up;
mod cluster;
mod compressed_history;
mod compression;
mod conformance;
mod cut_links;
mod durability;
mod foreign;
mod history_files;
mod lane;
mod last_copies;
mod leadership;
mod links;
mod lives;
mod lost_ends;
mod manifest;
mod pacing;
mod power;
mod producers;
mod refusals;
mod renewal;
mod repair;
mod replication;
mod replies;
mod slow_links;
mod snapshots;
mod states;
mod suspect;
mod terms;
mod tier;
mod trims;
