//! The journal, the state log, the meta store and the offline tools.

mod journal_basics;
mod journal_crash;
mod journal_damage;
mod journal_faults;
mod journal_mend;
mod journal_mend_random;
mod journal_names;
mod journal_producers;
mod journal_reads;
mod journal_recovery;
mod journal_recovery_damage;
mod journal_resources;
mod journal_roll;
mod journal_space;
mod journal_statelog;
mod journal_strangers;
mod journal_support;
mod journal_threads;
mod journal_torn_tails;
mod journal_unknown;
mod journal_wide;
mod meta_damage;
mod offline;
mod offline_repair;
mod torture;
mod torture_sim;
