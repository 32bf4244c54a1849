//! Tests which documents are accepted and rejected by the three verifiers in this repository: the library,
//! `quorate verify`, and `examples/verify.py`, which shares no code with the other two.

mod crafted;
mod later_roots;
mod mutations;
mod requests;
mod table;
mod verifiers;
mod wycheproof;
