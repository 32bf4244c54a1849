//! The reasons for which the fold refuses a committed command. They are returned to the sender and appear in
//! logs, metrics and Postgres.

use strum::IntoStaticStr;

use crate::evidence::{MAX_PROOFS_PER_KIND, StatementSlot};
use quorate_types::{Digest, Epoch, KeyError, KeyId, TargetId, UnixMillis, Utc};

#[derive(Clone, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PlanRefusal {
    /// The certificate does not verify.
    NotCertified(String),
    /// The plan's target is not configured.
    UnknownTarget,
    /// The policy named in the plan is not one of the current policies.
    UnknownPolicy,
    /// The plan's predecessor, which its `prev` field names, is no longer the target's newest logged plan.
    Superseded,
    /// The plan was committed too late: more than the maximum allowed delay (the activation limit) has passed
    /// since it was issued.
    Late,
    /// The same plan is already logged.
    Duplicate,
    /// An operator has stopped the target.
    Stopped,
    /// The plan was derived before the target was resumed.
    BeforeResume,
    /// Too many other targets are being changed at the same time.
    TooManyChanging,
    /// The target's limits have changed since the plan was derived.
    OtherLimits,
}

impl PlanRefusal {
    /// Returns the name used in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// The reason that a replica's report or signed clock reading was refused. A refused command may still
/// advance agreed time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ReportRefusal {
    /// The replica is not in the committee or its signature does not verify.
    BadSignature,
    /// The body does not match the digest in the header, or has too many series.
    BadBody,
    /// The window is already closed, or is too far in the past or future.
    OutsideOpenWindows,
    /// The replica has already reported this window.
    Duplicate,
}

impl ReportRefusal {
    /// Returns the name used in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ReceiptRefusal {
    /// The receipt is malformed, or its signature does not verify.
    NotVerified(String),
    /// The signing key is not bound to the target.
    UnboundKey(KeyId),
    /// The receipt's target is not configured.
    UnknownTarget,
    /// No such plan was logged for the target.
    UnknownPlan,
    /// The receipt is already logged, or its counter is too far below the key's newest counter to rule out a
    /// replay.
    Replayed,
}

impl ReceiptRefusal {
    /// Returns the name used in JSON, in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum OperatorRefusal {
    /// A request about a proposal or a proposer is not allowed.
    #[error("{0}")]
    Proposal(Box<crate::proposal::ProposalRefusal>),
    /// The operator voted for an action on replicas, such as a quarantine, that cannot be applied in the
    /// current state.
    #[error("{0}")]
    Motion(String),
    /// The request is malformed, or is not signed for this cluster and epoch by an operator in the root.
    #[error("{0}")]
    NotVerified(String),
    /// Agreed time has passed the request's expiry time.
    #[error("the request expired at {}; sign it again if you still want it", Utc(*.0))]
    Expired(UnixMillis),
    #[error("the same request was already committed{}", if *took_effect { ", and took effect" } else { ", and was refused" })]
    Duplicate { took_effect: bool },
    /// The request's counter is not greater than the last counter of the operator's key. Clients recognize
    /// this refusal by matching `its counter ` and ` is not above ` in the message, so those words must not
    /// change.
    #[error(
        "its counter {got} is not above {last}, the last counter used by this operator's key, so the \
         request is outdated; if you still want it, sign it again with a larger counter (--counter)"
    )]
    OldCounter { got: u64, last: u64 },
    /// The request's counter is so large that too few values would remain for later requests.
    #[error(
        "its counter {got} is above {most}, the largest allowed after the last counter of this \
         operator's key: sign the request with a smaller counter (--counter)"
    )]
    CounterAhead { got: u64, most: u64 },
    /// The request names a target that is not configured.
    #[error("there is no target {0}")]
    UnknownTarget(TargetId),
    #[error("target {0} is not stopped")]
    NotStopped(TargetId),
    /// An operator stopped the target again, and the resume request covers only earlier stops.
    #[error(
        "target {target} was stopped by {operator} after the stops that this resume request would \
             lift; review who has stopped the target, then resume it again"
    )]
    StoppedLater { target: TargetId, operator: String },
    #[error("there is no stopped target that operator {0} may resume")]
    NothingToResume(String),
    #[error("operator {operator} acts for {acts_for}, but target {target} belongs to {owner}{also}")]
    NotPermitted {
        operator: String,
        acts_for: String,
        target: TargetId,
        owner: String,
        /// A hint about which operators are permitted to perform the action. It is appended to the error
        /// message and may be empty.
        also: &'static str,
    },
    #[error("the agent's key is invalid: {0}")]
    BadKey(KeyError),
    #[error(
        "the agent's key belongs to a replica, an operator or an owner; generate a separate key for the \
         agent"
    )]
    KeyTaken,
    #[error("the key with keyid {0} is already bound to the target")]
    AlreadyBound(KeyId),
    #[error("no key with keyid {0} is bound to the target")]
    NotBound(KeyId),
    #[error("cannot unbind the target's only agent key; bind another key first, or replace this one")]
    LastKey,
    #[error("target {target}: {why}")]
    NotAwaited { target: TargetId, why: ApprovalRefusal },
    #[error(
        "{by} has already approved the plan on behalf of {owner}; the remaining approvals must come \
             from operators of other owners"
    )]
    OwnerHasApproved { by: String, owner: String },
    /// The target has reached its limit of agent keys.
    #[error("{most} keys {when} to the target; no more are allowed")]
    TooManyKeys {
        most: usize,
        /// A phrase that specifies whether the limit is on currently bound keys or on all keys ever bound.
        when: &'static str,
    },
    #[error(
        "the request is based on policies {named}, but the current policies are {in_force}; review the \
         change and sign it again"
    )]
    OtherPolicies { named: Digest, in_force: Digest },
    #[error("the requested policies are invalid: {0}")]
    BadPolicies(String),
    #[error(
        "the request is based on targets {named}, but the current targets are {in_force}; review the \
         change and sign it again"
    )]
    OtherTargets { named: Digest, in_force: Digest },
    #[error("the requested targets are invalid: {0}")]
    BadTargets(String),
    #[error(
        "the request is based on sources {named}, but the current sources are {in_force}; review the \
         change and sign it again"
    )]
    OtherSources { named: Digest, in_force: Digest },
    #[error("the requested sources are invalid: {0}")]
    BadSources(String),
    #[error(
        "the request is based on timing parameters {named}, but the current ones are {in_force}; review \
         the change and sign it again"
    )]
    OtherTimes { named: Digest, in_force: Digest },
    #[error("the requested timing parameters are invalid: {0}")]
    BadTimes(String),
    /// The requested policies are identical to the current ones.
    #[error("the requested policies are already in effect")]
    NothingChanges,
    #[error("this operator has not signed any pending policy change")]
    NothingSigned,
    #[error("the scope of operator {operator} does not include {what}; it allows: {scope}")]
    OutOfScope {
        operator: String,
        /// The kind of request or the target that is not allowed.
        what: String,
        scope: String,
    },
    #[error("the key of operator {0} is suspended; the owners can add a new key with the next root")]
    Suspended(String),
    #[error("key {0} is not an operator's key in this epoch")]
    NotAnOperator(KeyId),
    #[error("only the key of {operator} itself, or the owner key of {owner}, can suspend it")]
    MayNotSuspend { operator: String, owner: String },
    #[error("nothing is learned about {0}, because no goal or capacity model scales it")]
    NotScaled(TargetId),
}

