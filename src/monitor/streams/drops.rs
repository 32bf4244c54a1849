//! Interprets a decrease of a counter that a single process reports.
//!
//! From rules 2 on, a decrease is a reset if the value falls to half or less and
//! does not regain its previous level within the window. It is not a reset if at least 90% remains, because two
//! servers that scrape one target can report its values out of order. All other cases are unclear.

use quorate_types::Quantity;

/// The interpretation of a decrease in a stream that a single process reports.
pub(crate) enum CounterDrop {
    Reset,
    /// The sample is out of order: another scraper read the value earlier, but gave it a later timestamp.
    OutOfOrder,
    Unclear,
}

impl CounterDrop {
    /// Interprets a fall from `before` to `after`. `comes_back` returns whether a later sample in the window
    /// regains `before`.
    pub(crate) fn classify(before: Quantity, after: Quantity, comes_back: impl FnOnce() -> bool) -> Self {
        // At least 90% remains if two servers read the counter in one order and reported it in the other.
        if after.times(10) >= before.times(9) {
            Self::OutOfOrder
        } else if after.times(2) <= before && !comes_back() {
            Self::Reset
        } else {
            Self::Unclear
        }
    }
}
