//! `imprint cluster rebalance`.
