//! Explains why policies cannot see their symptoms, from the agreed readings and from what arrived at this replica.

use quorate_api::status::HinderedPolicyStatus;
use quorate_cycle::{Undecided, Visibility};
use quorate_documents::{genesis::Genesis, policy::Condition, reading::Reading};
use quorate_monitor::{Arrival, Catalog};

/// The value of `by` for a policy that has never read a value.
const NEVER_SEEN: &str = "never_seen";

/// Replaces "never seen" with what did arrive. `readings` are those of the newest closed window.
pub(super) fn explain_unseen(
    mut status: HinderedPolicyStatus,
    genesis: &Genesis,
    readings: &[Reading],
    catalog: &Catalog,
) -> HinderedPolicyStatus {
    let declaration = genesis
        .declarations()
        .find(|(declared, _)| status.by == NEVER_SEEN && declared.name == status.policy);
    let Some((place, policy)) =
        declaration.and_then(|(_, places)| Some((places.start, genesis.policies[places].first()?)))
    else {
        return status;
    };
    let indicators = std::iter::once(&policy.indicator).chain(policy.condition.further_indicators());
    let mut unseen = indicators.zip(genesis.readings_of(place, readings));
    let Some((indicator, _)) =
        unseen.find(|(_, reading)| matches!(reading, Reading::NoSamples { since: None, .. }))
    else {
        return status;
    };
    let name = indicator.selector.name.escape_debug();
    match catalog.explain(indicator) {
        Arrival::Nothing => status.detail = format!("its series {name} was never seen"),
        Arrival::Pending(_) if matches!(policy.condition, Condition::Inactivity { .. }) => {
            status.detail = format!("{name} arrives, but has not risen yet");
        }
        Arrival::Pending(detail) => status.detail = detail,
        Arrival::Unusable(detail) => {
            (status.by, status.detail) = (HinderedPolicyStatus::UNUSABLE.to_owned(), detail);
        }
    }
    status
}

/// Lists the policies that cannot decide now, and those whose thresholds a histogram's buckets cannot decide.
pub(super) fn undecided(
    genesis: &Genesis,
    visibility: &Visibility,
    catalog: &Catalog,
) -> Vec<HinderedPolicyStatus> {
    let status = |policy: &str, by: &str, detail| HinderedPolicyStatus {
        policy: policy.to_owned(),
        by: by.to_owned(),
        detail,
    };
    let now = visibility.undecided().map(|(policy, why)| {
        let detail = match why {
            Undecided::Unknown => {
                "its reading is unknown, because samples of its source may be missing or reach too few replicas"
                    .to_owned()
            }
            Undecided::Range(value) => format!("its reading is {value}, which is too wide to decide"),
        };
        status(policy, HinderedPolicyStatus::UNDECIDED, detail)
    });
    let always = genesis.declarations().filter_map(|(declared, places)| {
        let detail = catalog.undecidable(genesis.policies[places].first()?, genesis.rules)?;
        Some(status(&declared.name, HinderedPolicyStatus::INSIDE_BUCKET, detail))
    });
    now.chain(always).collect()
}
