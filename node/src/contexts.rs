//! Contexts: named connection settings of the command line, under the XDG configuration directory.
