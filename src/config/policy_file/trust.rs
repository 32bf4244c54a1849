//! Validates the trust settings of a policy file: source owners, a policy's witnesses (other policies that
//! must confirm its symptom), and the approvals that its plans need.
//!
//! A witness that does not read independent data is reported as a note elsewhere and is not an error.
//! Invariant: a policy without `approvals` requires the minimum number for its risk level.

use std::ops::Range;

use super::{
    target::check_owner,
    text::{ApprovalsText, BoundSourceText, RelayText, ThenText},
};
use quorate_documents::{
    genesis::{Genesis, MAX_OPERATORS, MAX_WITNESSES, RegisteredRelay, check_witness},
    policy::{Approvals, BoundSource, OwnersApproval, Policy},
};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText, suggestion_suffix};
use quorate_types::Millis;

/// The default time limit for approvals: about the time that an operator may need to notice a plan.
const DEFAULT_APPROVAL_TIMEOUT: Millis = Millis::from_secs(15 * 60);

/// Validates the `[[source]]` tables, which assign owners to sources, and returns them sorted by ID.
pub(super) fn check_sources(
    written: Vec<BoundSourceText>,
    source: ConfigText<'_>,
) -> Result<Vec<BoundSource>, ConfigError> {
    let mut sources: Vec<BoundSource> = Vec::new();
    for BoundSourceText { name, owner } in written {
        if sources.iter().any(|other| other.id == *name.get_ref()) {
            let message = format!("source {} appears twice", name.get_ref());
            return Err(source.error(name.span(), message));
        }
        let owner = check_owner(Some(owner), source)?.unwrap_or_default();
        sources.push(BoundSource { id: name.into_inner(), owner });
    }
    sources.sort_by(|one, other| one.id.cmp(&other.id));
    Ok(sources)
}

/// Converts the `[[relay]]` tables. The genesis validates them.
pub(super) fn sorted_relays(written: &[RelayText]) -> Vec<RegisteredRelay> {
    let convert = |RelayText { name, key, sources }: &RelayText| RegisteredRelay {
        name: name.get_ref().clone(),
        ed25519: key.0,
        sources: sources.clone(),
    };
    let mut relays: Vec<_> = written.iter().map(convert).collect();
    relays.sort_by(|one, other| one.name.cmp(&other.name));
    relays
}

/// Warns about each policy for which one relay could forge both the symptom and that of a witness.
pub(super) fn shared_relay_warnings(genesis: &Genesis) -> Vec<String> {
    let mut warnings = Vec::new();
    for (declared, instances) in genesis.declarations() {
        // A template is checked through its first instance, and each policy gets at most one warning.
        let Some(policy) = genesis.policies[instances].first() else { continue };
        let Some(action) = &policy.action else { continue };
        for witness in action.witnesses.iter().filter_map(|name| genesis.policy(name)) {
            let carries_both = |relay: &&RegisteredRelay| {
                carries(relay, policy, genesis) && carries(relay, witness, genesis)
            };
            if let Some(relay) = genesis.relays.iter().find(carries_both) {
                warnings.push(format!(
                    "relay {} carries sources of both policy {} and its witness {}, so that relay alone could \
                     trigger a plan; send the witness's source through another party's relay",
                    relay.name, declared.name, witness.name
                ));
                break;
            }
        }
    }
    warnings
}

/// Returns whether the relay carries a source that the policy reads, directly or through other findings.
fn carries(relay: &RegisteredRelay, policy: &Policy, genesis: &Genesis) -> bool {
    let read = quorate_plan::referenced_policies(policy, genesis);
    read.iter()
        .flat_map(|policy| policy.selectors())
        .any(|selector| selector.source.as_ref().is_none_or(|source| relay.sources.contains(source)))
}

/// Checks that each name in a policy's `witness` key is an existing policy that is allowed to confirm the
/// symptom. `written` is the location of that key.
pub(super) fn check_witnesses(
    policy: &Policy,
    written: &Range<usize>,
    policies: &[Policy],
    source: ConfigText<'_>,
) -> Result<(), ConfigError> {
    let refused = |message: String| source.error(written.clone(), message);
    let names = policy.action.as_ref().map_or_default(|action| action.witnesses.as_slice());
    if names.len() > MAX_WITNESSES {
        return Err(refused(format!(
            "a policy can have at most {MAX_WITNESSES} witnesses (other policies, listed in `witness`, \
             that must confirm its symptom)"
        )));
    }
    for (index, name) in names.iter().enumerate() {
        if names[..index].contains(name) {
            return Err(refused(format!("{name} appears twice in `witness`")));
        }
        let Some(witness) = policies.iter().find(|policy| policy.name == *name) else {
            let hint = suggestion_suffix(name, policies.iter().map(|policy| policy.name.as_str()));
            return Err(refused(format!("there is no policy {name} to use as a `witness`{hint}")));
        };
        check_witness(policy, witness).map_err(|why| refused(why.to_owned()))?;
    }
    Ok(())
}

