//! Files that the command line writes for its user: keys, certificates and contexts. Errors name the path.
