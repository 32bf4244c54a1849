//! The rules: the numbered version of the logic that a cluster uses to fold, analyse and plan.
//!
//! A cluster keeps its rules until a root selects newer ones (FOLD-N7). Different releases that run in one
//! cluster, or read its journal and evidence, must interpret the same bytes in the same way. So wherever
//! versions differ in how a sample, a detector or a policy is interpreted, the code checks the current rules.
//! Invariant: under rules 1, every byte that is signed, hashed or stored matches what the first releases
//! wrote.
//!
//! Each difference in behaviour is a method of [`Rules`], such as [`Rules::reports_carry_a_selection`]. Other
//! modules call these methods and never name a version, so new rules inherit every capability of the rules
//! before them.
//!
//! # What may change
//!
//! Parameters, targets, sources and policies keep their rules 1 encodings, which golden tests pin. Later
//! rules may append enum variants, which [`Genesis::check`](crate::genesis::Genesis::check) must reject under
//! rules 1. They may also add anything to an encoding that is prefixed with their version number.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::fmt;

/// The version of a cluster's decision logic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rules {
    /// The original rules, used by clusters whose genesis has no rules number.
    #[default]
    One,
    /// Rules version 2, which added support for many targets, limited reports to the series that policies
    /// use, and added conduct tracking.
    Two,
    /// Rules version 3, which added ranges, observed states, goals and proposals.
    Three,
    /// Rules version 4, which tracks each sender of a series, and which new clusters use.
    Four,
}

/// The bytes that precede a rules version number in an encoding. They cannot be confused with a rules 1
/// genesis, which has no version number and starts with its non-zero window length.
const RULES_NUMBER_PREFIX: [u8; 8] = [0; 8];

impl Rules {
    /// The rules that new clusters are created with.
    pub const NEWEST: Self = Self::Four;

    /// The rules to assume when encoded data or an API response has no rules version number.
    pub const OLDEST: Self = Self::One;

    /// The rules version that is always used to evaluate the filter that decides which series reports
    /// include. It is fixed, so that an upgrade cannot change which series an existing filter matches.
    pub const OLDEST_WITH_SELECTION: Self = Self::Two;

    /// Returns the version number.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::One => 1,
            Self::Two => 2,
            Self::Three => 3,
            Self::Four => 4,
        }
    }

    /// Returns the rules with this version number, or `None` if this release does not support them.
    #[must_use]
    pub const fn from_number(number: u32) -> Option<Self> {
        match number {
            1 => Some(Self::One),
            2 => Some(Self::Two),
            3 => Some(Self::Three),
            4 => Some(Self::Four),
            _ => None,
        }
    }

    /// Returns the format version of the fold's encoded state, which must be distinct for each version of the
    /// rules.
    ///
    /// Tests in `cycle` and `knowledge` pin the digests of sample states. If a digest changes, this number
    /// must change too. The formats of released rules never change.
    #[doc(hidden)]
    pub const fn state_version(self) -> u32 {
        match self {
            Self::One => 10,
            Self::Two => 17,
            Self::Three => 21,
            Self::Four => 33,
        }
    }

    /// Reads the rules number at the start of an encoding, defaulting to rules 1 if there is none. Also
    /// returns a reader for the remaining bytes.
    #[doc(hidden)]
    pub fn read<R: io::Read>(reader: &mut R) -> io::Result<(Self, impl io::Read)> {
        let first = <[u8; 8]>::deserialize_reader(reader)?;
        let mut read_ahead = std::io::Cursor::new(first);
        let mut rules = Self::OLDEST;
        if first == RULES_NUMBER_PREFIX {
            let number = u32::deserialize_reader(reader)?;
            let unknown = || {
                let why =
                    format!("the data uses rules {number}, which this version of quorate does not support");
                io::Error::new(io::ErrorKind::InvalidData, why)
            };
            // Rules 1 are never written with a number, so that each value has one encoding.
            rules = Self::from_number(number).filter(|rules| rules.is_numbered()).ok_or_else(unknown)?;
            read_ahead.set_position(first.len() as u64); // The caller must not read the prefix again.
        }
        Ok((rules, io::Read::chain(read_ahead, reader)))
    }
}

