//! The table of all kinds of problem: what each means for the service level, when it pages, and its texts.

use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

use super::{ProblemKey, SETTLING_TIME, Subject};
use quorate_types::Millis;

/// The overall service level of a replica.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Working"))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ServiceLevel {
    /// Windows have closed recently, every component works, and no problem pages.
    #[default]
    Full,
    /// The control loop runs, but a problem pages, or a component such as a peer, the database or an agent is
    /// unavailable.
    Degraded,
    /// The control loop runs but lacks telemetry: either no series arrive at all, or some source reaches too
    /// few replicas.
    Blind,
    /// The cluster certifies no new plans. The current plans stay in force.
    Holding,
}

impl ServiceLevel {
    /// All levels, from best to worst.
    pub const ALL: [Self; 4] = [Self::Full, Self::Degraded, Self::Blind, Self::Holding];

    /// Returns the name used in JSON and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The part of a deployment in which a problem lies. `quorate doctor` reports each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Area {
    Replicas,
    Clock,
    Database,
    Links,
    Telemetry,
    Agents,
    Policies,
    Expiry,
}

/// When a fault starts to page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Paging {
    /// At once.
    AtOnce,
    /// After a minute, or after `page_after` if that is shorter.
    Settled,
    /// After `page_after`.
    Lasting,
    /// Never.
    Never,
    /// Never, and it is only a note.
    Deliberate,
}

impl Paging {
    /// Returns how long a fault must last to page, if it ever does.
    pub(super) fn delay(self, page_after: Millis) -> Option<Millis> {
        match self {
            Self::AtOnce => Some(Millis::ZERO),
            Self::Settled => Some(SETTLING_TIME.min(page_after)),
            Self::Lasting => Some(page_after),
            Self::Never | Self::Deliberate => None,
        }
    }
}

/// One row of the table. `NAME` in a text stands for the subject.
struct Row {
    level: ServiceLevel,
    paging: Paging,
    area: Area,
    /// The summary for one subject.
    one: &'static str,
    /// The summary for several subjects, which follows their number.
    many: &'static str,
    /// What the replica lacks.
    missing: &'static str,
    next: &'static str,
}

macro_rules! kinds {
    ($($(#[$attribute:meta])* $kind:ident($level:ident, $paging:ident, $area:ident)
        $one:literal / $many:literal, lacks $missing:literal, next $next:literal;)*) => {
        /// The kind of a problem, from the most to the least fundamental.
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr, VariantArray,
        )]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(rename_all = "snake_case")]
        #[strum(serialize_all = "snake_case")]
        pub enum ProblemKind {
            $($(#[$attribute])* $kind,)*
        }

        impl ProblemKind {
            const fn row(self) -> Row {
                match self {
                    $(Self::$kind => Row {
                        level: ServiceLevel::$level,
                        paging: Paging::$paging,
                        area: Area::$area,
                        one: $one,
                        many: $many,
                        missing: $missing,
                        next: $next,
                    },)*
                }
            }
        }
    };
}

