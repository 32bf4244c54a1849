//! Why an ordered command changed nothing: the fold's reasons, for whoever sent it, the logs, the metrics and the store.

use strum::IntoStaticStr;

use crate::evidence::{MAX_PROOFS, Slot};
use quorate_types::{Digest, Epoch, KeyError, KeyId, TargetId, UnixMillis, Utc};

/// Why a `Certified` command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PlanRefusal {
    /// The certificate does not verify.
    NotCertified(String),
    /// The target is not in the genesis.
    UnknownTarget,
    /// The policy that it names is not in force.
    UnknownPolicy,
    /// The plan's `prev` is no longer the target's newest logged plan.
    Superseded,
    /// Agreed time is past the activation limit.
    Late,
    /// The very same plan is logged already.
    Duplicate,
    /// An operator has stopped the target.
    Stopped,
    /// It was decided before the target was resumed.
    BeforeResume,
    /// Too many other targets are changing.
    TooManyChanging,
    /// It was made within limits that its target no longer has.
    OtherLimits,
}

impl PlanRefusal {
    /// Its name in the store and as a label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// Why a report or a tick changed nothing but, perhaps, agreed time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ReportRefusal {
    /// The replica is not in the committee or its signature does not verify.
    BadSignature,
    /// The body is not the one that the header names, or has too many series.
    BadBody,
    /// The window is closed already, or lies too far back or ahead.
    OutsideOpenWindows,
    /// The replica reported the window before.
    Duplicate,
}

impl ReportRefusal {
    /// Its name in the store and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Why a receipt changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ReceiptRefusal {
    /// It is malformed, or its signature does not verify.
    NotVerified(String),
    /// Its key is not bound to the target.
    UnboundKey(KeyId),
    /// The target is not in the genesis.
    UnknownTarget,
    /// No such plan was logged for the target.
    UnknownPlan,
    /// It was logged before, or is too far below the newest one of its key for that to be known.
    Replayed,
}

impl ReceiptRefusal {
    /// Its name in JSON, in the store and as a label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// Why an operator's request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum OperatorRefusal {
    /// A motion cannot be carried as things are.
    #[error("{0}")]
    Motion(String),
    /// No operator of the root signed it for this cluster and epoch, or it is malformed.
    #[error("{0}")]
    NotVerified(String),
    /// Agreed time has passed its end.
    #[error("it expired at {}; sign it again if it is still meant", Utc(*.0))]
    Expired(UnixMillis),
    /// The very same request was ordered before.
    #[error("this very request was ordered before{}", if *took_effect { ", and took effect" } else { ", and was refused" })]
    Duplicate {
        /// Whether it took effect then.
        took_effect: bool,
    },
    /// The key's counter did not rise.
    #[error(
        "its counter {got} is not above {last}, the newest of this operator's key: it is an old request; if it \
         is still meant, sign it anew with a larger counter (--counter)"
    )]
    OldCounter {
        /// The request's counter.
        got: u64,
        /// The newest counter of the key.
        last: u64,
    },
    /// The key's counter would leave too few above it.
    #[error(
        "its counter {got} is above {most}, the largest that may follow the newest of this operator's key: sign it with a \
         smaller one (--counter)"
    )]
    CounterAhead {
        /// The request's counter.
        got: u64,
        /// The largest that is taken.
        most: u64,
    },
    /// A target is not in the genesis.
    #[error("there is no target {0}")]
    UnknownTarget(TargetId),
    /// The target is not stopped.
    #[error("target {0} is not stopped")]
    NotStopped(TargetId),
    /// What stops the target came after what the resume has seen.
    #[error(
        "target {target} was stopped by {operator} after the stops that this resume names; check again who \
         stopped it"
    )]
    StoppedLater {
        /// Which.
        target: TargetId,
        /// Who stopped it.
        operator: String,
    },
    /// Nothing is stopped that the operator could resume.
    #[error("no target is stopped that operator {0} may resume")]
    NothingToResume(String),
    /// The operator may not do this to the target.
    #[error("operator {operator} acts for {acts_for}, but target {target} belongs to {owner}{also}")]
    NotPermitted {
        /// The operator's name.
        operator: String,
        /// The owner it acts for.
        acts_for: String,
        /// The target.
        target: TargetId,
        /// The target's owner.
        owner: String,
        /// What else would be permitted.
        also: &'static str,
    },
    /// The agent's key is not admissible.
    #[error("the agent's key: {0}")]
    BadKey(KeyError),
    /// The agent's key is a replica's, an operator's or an owner's.
    #[error("the agent's key belongs to a replica, an operator or an owner; give the agent its own")]
    KeyTaken,
    /// The key is bound to the target.
    #[error("the key with keyid {0} is bound to the target already")]
    AlreadyBound(KeyId),
    /// The key is not bound to the target.
    #[error("no key with keyid {0} is bound to the target")]
    NotBound(KeyId),
    /// The key is the only one.
    #[error("it is the only key of the target; bind another first, or replace it")]
    LastKey,
    /// The plan does not wait for an operator's word.
    #[error("target {target}: {why}")]
    NotAwaited {
        /// Which target.
        target: TargetId,
        /// Why not.
        why: NotAwaited,
    },
    /// The plan has the approval of this operator's owner.
    #[error("{by} has approved the plan for {owner}; operators of other owners must")]
    OwnerHasApproved {
        /// Who.
        by: String,
        /// For which owner.
        owner: String,
    },
    /// The target has as many keys as it may have.
    #[error("{most} keys {when} to the target; no more are allowed")]
    TooManyKeys {
        /// How many there may be.
        most: usize,
        /// Whether that counts keys of now or of ever.
        when: &'static str,
    },
    /// The change follows other policies than those in force.
    #[error("it changes the policies {named}, but {in_force} are in force; check again what it would change")]
    OtherPolicies {
        /// The digest in the request.
        named: Digest,
        /// The digest of those in force.
        in_force: Digest,
    },
    /// The policies cannot be in force.
    #[error("the policies that it asks for: {0}")]
    BadPolicies(String),
    /// The targets are not those that the signer saw.
    #[error("it changes the targets {named}, but {in_force} are in force; check again what it would change")]
    OtherTargets {
        /// The digest that it names.
        named: Digest,
        /// The digest of those in force.
        in_force: Digest,
    },
    /// The targets cannot be in force.
    #[error("the targets that it asks for: {0}")]
    BadTargets(String),
    /// The sources are not those that the signer saw.
    #[error("it changes the sources {named}, but {in_force} are in force; check again what it would change")]
    OtherSources {
        /// The digest that it names.
        named: Digest,
        /// The digest of those in force.
        in_force: Digest,
    },
    /// The sources cannot be in force.
    #[error("the sources that it asks for: {0}")]
    BadSources(String),
    /// The times are not those that the signer saw.
    #[error("it changes the times {named}, but {in_force} are in force; check again what it would change")]
    OtherTimes {
        /// The digest that it names.
        named: Digest,
        /// The digest of those in force.
        in_force: Digest,
    },
    /// The times cannot be in force.
    #[error("the times that it asks for: {0}")]
    BadTimes(String),
    /// The policies are in force.
    #[error("the policies that it asks for are in force")]
    NothingChanges,
    /// There is no signature to withdraw.
    #[error("this operator has signed for no policies that wait for more signatures")]
    NothingSigned,
}

