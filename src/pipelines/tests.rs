//! Tests of the rule as a whole, through the crate's public interface.
