//! Programs written against the library of a release still compile, unchanged, and that release's tests of
//! the library still pass.
//!
//! If one fails, restore the old path in `src/compat.rs`, or the old fields of the struct. Never edit the
//! programs.
#![cfg(feature = "service")]
#![allow(unfulfilled_lint_expectations, reason = "the programs expect the lints of an earlier clippy")]

#[rustfmt::skip]
#[path = "data/released/f2f24f4-library"]
#[expect(dead_code, clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "most of these programs only have to compile")]
mod f2f24f4 {
    mod chained_hotstuff;
    mod control_loop;
    mod hotstuff2;
    mod over_tcp;
    mod paths;
    mod pbft;
    mod released_items;
}

#[rustfmt::skip]
#[path = "data/released/2b59a19b-library"]
#[expect(dead_code, reason = "these programs only have to compile")]
mod v0_2_0 {
    mod chained_hotstuff;
    mod control_loop;
    mod hotstuff2;
    mod over_tcp;
    mod pack_recording;
    mod paths;
    mod pbft;
}

#[rustfmt::skip]
#[path = "data/released/8ff64f67-library"]
mod v0_3_0 {
    mod paths;
}