impl OperatorRefusal {
    /// Its name in JSON, in the store and as a label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// Why an operator's word about a plan changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAwaited {
    /// The newest plan needs no approval, or there is no plan.
    #[error("no plan for it waits for approvals")]
    NoneNeeded,
    /// It is about another plan than the newest.
    #[error("the newest plan that asked for approvals is another one, {0}")]
    OtherPlan(Digest),
    /// Enough operators have approved it.
    #[error("the plan has all its approvals; `quorate stop --revoke` withdraws it")]
    Given,
    /// An operator has withdrawn it.
    #[error("an operator has rejected the plan")]
    Refused,
    /// The target was stopped after the plan was logged.
    #[error("the target was stopped after the plan was made: only its next plan may be applied")]
    Stopped,
    /// Other policies came into force after the plan was logged, or other limits of its target.
    #[error("the plan's policy, or the limits that it was made within, are no longer in force")]
    Outdated,
    /// It came too late.
    #[error("the time for approvals ended at {}", Utc(*.0))]
    TooLate(UnixMillis),
}

/// Why a root does not begin the next epoch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum RootRefusal {
    /// It does not follow the root in force, or too few owners have signed it.
    #[error("{0}")]
    NotVerified(String),
    /// Another root has ended the epoch.
    #[error("another root has ended this epoch: propose it again")]
    AlreadyEnded,
    /// Too few replicas run a program that can go on with it.
    #[error(
        "{got} replicas have accepted it, and {needed} must: hand it to all of them, and upgrade those that do not know it"
    )]
    TooFewAccept {
        /// How many have signed it.
        got: usize,
        /// A quorum.
        needed: usize,
    },
    /// Its epoch cannot go by such rules.
    #[error("it asks for rules {asked}, and here {least} to {newest} are possible")]
    Rules {
        /// Which.
        asked: u32,
        /// Those in force.
        least: u32,
        /// The newest that this program knows.
        newest: u32,
    },
    /// The next epoch could not begin without replicas that are new.
    #[error(
        "{stay} of its replicas take part already, and {needed} must, so that the next epoch can begin: change fewer at a time"
    )]
    TooFewStay {
        /// How many stay.
        stay: usize,
        /// The next committee's quorum.
        needed: usize,
    },
    /// What is in force does not go with it.
    #[error("{0}; change that first, with `quorate policy apply`")]
    InForce(String),
    /// An agent's key has another role in it.
    #[error("the key of an agent of target {0} has another role in it")]
    AgentKeyTaken(TargetId),
    /// It ends too soon.
    #[error("it is trusted until {} only: it must last for at least 24 more hours", Utc(*.0))]
    Expires(UnixMillis),
    /// States by rules 1 do not hold them.
    #[error(
        "an epoch by rules 1 cannot be followed by one with other parameters: leave window, series_limit and checkpoint_interval out of this \
         draft, and change them in the next"
    )]
    ParametersTooSoon,
    /// It is for a cluster that has lost its quorum, and this replica still takes part in the epoch before.
    #[error(
        "it goes on from the state of closed replicas, and this one has not closed epoch {0}: `quorate cluster close --help`"
    )]
    NotClosed(Epoch),
    /// It is a standby root that cannot wait.
    #[error("it cannot stand by: {0}")]
    Standby(&'static str),
}

impl RootRefusal {
    /// A standby root under rules 1.
    pub const STANDBY_TOO_SOON: Self =
        Self::Standby("that needs rules 2 in force; begin an epoch with them first");

    /// Its name in the store and as a label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// Why evidence changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum EvidenceRefusal {
    /// It is not evidence.
    #[error("{0}")]
    NotVerified(String),
    /// It is about the plan of a target, or the head of a shard, that the cluster does not have.
    #[error("it is about a target or shard that this cluster does not have: {0}")]
    UnknownSubject(Slot),
    /// The same offence is proven already.
    #[error("the same offence is proven already")]
    Duplicate,
    /// Enough offences of this kind are proven of the replica.
    #[error("{MAX_PROOFS} offences of this kind are proven of the replica already")]
    Enough,
}

impl EvidenceRefusal {
    /// Its name, as a label and in Postgres.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}
