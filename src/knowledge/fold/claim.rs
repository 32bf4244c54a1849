//! What an agent says of its target, held against the series that tell of the same thing (rules FOLD-D1 to FOLD-D4). It
//! plans nothing. Invariant: a claim is contradicted only by windows that closed after it was logged.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::{
    log::change::ClosedWindow,
    windows::{
        merge::says_something,
        selection::SeriesLookup,
        snapshot::{Contradiction, Finality},
    },
};
use quorate_documents::{
    finding::{Claim, Finding, Interval, Symptom},
    genesis::Parameters,
    observation::Missed,
    plan::DesiredState,
    policy::{Selector, Statistic, Target},
};
use quorate_types::{CommitteeSize, CycleNumber, Digest, Quantity, UnixMillis};

/// The receipt that tells a target's state.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct Claimed {
    /// The plan that it is about.
    seq: CycleNumber,
    /// SHA-256 of its body.
    receipt: Digest,
    denied: Option<Denied>,
}

/// The first of the windows that deny it without one between them that does not.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
struct Denied {
    /// The window's end.
    from: UnixMillis,
    /// Agreed time when it closed.
    since: UnixMillis,
}

impl Claimed {
    pub(super) const fn new(seq: CycleNumber, receipt: Digest) -> Self {
        Self { seq, receipt, denied: None }
    }

    /// FOLD-D2: a newer receipt that says the same.
    pub(super) const fn repeated(self, seq: CycleNumber, receipt: Digest) -> Self {
        Self { seq, receipt, denied: self.denied }
    }

    /// FOLD-E6.
    pub(super) const fn forgive(&mut self) {
        self.denied = None;
    }

    /// What contradicts it after this window, when something did before.
    pub(super) fn compare(
        &mut self,
        state: DesiredState,
        before: Option<Contradiction>,
        seen: Option<Interval>,
        target: &Target,
        closed: &ClosedWindow,
        parameters: &Parameters,
    ) -> Option<Contradiction> {
        let (Some(seen), Some(amount)) = (seen, state.amount()) else {
            return before; // FOLD-D2
        };
        let said = Quantity::from_u64(u64::from(amount));
        if seen.low <= said && said <= seen.high {
            self.denied = None; // FOLD-D2
            return None;
        }
        let end = closed.window.close(parameters.window);
        let denied = *self.denied.get_or_insert(Denied { from: end, since: closed.closed_at });
        let patience = target.cooldown.max(parameters.longest_hold);
        (end.since(denied.from) >= patience).then_some(Contradiction {
            receipt: self.receipt,
            seen,
            since: denied.since,
        }) // FOLD-D3
    }

    /// FOLD-D4.
    pub(super) fn finding(
        &self,
        contradiction: &Contradiction,
        state: DesiredState,
        target: &Target,
        closed: &ClosedWindow,
    ) -> Finding {
        let names: Vec<&str> = target.seen.iter().map(|selector| selector.name.as_str()).collect();
        Finding {
            policy: None,
            claim: Some(Box::new(Claim {
                target: target.id.clone(),
                seq: self.seq,
                receipt: contradiction.receipt,
                series: names.join(" + "),
            })),
            symptom: Symptom::Contradicted,
            window: closed.window,
            since: contradiction.since,
            observed: Some(contradiction.seen),
            against: state.amount().map(|amount| Quantity::from_u64(u64::from(amount))),
        }
    }
}

/// FOLD-D1: what the series add up to in the window; `None` when it does not tell.
pub(super) fn seen(
    selectors: &[Selector],
    series: &SeriesLookup<'_, BTreeMap<Statistic, Interval>>,
    closed: &ClosedWindow,
    size: CommitteeSize,
) -> Option<Interval> {
    match closed.finality {
        Finality::Confirmed => {}
        Finality::Unconfirmed => return None,
    }
    let whole = closed.reporters.iter().filter(|(_, missed)| *missed == Missed::Nothing).count();
    let is_whole = says_something(size, whole);
    let last = |selector: &Selector| {
        if selector.source.is_none() && !is_whole {
            return None; // MERGE-9
        }
        let values =
            series.selected(selector).filter_map(|statistics| statistics.get(&Statistic::Last).copied());
        values.reduce(Interval::plus)
    };
    let terms: Option<Vec<Interval>> = selectors.iter().map(last).collect();
    terms?.into_iter().reduce(Interval::plus)
}