/// Defines one `bool` method of [`Rules`] for each `NAME since VERSION;` entry. The method returns true for
/// that rules version and all later ones.
macro_rules! capabilities {
    ($($(#[$doc:meta])+ $name:ident since $number:literal;)+) => {
        impl Rules {
            $(
                $(#[$doc])+
                #[inline]
                #[must_use]
                pub const fn $name(self) -> bool {
                    self.number() >= $number
                }
            )+

            #[cfg(test)]
            fn capabilities(self) -> Vec<(&'static str, bool)> {
                vec![$((stringify!($name), self.$name())),+]
            }
        }
    };
}

capabilities! {
    // Formats

    /// The encoded genesis and evidence bundles start with eight zero bytes and the rules version number.
    /// Policy files state that number too.
    is_numbered since 2;
    /// Consensus may send proposals that refer to command batches instead of containing them, and may write
    /// checksums to its journal. The oldest releases can read neither.
    allows_outlines_and_checksums since 2;
    /// Before a view change, a PBFT replica announces that it suspects the leader, without yet leaving the
    /// view. Earlier releases cannot decode these messages (PBFT-V7).
    suspects_before_view_changes since 3;
    /// The database stores a window with many series as arrays, and the database's size is limited by
    /// default.
    packs_large_windows since 2;

    // Ingestion

    /// Replicas accept OpenLineage events as telemetry.
    accepts_lineage since 2;
    /// The Prometheus remote write receiver takes the types of metrics from the metadata that Prometheus
    /// sends.
    reads_prometheus_metadata since 2;
    /// The Prometheus remote write receiver drops the labels that distinguish the two servers of a
    /// high-availability pair, so both feed the same series (REMOTE-6).
    drops_prometheus_replica_labels since 2;
    /// The setting `ha_labels` names further such labels (REMOTE-6).
    has_ha_labels_setting since 4;
    /// A small decrease of a counter is not treated as a counter reset. Under earlier rules, every decrease
    /// is.
    tolerates_small_counter_drops since 2;
    /// The default grace period for late samples is long enough for Prometheus to send a sample. Under
    /// earlier rules, it is a fraction of the window.
    has_fixed_default_grace since 2;
    /// The tolerated clock skew has an upper limit. Under earlier rules, it is the whole grace period.
    caps_clock_tolerance since 2;
    /// If a metric arrives by Prometheus remote write without metadata, its type is inferred from the
    /// statistic that a policy computes from it (REMOTE-7).
    policies_decide_metric_types since 3;
    /// The buckets of a classic Prometheus histogram are joined if a policy reads it as a whole (REMOTE-8).
    joins_classic_histograms since 4;
    /// A metric that policies read only as an increase is a counter, whatever its metadata says (REMOTE-7).
    counters_override_metadata since 4;

    // Reports

    /// The monitor tracks the stream of each sender, and reports combine the streams in every window. A value lasts
    /// for a fixed lookback, and an increase covers a period (READ-1 to READ-4, MERGE-18 to MERGE-20, FOLD-R9).
    tracks_senders since 4;
    /// A report lists the sources whose samples it missed, and stays valid for all other sources. Under
    /// earlier rules, any missed sample invalidates the whole report.
    reports_name_missed_sources since 2;
    /// A report lists the sources for which a relay has not confirmed that all samples were delivered. A lack
    /// of samples then does not imply that those sources sent none (MERGE-11).
    reports_name_unconfirmed_sources since 2;
    /// If a replica drops a sample because it has reached its limit on samples or sources, its report states
    /// that samples may be missing.
    counts_overflow_as_missed since 2;
    /// A report carries only the series that policies and targets refer to. The replicated state stores the
    /// recent versions of that series filter (MERGE-12).
    reports_carry_a_selection since 2;
    /// When a report is filled, the series of sources that policies name are added first. Under earlier
    /// rules, all sources are served round-robin.
    reports_put_named_sources_first since 2;
    /// When a report is full, each source's quota limits its number of series as well as its bytes.
    report_quotas_count_series since 2;
    /// A series selector matches attribute values of different types if their text is the same, such as `429`
    /// and `"429"` (MERGE-10).
    selectors_compare_as_text since 2;
    /// If a report may lack samples, it is still merged, and its value is treated as a bound on the true
    /// value (MERGE-14).
    partial_values_are_bounds since 3;
    /// Reports keep a histogram's explicit bounds, minimum and maximum. A quantile is given as the value
    /// range of the bucket that contains it (MERGE-15).
    quantiles_are_intervals since 3;
    /// If only some of a metric's series have samples in a window, the report also lists those without
    /// samples, so that sums over the metric can account for them (MERGE-17).
    reports_await_series since 3;
    /// Data lineage follows OpenLineage's naming conventions, accepts late events, and merges the runs that
    /// belong to one statement.
    joins_lineage_names_and_runs since 3;

    // Analysis

    /// Policies may use `for_each` and `over`.
    policies_have_for_each_and_over since 2;
    /// Policies may use the `outlier` and `frozen` detectors and the `sensitivity` setting. `novelty`, `holt`
    /// and `range` are implemented by detectors that support `sensitivity`.
    has_tunable_detectors since 2;
    /// Detectors learn from empty queues and unsent error counters, but not from a reported stall, and keep a
    /// finding between samples (STALL-5, STALL-6, ANA-U8).
    learns_from_quiet_periods since 4;
    /// The hourly limit on detector findings of each kind applies separately to each source, and to each
    /// target of a detector policy with `for_each`. Under earlier rules, all policies share one limit.
    budgets_findings_per_source since 2;
    /// The time for which a condition has held is measured up to the last sample, so repeating an old value
    /// in later windows does not extend it (ANA-T2).
    holds_by_measured_time since 2;
    /// A value from an earlier window never completes a hold time, even one of zero (ANA-T2).
    completes_holds_with_samples since 4;
    /// A hold time keeps running while a range is undecided only between two samples (ANA-T7).
    holds_between_samples since 4;
    /// `found` is unknown for a gauge without a value, and false for a policy's own pending symptom (ANA-X7).
    finds_only_observed_symptoms since 4;
    /// A firing threshold or expression keeps firing when the rules or the window length change (FOLD-N7, FOLD-N9).
    keeps_symptoms_across_epochs since 4;
    /// A capacity model ignores its first samples when it learns the job arrival rate, and discards the
    /// learned rate when jobs stop arriving (ANA-C2, ANA-C9).
    tracks_last_arrival since 2;
    /// A capacity model forecasts at most twice the current job arrival rate (ANA-C3).
    caps_forecast_rise since 2;
    /// A capacity model recommends at least one slot while jobs are waiting (ANA-C8).
    keeps_a_slot_for_backlog since 2;
    /// When a capacity model's settings change, it keeps what it has learned, as long as it still reads the
    /// same series (ANA-W7).
    keeps_retuned_capacity_models since 2;
    /// A symptom starts or ends only when the entire range of values merged from the reports crosses the
    /// threshold. Under earlier rules, the median decides (ANA-T1, ANA-X3).
    symptoms_follow_the_whole_interval since 3;
    /// A threshold's `until` applies only once its symptom has lasted for its hold time (ANA-T6).
    holds_at_the_threshold since 4;
    /// Policies may use `inactive` (FOLD-R8).
    has_inactivity_condition since 3;
    /// `absent` and `inactive` may be a duration instead of a multiple of the series' interval (FOLD-R10).
    measures_silence_by_duration since 4;
    /// After a window in which samples may have been missed, a series must again have no samples for the full
    /// period before its absence is reported (ANA-A5).
    absence_is_proven_again since 3;

    /// A policy can count failures since the last success, and can ask for a page (FOLD-R11 to FOLD-R13).
    counts_failures_in_a_row since 4;

    // Targets

    /// Agents report their targets' states, and planning respects manual changes (FOLD-S1 to FOLD-S6).
    observes_targets since 3;
    /// A plan without a receipt counts as a change in progress until it is put on hold. Its target then gets
    /// no plans for a backoff period (FOLD-S7, FOLD-S8).
    withdraws_unanswered_plans since 3;
    /// A policy with `for_each` stops issuing plans when its plans fail or are undone on several targets
    /// (FOLD-S9).
    halts_templates since 3;
    /// If a policy that counts events pauses a target, that plan is never evaluated as having made things
    /// worse. A plan that pauses a target is rolled back only if its policy opts in (FOLD-E11, PLAN-15).
    protects_pauses since 3;
    /// Pauses and resumes are not evaluated, and a resume undoes no pause. A template holds only a share of its targets paused
    /// (FOLD-E14, PLAN-45).
    caps_pauses since 4;
    /// A policy file keeps added capacity by default, and such a plan halts no template (FOLD-S9).
    keeps_added_capacity since 4;
    /// A new `cooldown` or `verify_within` ends no halt, evaluation or rollback (FOLD-S10, FOLD-F4).
    safeguards_outlast_new_timing since 4;
    /// A calendar's `min` or `max` also binds the target's other policies (PLAN-46).
    calendars_set_bounds since 4;
    /// A notification that had to wait is sent even if its symptom has ended (ANA-W6, PLAN-10).
    remembers_notifications since 4;
    /// An approved plan is not replaced until its agent responds or it expires (PLAN-29).
    keeps_approved_plans since 3;
    /// Roots can list API addresses and limit operators, relays have keys, an operator's key can be suspended,
    /// and a request can be signed by its digest (FOLD-O20 to FOLD-O25).
    authenticates_by_key since 3;
    /// Heads carry the `stale_after` setting, and the digest of the list of owners, agent keys and labels of
    /// their shard's targets (FOLD-H4).
    heads_carry_rosters since 3;

    /// Owners may sign a pattern, and the objects that its agent lists become targets (FOLD-M1 to FOLD-M9).
    has_patterns since 4;
    /// A new target cannot start with an agent key that was unbound (FOLD-M10).
    refuses_unbound_keys since 4;

    // Authority

    /// One function of the state decides whether a plan may be applied or undone, and the fold records who paused
    /// a target (FOLD-U1 to FOLD-U5).
    derives_modes since 4;
    /// A plan that is still valid is not issued again, and one that changed nothing uses no budget (PLAN-42, PLAN-43).
    budgets_count_changes since 4;
    /// A policy's `changing_at_once` also limits other plans for its targets (PLAN-44).
    limits_belong_to_targets since 4;
    /// The stops of a removed target are kept under its name (FOLD-O29).
    keeps_stops_by_name since 4;
    /// A request that grants something waits until replicas confirm that it was committed in time (FOLD-O30).
    confirms_grants since 4;
    /// A request about a proposer obeys its operator's scope, and a proposal cannot replace an identical one
    /// (FOLD-Q11).
    guards_proposal_requests since 4;
    /// The rollback at the end of a hold is repeated until it succeeds, and any agent's receipt starts a hold (FOLD-Q7).
    restores_every_hold since 4;
    /// A proposal can name a goal or a capacity model only while it asks for more workers (FOLD-Q8).
    proposals_need_a_shortage since 4;
    /// A replica writes batches to its journal when they arrive (EARLY-1).
    writes_batches_on_arrival since 4;

    // The fold

    /// Operators can change targets, sources and timing parameters within an epoch (FOLD-O17). The encoded
    /// replicated state therefore includes this configuration, followed by the sliding-window event counts of
    /// policies with `over`.
    reconfigures_within_an_epoch since 2;
    /// Targets may have labels and a `mode`.
    targets_have_labels_and_mode since 2;
    /// One request can change the agent keys of many targets.
    changes_agents_in_bulk since 2;
    /// A change of policies is refused if a policy would change its target by more than the target's
    /// `max_step`.
    checks_policy_steps since 2;
    /// A plan is refused if its target's limits have changed or the target is in shadow mode (FOLD-F6).
    checks_plan_limits since 2;
    /// A copy of a target's newest plan is refused before its signatures are verified (FOLD-P2).
    refuses_duplicate_plans_first since 2;
    /// A block yields at most one head per shard, instead of one for each change (FOLD-H3).
    derives_heads_per_block since 2;
    /// Evidence that a proposal has an invalid certificate includes the index of the invalid signature in
    /// that certificate (FOLD-V5).
    evidence_names_the_false_signature since 2;
    /// Replicas sign counters about their peers' behaviour, the replicated state tracks each replica's
    /// conduct, and operators can request actions such as quarantines and drills.
    tracks_conduct since 2;
    /// A root that keeps the same rules version can be committed without a quorum of replicas first
    /// confirming that they support it.
    orders_roots_without_acceptance since 2;
    /// The next root may change the parameters.
    roots_change_parameters since 2;
    /// A replica's standing does not drop merely because a source sends it more series than it sends to other
    /// replicas, or sends it nothing (MERGE-16).
    excuses_uneven_telemetry since 3;
    /// A new target reuses the index of a removed one, and every added target starts without a plan (FOLD-F8,
    /// FOLD-F9).
    reuses_target_slots since 3;
    /// Operators and proposers can propose changes, the configuration has calendars, and a stop can have a reason
    /// and an end (FOLD-Q1 to FOLD-Q10, FOLD-K1, FOLD-O26).
    accepts_proposals since 3;
    /// Policies can use the `auto` detector.
    has_auto_detector since 3;
    /// A policy can state a goal for a pool, and policies that size a pool learn what its workers achieve (ANA-G1
    /// to ANA-G7, ANA-L1 to ANA-L6, FOLD-E12, PLAN-41).
    learns_scaling since 3;
    /// A goal can read running jobs instead of arrivals and work, and checks its series and its forecast (ANA-G8 to
    /// ANA-G11).
    checks_goals since 4;
    /// The `work` of a goal or a capacity model is converted to seconds, and that of a histogram is its sum (READ-5).
    reads_work_in_seconds since 4;
    /// A race that depends on an unread SQL comparison is only possible (RACE-7).
    doubts_unread_comparisons since 4;
    /// A window does not wait for a replica that has been silent for the deadline plus one window (FOLD-W6,
    /// FOLD-W11).
    skips_down_replicas since 3;
    /// A window waits longer for pending reports if too few of its reports are informed (FOLD-W12).
    awaits_pending_reports since 4;
    /// Agents of earlier releases do not support these rules, so a cluster upgrades to them only when that is
    /// explicitly requested.
    requires_upgraded_agents since 3;
}

/// Writes the rules number as the prefix of an encoding. Writes nothing under rules 1.
impl BorshSerialize for Rules {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        if self.is_numbered() { (RULES_NUMBER_PREFIX, self.number()).serialize(writer) } else { Ok(()) }
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rules {}", self.number())
    }
}

#[cfg(test)]
mod tests {
    use borsh::BorshDeserialize as _;

    use super::Rules;

    #[test]
    fn rules_1_enable_no_optional_feature_and_later_rules_keep_all_earlier_features() {
        let count = |rules: Rules| rules.capabilities().iter().filter(|(_, has)| *has).count();
        assert_eq!(count(Rules::One), 0);
        assert_eq!(count(Rules::Two), 35, "rules 2 are released");
        assert_eq!(count(Rules::Three), 58, "rules 3 are released");
        assert_eq!(count(Rules::Four), 90, "rules 4 are released");
    }

    #[test]
    fn data_without_a_version_prefix_is_decoded_as_rules_1_and_loses_no_bytes() {
        let bytes = borsh::to_vec(&(Rules::One, 10_000_u64, 7_u8)).expect("in memory");
        assert_eq!(bytes.len(), 9, "rules 1 write no number");
        let mut reader = bytes.as_slice();
        let (rules, mut rest) = Rules::read(&mut reader).expect("it is long enough");
        assert_eq!((rules, <(u64, u8)>::deserialize_reader(&mut rest).ok()), (Rules::One, Some((10_000, 7))));
    }

    #[test]
    fn later_rules_are_prefixed_with_eight_zero_bytes() {
        let bytes = borsh::to_vec(&(Rules::Two, 10_000_u64)).expect("in memory");
        assert_eq!(bytes[..12], [0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0]);
        let mut reader = bytes.as_slice();
        let (rules, mut rest) = Rules::read(&mut reader).expect("they are known");
        assert_eq!((rules, u64::deserialize_reader(&mut rest).ok()), (Rules::Two, Some(10_000)));
    }

    #[test]
    fn unknown_rules_numbers_and_an_explicit_1_are_rejected() {
        for number in [0, 1, 5, u32::MAX] {
            let bytes = borsh::to_vec(&(0_u64, number)).expect("in memory");
            assert!(Rules::read(&mut bytes.as_slice()).is_err(), "{number}");
        }
    }
}
