//! Loads an evidence bundle, and the plan to compare with, from files or from a replica.
//!
//! Invariant: a bundle from a replica is rejected unless it has the digest that the plan refers to.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    str::FromStr,
};

use super::super::plans;
use crate::{
    ExitCode, Failure,
    common::{cluster::parse_first_address, connection::AccessFlags, runtime::run_async},
    output::{CliOutput, is_stdout},
};
use quorate_client::{ReplicaClient, files::read_document};
use quorate_documents::plan::Plan;
use quorate_plan::{EvidenceBundle, MAX_BUNDLE_BYTES};
use quorate_types::{CycleNumber, Digest, Envelope, MAX_ENVELOPE_BYTES, from_strict_json};

/// The minimum length of a digest prefix. A shorter one could easily match another plan.
const MIN_DIGEST_DIGITS: usize = 6;

/// A reference to a plan, as given on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PlanName {
    /// A prefix of the plan's digest.
    Digest(String),
    /// The control cycle that produced the plan.
    Cycle(CycleNumber),
    /// A number that is also a valid digest prefix. It matches the plans of both readings, so a command that
    /// needs one plan fails if they select different ones.
    CycleOrDigest(CycleNumber),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected at least the first {MIN_DIGEST_DIGITS} hexadecimal digits of the plan's digest, or a control \
    cycle number"
)]
pub(super) struct InvalidPlanName;

impl FromStr for PlanName {
    type Err = InvalidPlanName;

    fn from_str(text: &str) -> Result<Self, InvalidPlanName> {
        if let Ok(cycle) = text.parse().map(CycleNumber::new) {
            if text.len() < MIN_DIGEST_DIGITS {
                return Ok(Self::Cycle(cycle));
            }
            // Cycle numbers are printed without leading zeros, so `012345` is only a digest prefix.
            if text == cycle.to_string() {
                return Ok(Self::CycleOrDigest(cycle));
            }
        }
        // Abbreviated digests are printed with two trailing dots, which may be pasted with them.
        let digits = text.trim_end_matches("..");
        let is_hexadecimal = digits.chars().all(|digit| matches!(digit, '0'..='9' | 'a'..='f'));
        let full_digest_digits = 64;
        if is_hexadecimal && (MIN_DIGEST_DIGITS..=full_digest_digits).contains(&digits.len()) {
            Ok(Self::Digest(digits.to_owned()))
        } else {
            Err(InvalidPlanName)
        }
    }
}

impl fmt::Display for PlanName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Digest(digits) => write!(f, "with the digest prefix {digits}"),
            Self::Cycle(cycle) => write!(f, "from control cycle {cycle}"),
            Self::CycleOrDigest(number) => write!(f, "with the cycle number or digest prefix {number}"),
        }
    }
}

impl PlanName {
    pub(super) fn matches_plan(&self, seq: CycleNumber, digest: Digest) -> bool {
        let matches_cycle = matches!(self, Self::Cycle(cycle) | Self::CycleOrDigest(cycle) if *cycle == seq);
        matches_cycle || self.matches_digest(digest)
    }