impl OperatorRefusal {
    /// Returns the name used in JSON, in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// The reason that a plan cannot be approved or rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApprovalRefusal {
    #[error("no plan is awaiting approval")]
    NoneNeeded,
    #[error("the request names the wrong plan: the newest plan that needed approval is {0}")]
    OtherPlan(Digest),
    #[error("the plan is already fully approved; use `quorate stop --revoke` to withdraw it")]
    Given,
    #[error("an operator has rejected the plan")]
    Refused,
    #[error(
        "the target was stopped after the plan was made, so the plan can no longer be approved; only a \
         later plan may be applied"
    )]
    Stopped,
    #[error("the plan was withdrawn after a change to its policy, its target or a calendar")]
    Outdated,
    #[error("the approval deadline passed at {}", Utc(*.0))]
    TooLate(UnixMillis),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum RootRefusal {
    /// The root does not succeed the current root, or too few owners have signed it.
    #[error("{0}")]
    NotVerified(String),
    #[error("another root has already ended this epoch: propose the change again")]
    AlreadyEnded,
    /// Too few replicas have confirmed that their program version supports the root.
    #[error(
        "only {got} replicas have accepted the root, but {needed} must: send it to all replicas, and \
         upgrade those that do not support it"
    )]
    TooFewAccept {
        got: usize,
        /// The number of signatures required, which is a quorum.
        needed: usize,
    },
    /// The root requests a rules version that is older than the current one or is not supported.
    #[error("the root requests rules {asked}, but only rules {least} to {newest} are allowed here")]
    Rules {
        asked: u32,
        least: u32,
        /// The newest rules version that this program supports.
        newest: u32,
    },
    /// The next epoch could not reach a quorum without its new replicas.
    #[error(
        "only {stay} of the root's replicas are in the current committee, but the next epoch needs \
             {needed} current replicas to start: change fewer replicas at a time"
    )]
    TooFewStay { stay: usize, needed: usize },
    #[error("{0}; change the current policies, targets or sources first, with `quorate policy apply`")]
    InForce(String),
    #[error("the root lists an agent key of target {0} as a replica, owner or operator key")]
    AgentKeyTaken(TargetId),
    #[error("the root expires at {}: it must remain valid for at least 24 more hours", Utc(*.0))]
    Expires(UnixMillis),
    /// The root changes cluster parameters, such as the window length, which is not possible while the
    /// current epoch uses rules version 1.
    #[error(
        "parameters cannot change while the current epoch uses rules 1: leave window, series_limit and \
         checkpoint_interval out of this draft, and change them in the next one"
    )]
    ParametersTooSoon,
    /// The root restarts the cluster after a lost quorum, but this replica has not closed the previous epoch
    /// with `quorate cluster close`.
    #[error(
        "this root recovers from a lost quorum, which requires closing the old epoch first, but this \
             replica has not closed epoch {0}: see `quorate cluster close --help`"
    )]
    NotClosed(Epoch),
    /// The root is signed in advance for a protocol switch (a standby root), but cannot be queued.
    #[error("the root cannot be queued for a later protocol switch: {0}")]
    Standby(&'static str),
}

impl RootRefusal {
    /// The refusal for a standby root (signed in advance for a protocol switch) under rules 1, which do not
    /// support such roots.
    pub const STANDBY_TOO_SOON: Self = Self::Standby(
        "standby roots (roots signed in advance) require rules 2; start an epoch with rules 2 first",
    );

    /// Returns the name used in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum EvidenceRefusal {
    #[error("{0}")]
    NotVerified(String),
    #[error("the evidence is about a target or shard that does not exist in this cluster: {0}")]
    UnknownSubject(StatementSlot),
    #[error("the same offence has already been proven")]
    Duplicate,
    #[error(
        "{MAX_PROOFS_PER_KIND} offences of this kind have already been proven against the replica, which is the \
         maximum that is recorded"
    )]
    Enough,
}

impl EvidenceRefusal {
    /// Returns the name used in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}