/// Returns the approvals that the policy's plans require: those in its `approvals` key, or else the minimum
/// for its risk level. The key cannot lower that minimum.
pub(super) fn check_approvals(then: &ThenText, source: ConfigText<'_>) -> Result<Approvals, ConfigError> {
    let required_by_risk = then.risk.min_approvals();
    let Some(written) = &then.approvals else {
        return Ok(match required_by_risk {
            0 => Approvals::NONE,
            needed => {
                Approvals { needed, within: DEFAULT_APPROVAL_TIMEOUT, of_owner: OwnersApproval::Optional }
            }
        });
    };
    let ApprovalsText { needed, within, owner } = *written.get_ref();
    // Writing `approvals` asks for at least one, even if the risk level requires none.
    let min_approvals = required_by_risk.max(1);
    let needed = needed.unwrap_or(min_approvals);
    let within = within.map_or(DEFAULT_APPROVAL_TIMEOUT, |DurationText(within)| within);
    let max_approvals = u32::try_from(MAX_OPERATORS).unwrap_or(u32::MAX);
    if !(min_approvals..=max_approvals).contains(&needed) || within == Millis::ZERO {
        let message = format!(
            "`needed` must be from {min_approvals} to {max_approvals} at this risk level, and `within` must be \
             more than 0; for a low-risk policy that needs no approval, omit `approvals`"
        );
        return Err(source.error(written.span(), message));
    }
    let of_owner = if owner { OwnersApproval::Required } else { OwnersApproval::Optional };
    Ok(Approvals { needed, within, of_owner })
}

#[cfg(test)]
mod tests {
    use crate::PolicyFile;
    use quorate_documents::policy::{Approvals, OwnersApproval};
    use quorate_types::Millis;

    const VALID_POLICY_TOML: &str = r#"
[[source]]
name = "airflow"
owner = "owner-0"

[[source]]
name = "desk"
owner = "owner-1"

[[target]]
id = "dag"
switch = { initially = "running" }
cooldown = "2m"
plans_per_hour = 6

[[policy]]
name = "failing"
series = { source = "airflow", name = "failures" }
statistic = "increase"
when = { above = 5, until = 0 }
then = { target = "dag", pause = true, cooldown = "5m", mode = "act", risk = "high", witness = "complaints" }

[[policy]]
name = "complaints"
series = { source = "desk", name = "tickets" }
statistic = "increase"
when = { above = 1, until = 0 }
"#;

    fn notes_for_failing_policy(text: &str) -> Vec<String> {
        let file = PolicyFile::parse("good.toml", text).expect("it is valid");
        file.policy_notes().filter(|note| note.starts_with("policy failing")).collect()
    }

    #[test]
    fn a_note_explains_why_a_policy_above_low_risk_stays_in_shadow_mode() {
        assert_eq!(notes_for_failing_policy(VALID_POLICY_TOML), [""; 0]);
        let rows = [
            (", witness = \"complaints\"", "", "it names no `witness`"),
            ("source = \"desk\", ", "", "a series of policy complaints names no `source`"),
            ("source = \"airflow\", ", "", "a series of policy failing names no `source`"),
            ("name = \"desk\"", "name = \"other\"", "source desk of policy complaints has no owner"),
            ("\"owner-1\"", "\"owner-0\"", "sources owned by owner-0"),
        ];
        for (part, instead, words) in rows {
            let notes = notes_for_failing_policy(&VALID_POLICY_TOML.replacen(part, instead, 1));
            assert!(notes.len() == 1 && notes[0].contains("stays in shadow"), "{instead}: {notes:?}");
            assert!(notes[0].contains(words), "{instead}: {notes:?}");
        }
    }

    #[test]
    fn approvals_default_to_the_minimum_for_the_risk_level() {
        let quarter = Millis::from_secs(900);
        let asks = |needed, within, of_owner| Approvals { needed, within, of_owner };
        let rows = [
            ("\"low\"", Approvals::NONE, quarter),
            ("\"medium\"", asks(1, quarter, OwnersApproval::Optional), quarter.times(2)),
            ("\"high\"", asks(2, quarter, OwnersApproval::Optional), quarter.times(2)),
            (
                "\"low\", approvals = { owner = true }",
                asks(1, quarter, OwnersApproval::Required),
                quarter.times(2),
            ),
            (
                "\"high\", approvals = { needed = 3, within = \"1h\" }, expiry = \"61m\"",
                asks(3, quarter.times(4), OwnersApproval::Optional),
                Millis::from_secs(3660),
            ),
        ];
        for (written, approvals, expiry) in rows {
            let file = PolicyFile::parse("good.toml", &VALID_POLICY_TOML.replace("\"high\"", written))
                .expect(written);
            let action = file.policies()[0].action.as_ref().expect("the policy has an action");
            assert_eq!((action.controls.approvals, action.expiry), (approvals, expiry), "{written}");
        }
    }

    #[test]
    fn errors_in_witnesses_approvals_and_sources_are_reported_at_their_line() {
        let then = "risk = \"high\", witness = \"complaints\"";
        let rows = [
            (then, "risk = \"high\", witness = \"complaint\"", 21, "did you mean complaints?"),
            (
                then,
                "risk = \"high\", witness = [\"complaints\", \"failing\"]",
                21,
                "cannot be its own witness",
            ),
            (then, "risk = \"high\", witness = 3", 21, "the name of a policy, or a list of such names"),
            (then, "risk = \"high\", approvals = { needed = 1 }", 21, "from 2 to 64 at this risk"),
            (then, "risk = \"low\", approvals = { needed = 0 }", 21, "omit `approvals`"),
            (then, "risk = \"high\", approvals = { within = \"0s\" }", 21, "more than 0"),
            (then, "risk = \"high\", approvals = { neded = 2 }", 21, "did you mean `needed`?"),
            (then, "risk = \"high\", expiry = \"15m\"", 21, "agents refuse expired plans"),
            ("name = \"desk\"", "name = \"airflow\"", 7, "source airflow appears twice"),
            ("owner = \"owner-1\"", "owner = \"\"", 8, "one of the root's owners"),
        ];
        for (part, instead, line, words) in rows {
            let error = PolicyFile::parse("bad.toml", &VALID_POLICY_TOML.replacen(part, instead, 1))
                .expect_err(instead);
            let index = error.position().map(|index| index.line);
            assert!(index == Some(line) && error.message().contains(words), "{instead}: {error}");
        }
    }
}