kinds! {
    /// Fewer than a quorum of replicas are connected.
    QuorumLost(Holding, Settled, Replicas)
        "the quorum has been lost" / "", lacks "a quorum",
        next "start or reconnect the missing replicas; docs/recovery.md covers replicas that are lost for good";
    /// The agreed time is ahead of the replicas' clocks. It never goes back, so no window closes.
    TimeAhead(Holding, Settled, Clock)
        "the agreed time has been in the future" / "", lacks "clocks that have reached the agreed time",
        next "check the replicas' clocks, and watch the targets by hand until the loop resumes";
    /// No window has closed with a quorum of reports, or no head has been certified, for too long.
    Stalled(Holding, Settled, Replicas)
        "the control loop has made no progress" / "", lacks "new windows",
        next "check the replicas' clocks, disks and logs";
    /// Too few replicas answer the client to rule out a wrong list of problems. Only clients report it.
    TooFewAnswers(Degraded, AtOnce, Replicas)
        "too few replicas answer to confirm this list" / "", lacks "answers from enough replicas",
        next "list all replicas in --replica or the profile, and check that they run";
    /// The replica has started five times in 15 minutes. This ends once it has run for 3 minutes, or for `page_after`.
    Restarting(Degraded, AtOnce, Replicas)
        "NAME has been restarting" / "replicas keep restarting", lacks "a process that keeps running",
        next "read its log, and look for a supervisor or a memory limit that ends it";
    /// The journal's disk has less than 512 MiB free. It pages below 128 MiB.
    DiskFull(Full, AtOnce, Replicas)
        "the disk of NAME has been nearly full" / "replicas have a nearly full disk", lacks "free disk space",
        next "free or add space on the disk of its `data_dir`, but never delete the journal";
    /// `quorate up` has failed for a minute to read some metrics of Prefect or Dagster, or to deliver them. It pages if
    /// a policy reads one of them.
    PollFailing(Degraded, Lasting, Telemetry)
        "NAME has been failing to poll its engine" / "replicas fail to poll their engine", lacks "some polled metrics",
        next "fix the cause of the error, or remove the policies that read these metrics";
    /// The watcher that `quorate up` runs beside this replica has not reported for three minutes.
    WatcherDown(Degraded, AtOnce, Telemetry)
        "the watcher of NAME has been down" / "watchers are down", lacks "its watcher",
        next "read the log of `quorate up`, and run `quorate check watch.toml`";
    /// A peer is unreachable, or does not vote. It pages if one more failure would stop the cluster.
    ReplicaDown(Degraded, Lasting, Links)
        "NAME has been down" / "replicas are down", lacks "replica NAME",
        next "ask its owner to start NAME, or to open its port for the other replicas";
    /// A replica does not answer the client. Only clients report it.
    NoAnswer(Degraded, Never, Replicas)
        "NAME does not answer" / "replicas do not answer", lacks "the replica at NAME",
        next "check that this replica runs and is reachable, and that your key or token is valid";
    /// The replica signs nothing, for example because its journal was lost.
    NotSigning(Holding, Never, Replicas)
        "NAME has signed nothing" / "replicas sign nothing", lacks "the ability to sign",
        next "docs/runbooks.md has the steps for each cause";
    /// A replica is proven to have broken a protocol rule.
    Evidence(Degraded, AtOnce, Replicas)
        "there has been evidence against NAME" / "replicas have evidence against them", lacks "trust in NAME",
        next "`quorate evidence list`";
    /// The replica has raised an alarm. It pages for an hour after the alarm was last raised.
    Alarm(Degraded, AtOnce, Replicas)
        "NAME has had an alarm" / "replicas have alarms", lacks "a record without alarms",
        next "`quorate status --details`, then docs/runbooks.md";
    /// More replicas are suspected of being faulty than the cluster can tolerate. It pages after 60 windows.
    Threat(Full, AtOnce, Replicas)
        "the threat level has been critical" / "", lacks "enough trusted replicas",
        next "`quorate replica list`";
    /// The replica's clock differs from its peers', or has just stepped forward.
    WrongClock(Degraded, Never, Clock)
        "NAME has sent no reports because of its clock" / "replicas have a wrong clock", lacks "a correct clock",
        next "synchronize that machine's clock, for example with chrony";
    /// The replica is fetching blocks or a state from its peers.
    CatchingUp(Degraded, Never, Replicas)
        "NAME has been catching up" / "replicas are catching up", lacks "the newest blocks (being fetched)",
        next "wait; if this lasts, read its log";
    /// The replica's database fails, or is far behind.
    DatabaseFailing(Degraded, Never, Database)
        "the database of NAME has been failing" / "replicas have a failing database", lacks "its database",
        next "check Postgres and `database_url_file` there (docs/scale.md)";
    /// No window has had any series for longer than `longest_hold`.
    NoTelemetry(Blind, Never, Telemetry)
        "no telemetry has arrived" / "", lacks "series",
        next "check the engines' exporters and the relay";
    /// A source reaches too few replicas for them to agree on its values.
    SourceUnreadable(Blind, Never, Telemetry)
        "source NAME has reached too few replicas" / "sources reach too few replicas", lacks "telemetry of NAME",
        next "check that the relay's --to lists every replica";
    /// A source that policies read has stopped sending, after it had sent steadily.
    SourceSilent(Full, Never, Telemetry)
        "source NAME has sent nothing" / "sources send nothing", lacks "telemetry of NAME",
        next "check the engine's exporter and the relay";
    /// Samples that policies read may be lost, so their readings are only bounds.
    SourceLoss(Degraded, Never, Telemetry)
        "samples of NAME may have been lost" / "sources may be losing samples", lacks "some samples of NAME",
        next "see \"Silence and data loss\" in docs/telemetry.md";
    /// A replica receives nothing from a source that its peers receive.
    UnevenTelemetry(Degraded, Never, Telemetry)
        "NAME has lacked telemetry" / "replicas lack telemetry", lacks "telemetry at replica NAME",
        next "add NAME to the relay's --to";
    /// The target's agent cannot read its state.
    TargetUnreadable(Degraded, Never, Agents)
        "NAME has been unreadable" / "targets cannot be read by their agents",
        lacks "the agent of NAME (it cannot read the target)",
        next "run `quorate agent check` on the agent's machine";
    /// No agent serves the target.
    NoAgent(Degraded, Never, Agents)
        "NAME has had no live agent" / "targets have no live agent", lacks "the agent of NAME (silent)",
        next "start the agent, or read its log";
    /// One of the target's agents cannot read it or does not report, while another serves it. Each such agent is listed
    /// once, under the first of its targets.
    AgentFailing(Full, Never, Agents)
        "an agent of NAME has been failing" / "agents fail, although others serve their targets",
        lacks "a spare agent for NAME", next "run `quorate agent check` on that agent's machine, or revoke its key";
    /// The target was found paused after a failed plan, a recovery or its removal, so quorate may have paused it.
    UntrackedPause(Degraded, AtOnce, Agents)
        "NAME has had a pause of unknown origin" / "targets have a pause of unknown origin",
        lacks "the origin of the pause of NAME",
        next "check its latest runs, then resume it in the engine; to keep it paused, run `quorate stop --target NAME`";
    /// A policy with `for_each` has halted for all its targets.
    PolicyHalted(Degraded, Settled, Policies)
        "policy NAME has been halted" / "policies are halted", lacks "the policy NAME (halted)",
        next "`quorate why NAME`";
    /// A policy with `for_each` holds as many of its targets paused as it may, and pauses no others.
    PauseCap(Degraded, AtOnce, Policies)
        "policy NAME has found many failing targets" / "policies find many failing targets",
        lacks "the policy NAME (too many targets are failing)",
        next "fix the cause, then resume the targets in the engine; `quorate why NAME` lists them";
    /// A policy with `page = true` has its symptom.
    Symptom(Full, AtOnce, Policies)
        "policy NAME has asked for a person" / "policies ask for a person", lacks "an end to the symptom of NAME",
        next "`quorate why NAME`";
    /// An acting policy has a symptom, and the loop cannot do more about it.
    Unanswered(Full, Lasting, Policies)
        "the symptom of NAME has been unanswered" / "symptoms are unanswered", lacks "an answer to NAME",
        next "`quorate why NAME`";
    /// A policy cannot tell whether its symptom is present. It pages if the policy would act, and its series has arrived.
    PolicyBlind(Degraded, Lasting, Policies)
        "policy NAME has been blind" / "policies are blind", lacks "a usable reading for NAME",
        next "`quorate why NAME`";
    /// A proposal's change is due to be rolled back, but is still in force.
    NotRestored(Degraded, Lasting, Agents)
        "NAME has been waiting for a rollback" / "targets wait for a rollback", lacks "the earlier state of NAME",
        next "`quorate why NAME`, or restore the state in the engine";
    /// No agent has sent a receipt for the target's newest plan.
    NoReceipt(Degraded, Never, Agents)
        "NAME has had a plan without a receipt" / "targets have plans without a receipt",
        lacks "a receipt for the newest plan of NAME", next "`quorate why NAME`";
    /// The target is in backoff, because its last plans were not applied.
    NotApplied(Degraded, Never, Agents)
        "NAME has been in backoff" / "targets are in backoff after failed plans",
        lacks "control of NAME (its plans are not applied)", next "`quorate why NAME`";
    /// Something outside quorate keeps resetting the target.
    Contested(Degraded, Never, Agents)
        "NAME has been contested" / "targets keep being reset from outside",
        lacks "control of NAME (something else keeps resetting it)",
        next "remove the cause, then run `quorate resume --target NAME`";
    /// The target's metrics contradict the state that its agent reports.
    Contradicted(Full, Never, Agents)
        "NAME has been contradicted by its metrics" / "targets are contradicted by their metrics",
        lacks "a known state of NAME", next "`quorate why NAME`";
    /// A policy is suspended, because several of its plans in a row did not help.
    PolicySuspended(Full, Never, Policies)
        "policy NAME has been suspended" / "policies are suspended", lacks "the policy NAME (suspended)",
        next "`quorate why NAME`";
    /// A policy has never had data, or has lost it while it would not act anyway.
    NoData(Full, Never, Telemetry)
        "policy NAME has had no data" / "policies have no data", lacks "data for NAME",
        next "`quorate why NAME`";
    /// The replica cannot reach a destination of its pages, or the collector of its traces.
    ExportFailing(Degraded, Never, Replicas)
        "NAME has been failing to export" / "replicas fail to export", lacks "a destination of its pages, or its collector",
        next "`quorate status --dependencies`";
    /// The root, a certificate, a token or a time zone table expires within 21 days. It pages for the last 3 days.
    Expiring(Full, AtOnce, Expiry)
        "NAME has needed a renewal" / "replicas need a renewal",
        lacks "a renewal", next "renew it; see docs/runbooks.md";
    /// The committee has responded to a replica's conduct, for example with a quarantine.
    Conduct(Full, Never, Replicas)
        "the conduct of NAME has been in question" / "replicas show faulty conduct", lacks "trust in NAME",
        next "`quorate replica show NAME`";
    /// Some replicas cannot exchange messages.
    BadLink(Full, Never, Links)
        "some replicas have been unable to exchange messages" / "", lacks "links between all replicas",
        next "`quorate replica list`";
    /// A disk, link or clock of the replica is getting worse.
    Declining(Full, Never, Replicas)
        "the health of NAME has been declining" / "replicas report declining health", lacks "steady health",
        next "`quorate status --details`";
    /// The replica's database lacks some blocks.
    DatabaseGap(Full, Never, Database)
        "the database of NAME has had a gap" / "replicas have a gap in their database", lacks "a whole history",
        next "ask another replica for that part of the history";
    /// Only one replica, or too few to be believed, reports a problem. Only clients report it.
    Unconfirmed(Degraded, Never, Replicas)
        "NAME reports problems that too few other replicas confirm" / "replicas report unconfirmed problems",
        lacks "agreement with NAME", next "check the network, the clock and the log of NAME";
    /// An operator has stopped the target.
    Stopped(Full, Deliberate, Agents)
        "NAME has been stopped" / "targets are stopped", lacks "",
        next "`quorate resume --target NAME` when it is safe";
    /// Plans, proposals, policy changes or motions wait for operators.
    AwaitingReview(Full, Deliberate, Policies)
        "a change has been waiting for operators" / "", lacks "", next "`quorate review`";
    /// A policy has a symptom, but shadow mode, a stop, a calendar, a proposal, an approval or the pace of a
    /// scale-down holds it back.
    Held(Full, Deliberate, Policies)
        "the symptom of NAME has been left alone on purpose" / "symptoms are left alone on purpose", lacks "",
        next "`quorate why NAME`";
    /// The replica holds back some or all of its pages and warnings.
    Silenced(Full, Deliberate, Replicas)
        "NAME has had a silence" / "replicas have a silence", lacks "",
        next "wait for its end, or end it with `quorate silence --end` and its name";
    /// A drill is injecting a fault.
    Drill(Full, Deliberate, Replicas)
        "a drill has been running" / "", lacks "", next "wait for its end";
    /// No agent lists a pattern's engine, so its new objects are not protected.
    PatternUnlisted(Degraded, Never, Agents)
        "no agent has listed the objects of NAME" / "patterns are not listed by their agents",
        lacks "the objects of NAME", next "run `quorate agent check` on the agent's machine";
    /// Some objects cannot join their pattern, or a template would read series for which there is no target.
    Unprotected(Full, Never, Policies)
        "some of NAME have been unprotected" / "groups of objects are unprotected", lacks "targets for some of NAME",
        next "remove the cause, or list them in `except` (docs/fleets.md)";
    /// New limits exclude the size that a plan gave the target, so it gets no further plans.
    OutsideLimits(Full, Never, Policies)
        "NAME has been outside its limits" / "targets are outside their limits", lacks "control of NAME",
        next "resize it in the engine, or widen its limits";
    /// A kind that a later release has added.
    #[serde(other)]
    Other(Full, Never, Replicas)
        "NAME has had a problem that this release cannot describe" / "other problems", lacks "something",
        next "upgrade this program";
}