    pub(super) fn matches_digest(&self, digest: Digest) -> bool {
        match self {
            Self::Digest(digits) => digest.to_string().starts_with(digits),
            Self::CycleOrDigest(number) => digest.to_string().starts_with(&number.to_string()),
            Self::Cycle(_) => false,
        }
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct BundleSource {
    /// The plan, identified by a prefix of its digest or by its control cycle number
    #[arg(value_name = "PLAN", required_unless_present = "bundle")]
    name: Option<PlanName>,
    /// Read the evidence bundle from this file, as written by `quorate plan evidence`, and work offline
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// The replica to query, unless --bundle is given
    #[arg(long, env = "QUORATE_REPLICAS", hide_env_values = true, value_name = "URL", value_parser = parse_first_address)]
    replica: Option<String>,
    #[command(flatten)]
    access: AccessFlags,
}

/// An evidence bundle, with the plan that the user selected.
#[derive(Debug)]
pub(super) struct LoadedBundle {
    pub(super) bundle: EvidenceBundle,
    pub(super) name: Option<PlanName>,
    /// The body of the plan to compare with.
    pub(super) certified: Option<Vec<u8>>,
    bytes: Vec<u8>,
}

impl BundleSource {
    /// Loads the evidence bundle from the `--bundle` file if one is given, and otherwise from a replica.
    ///
    /// `plan` is the file of a certified plan to compare with. It is read only with `--bundle`, because a
    /// replica serves the plan too.
    pub(super) fn load_bundle(self, plan: Option<&Path>) -> Result<LoadedBundle, Failure> {
        let Some(path) = &self.bundle else {
            return run_async(fetch_plan_and_bundle(&self));
        };
        let bytes = read_document(path, MAX_BUNDLE_BYTES)?;
        let bundle = EvidenceBundle::from_bytes(&bytes)
            .map_err(|error| Failure::refusal_error(anyhow::anyhow!("{}: {error}", path.display())))?;
        let certified = plan.map(|path| {
            let envelope = Envelope::from_json(&read_document(path, MAX_ENVELOPE_BYTES)?)
                .map_err(|error| Failure::refusal_error(anyhow::anyhow!("{}: {error}", path.display())))?;
            Ok::<_, Failure>(envelope.unverified_body().to_vec())
        });
        Ok(LoadedBundle { bundle, name: self.name, certified: certified.transpose()?, bytes })
    }
}

impl LoadedBundle {
    /// Writes the bundle's bytes to `path` or to standard output.
    pub(super) fn write(&self, path: &Path, output: CliOutput) -> Result<ExitCode, Failure> {
        if is_stdout(path) {
            output.document(&self.bytes)?;
            return Ok(ExitCode::Done);
        }
        fs::write(path, &self.bytes).map_err(|error| {
            Failure::operation_error(
                anyhow::Error::new(error).context(format!("cannot write {}", path.display())),
            )
        })?;
        output.human_line(format_args!(
            "wrote {} bytes with the digest {} to {}",
            self.bytes.len(),
            self.bundle.digest(),
            path.display()
        ))?;
        Ok(ExitCode::Done)
    }
}

/// Finds the named plan among a replica's recent plans and advice, and fetches its evidence bundle.
pub(super) async fn fetch_plan_and_bundle(source: &BundleSource) -> Result<LoadedBundle, Failure> {
    let name = source.name.clone().ok_or_else(|| {
        Failure::usage_error(anyhow::anyhow!(
            "no plan selected: pass a digest prefix, a cycle number or --bundle FILE"
        ))
    })?;
    let replica = source.access.access_to(source.replica.as_deref()).connect_to_one().await?;
    let url = replica.url();
    let matching = fetch_matching_plans(&replica, &name).await?;

    let Some((plan, body)) = matching.first() else {
        return Err(Failure::operation_error(anyhow::anyhow!("{url} serves no plan {name}")).with_hint(
            "`quorate plan list` lists the plans, and `quorate why POLICY` shows why a policy made none",
        ));
    };
    // Several matches are fine if they share a bundle, as all plans of one cycle do.
    let is_ambiguous = matching.iter().any(|(other, _)| other.evidence != plan.evidence);
    if is_ambiguous {
        let error = anyhow::anyhow!("{url} serves {} plans {name}", matching.len());
        return Err(
            Failure::operation_error(error).with_hint("select one plan by its digest, with more digits")
        );
    }

    let bytes = replica.fetch_bundle(plan.evidence).await?;
    if Digest::of(&bytes) != plan.evidence {
        let reported =
            anyhow::anyhow!("{url} returned an evidence bundle that does not match the digest in the plan");
        return Err(Failure::refusal_error(reported)
            .with_hint("query another replica, and investigate the replica that returned this bundle"));
    }
    let bundle = EvidenceBundle::from_bytes(&bytes).map_err(Failure::refusal_error)?;
    // If the name selects several plans of a cycle, there is no single plan to compare with.
    let certified = (matching.len() == 1).then(|| body.clone());
    Ok(LoadedBundle { bundle, name: Some(name), certified, bytes })
}

/// Returns the replica's recent plans and advice that have this name, each with its bytes.
async fn fetch_matching_plans(
    replica: &ReplicaClient,
    name: &PlanName,
) -> Result<Vec<(Plan, Vec<u8>)>, Failure> {
    let url = replica.url();
    let plans = plans::fetch_recent_plans(replica).await?;
    let advice = replica.fetch_shadow_plans().await?;
    let mut matching = Vec::new();
    // Advice is a plan from shadow mode, and its body has the same form.
    for envelope in plans.into_iter().chain(advice) {
        let body = envelope.unverified_body();
        let plan: Plan = from_strict_json(body).map_err(|error| {
            Failure::operation_error(anyhow::anyhow!("{url} returned an invalid plan: {error}"))
        })?;
        if name.matches_plan(plan.seq, Digest::of(body)) {
            matching.push((plan, body.to_vec()));
        }
    }
    Ok(matching)
}

#[cfg(test)]
mod tests {
    use super::PlanName;
    use quorate_types::{CycleNumber, Digest};

    #[test]
    fn a_plan_is_named_by_its_digest_or_its_cycle() {
        let digest = |digits: &str| Ok(PlanName::Digest(digits.to_owned()));
        let cases = [
            ("32", Ok(PlanName::Cycle(CycleNumber::new(32)))),
            ("99999", Ok(PlanName::Cycle(CycleNumber::new(99_999)))),
            ("de52591a", digest("de52591a")),
            ("de52591a..", digest("de52591a")),
            ("100000", Ok(PlanName::CycleOrDigest(CycleNumber::new(100_000)))),
            ("123456..", digest("123456")),
            ("012345", digest("012345")),
            ("123456789012345678901", digest("123456789012345678901")),
        ];
        for (text, expected) in cases {
            assert_eq!(text.parse::<PlanName>(), expected, "{text}");
        }
        for wrong in ["", "abc", "DE52591A", "de52591g", "-3", &"a".repeat(65)] {
            assert!(
                wrong.parse::<PlanName>().is_err_and(|error| error.to_string().contains("first 6")),
                "{wrong}"
            );
        }
    }

    #[test]
    fn a_long_number_matches_both_its_cycle_and_a_digest_that_starts_with_it() {
        let plans = [(123_456, "aaaaaa"), (7, "123456"), (4_294_967_303, "bbbbbb"), (8, "654321")];
        let cases: [(&str, &[u64]); 5] = [
            ("4294967303", &[4_294_967_303]),
            ("654321", &[8]),
            // `plan approve` refuses a name that matches two plans.
            ("123456", &[123_456, 7]),
            ("123456..", &[7]),
            ("999999", &[]),
        ];
        for (text, expected) in cases {
            let name: PlanName = text.parse().expect("the name is valid");
            let matching = plans.iter().filter(|(seq, prefix)| {
                let digest: Digest = format!("{prefix:f<64}").parse().expect("it has 64 hexadecimal digits");
                name.matches_plan(CycleNumber::new(*seq), digest)
            });
            assert_eq!(Vec::from_iter(matching.map(|(seq, _)| *seq)), expected, "{text}");
        }
    }
}
