//! Documents of any shape: what is accepted, and everything else that is refused, by all three verifiers that
//! this repository ships: the library, `quorate verify` and `examples/verify.py`, which shares no code with them.

mod crafted;
mod later_roots;
mod mutations;
mod requests;
mod table;
mod verifiers;
mod wycheproof;
