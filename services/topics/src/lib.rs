//! The partitioned log over HTTP, in the console and on the command line.
