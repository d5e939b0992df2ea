//! The checkers of regions reject bad records, and accept good ones.