impl ProblemKind {
    #[must_use]
    pub const fn about(self, subject: Subject) -> ProblemKey {
        ProblemKey { kind: self, subject }
    }

    /// Returns the name used in JSON and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    #[must_use]
    pub const fn area(self) -> Area {
        self.row().area
    }

    /// Returns whether only the replica that has such a problem can observe it.
    #[must_use]
    pub const fn is_local(self) -> bool {
        matches!(
            self,
            Self::NotSigning
                | Self::Alarm
                | Self::WrongClock
                | Self::CatchingUp
                | Self::DatabaseFailing
                | Self::ExportFailing
                | Self::Expiring
                | Self::Declining
                | Self::DatabaseGap
                | Self::Restarting
                | Self::DiskFull
                | Self::PollFailing
                | Self::WatcherDown
                | Self::Silenced
        )
    }

    pub(super) const fn level(self) -> ServiceLevel {
        self.row().level
    }

    pub(super) const fn paging(self) -> Paging {
        self.row().paging
    }

    pub(super) fn summary(self, name: &str) -> String {
        self.row().one.replace("NAME", if name.is_empty() { "the cluster" } else { name })
    }

    pub(super) fn summary_of_many(self, count: usize) -> String {
        format!("{count} {}", self.row().many)
    }

    pub(super) fn missing(self, name: &str) -> String {
        self.row().missing.replace("NAME", name)
    }

    pub(super) fn next_step(self, name: &str) -> String {
        self.row().next.replace("NAME", name)
    }

    /// Returns the problems of the whole cluster that cause this kind, the most fundamental first.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most kinds have no such cause")]
    pub(super) const fn cluster_causes(self) -> &'static [Self] {
        match self {
            Self::ReplicaDown | Self::BadLink | Self::NoAgent => &[Self::QuorumLost],
            // The threat level falls only when windows close.
            Self::Stalled | Self::Threat => &[Self::QuorumLost, Self::TimeAhead],
            Self::NoTelemetry | Self::NoReceipt | Self::NotRestored | Self::Unanswered => {
                &[Self::QuorumLost, Self::TimeAhead, Self::Stalled]
            }
            Self::SourceUnreadable
            | Self::SourceSilent
            | Self::SourceLoss
            | Self::PolicyBlind
            | Self::NoData => &[Self::QuorumLost, Self::TimeAhead, Self::Stalled, Self::NoTelemetry],
            _ => &[],
        }
    }
}
