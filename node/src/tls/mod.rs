//! TLS for every port of a node, as decorators of the network seam.
