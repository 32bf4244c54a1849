//! The reasons for which the fold refuses a committed command. They are returned to the sender and appear in
//! logs, metrics and Postgres.

use strum::IntoStaticStr;

use crate::evidence::{MAX_PROOFS_PER_KIND, StatementSlot};
use quorate_types::{Digest, Epoch, KeyError, KeyId, TargetId, UnixMillis, Utc};

/// The reason that a certified plan was refused.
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

/// The reason that a receipt was refused.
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

/// The reason that an operator's request was refused.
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
    /// The same request was already committed.
    #[error("the same request was already committed{}", if *took_effect { ", and took effect" } else { ", and was refused" })]
    Duplicate {
        /// Whether the earlier request took effect.
        took_effect: bool,
    },
    /// The request's counter is not greater than the last counter of the operator's key. Clients recognize
    /// this refusal by matching `its counter ` and ` is not above ` in the message, so those words must not
    /// change.
    #[error(
        "its counter {got} is not above {last}, the last counter used by this operator's key, so the \
         request is outdated; if you still want it, sign it again with a larger counter (--counter)"
    )]
    OldCounter {
        /// The request's counter.
        got: u64,
        /// The last counter used by the operator's key.
        last: u64,
    },
    /// The request's counter is so large that too few values would remain for later requests.
    #[error(
        "its counter {got} is above {most}, the largest allowed after the last counter of this \
         operator's key: sign the request with a smaller counter (--counter)"
    )]
    CounterAhead {
        /// The request's counter.
        got: u64,
        /// The largest counter that is currently accepted.
        most: u64,
    },
    /// The request names a target that is not configured.
    #[error("there is no target {0}")]
    UnknownTarget(TargetId),
    /// The target is not stopped.
    #[error("target {0} is not stopped")]
    NotStopped(TargetId),
    /// An operator stopped the target again, and the resume request covers only earlier stops.
    #[error(
        "target {target} was stopped by {operator} after the stops that this resume request would \
             lift; review who has stopped the target, then resume it again"
    )]
    StoppedLater {
        /// The stopped target.
        target: TargetId,
        /// The operator who issued the newer stop.
        operator: String,
    },
    /// There is no stopped target that the operator may resume.
    #[error("there is no stopped target that operator {0} may resume")]
    NothingToResume(String),
    /// The operator is not permitted to perform this action on the target.
    #[error("operator {operator} acts for {acts_for}, but target {target} belongs to {owner}{also}")]
    NotPermitted {
        /// The operator's name.
        operator: String,
        /// The owner that the operator acts for.
        acts_for: String,
        /// The target of the request.
        target: TargetId,
        /// The target's owner.
        owner: String,
        /// A hint about which operators are permitted to perform the action. It is appended to the error
        /// message and may be empty.
        also: &'static str,
    },
    /// The agent's key is not a valid public key.
    #[error("the agent's key is invalid: {0}")]
    BadKey(KeyError),
    /// The agent's key is already used by a replica, an operator or an owner.
    #[error(
        "the agent's key belongs to a replica, an operator or an owner; generate a separate key for the \
         agent"
    )]
    KeyTaken,
    /// The key is already bound to the target.
    #[error("the key with keyid {0} is already bound to the target")]
    AlreadyBound(KeyId),
    /// The key is not bound to the target.
    #[error("no key with keyid {0} is bound to the target")]
    NotBound(KeyId),
    /// The key cannot be unbound because it is the target's only agent key.
    #[error("cannot unbind the target's only agent key; bind another key first, or replace this one")]
    LastKey,
    /// The plan is not awaiting approval.
    #[error("target {target}: {why}")]
    NotAwaited {
        /// The plan's target.
        target: TargetId,
        /// The reason that the plan is not awaiting approval.
        why: ApprovalRefusal,
    },
    /// An operator of the same owner has already approved the plan.
    #[error(
        "{by} has already approved the plan on behalf of {owner}; the remaining approvals must come \
             from operators of other owners"
    )]
    OwnerHasApproved {
        /// The operator who already approved the plan.
        by: String,
        /// The owner that the approving operator acts for.
        owner: String,
    },
    /// The target has reached its limit of agent keys.
    #[error("{most} keys {when} to the target; no more are allowed")]
    TooManyKeys {
        /// The maximum number of keys.
        most: usize,
        /// A phrase that specifies whether the limit is on currently bound keys or on all keys ever bound.
        when: &'static str,
    },
    /// The request is based on policies that are no longer current.
    #[error(
        "the request is based on policies {named}, but the current policies are {in_force}; review the \
         change and sign it again"
    )]
    OtherPolicies {
        /// The digest of the policies that the request is based on.
        named: Digest,
        /// The digest of the current policies.
        in_force: Digest,
    },
    /// The requested policies are invalid.
    #[error("the requested policies are invalid: {0}")]
    BadPolicies(String),
    /// The request is based on targets that have since changed.
    #[error(
        "the request is based on targets {named}, but the current targets are {in_force}; review the \
         change and sign it again"
    )]
    OtherTargets {
        /// The digest of the targets that the request is based on.
        named: Digest,
        /// The digest of the current targets.
        in_force: Digest,
    },
    /// The requested targets are invalid.
    #[error("the requested targets are invalid: {0}")]
    BadTargets(String),
    /// The request is based on sources that have since changed.
    #[error(
        "the request is based on sources {named}, but the current sources are {in_force}; review the \
         change and sign it again"
    )]
    OtherSources {
        /// The digest of the sources that the request is based on.
        named: Digest,
        /// The digest of the current sources.
        in_force: Digest,
    },
    /// The requested sources are invalid.
    #[error("the requested sources are invalid: {0}")]
    BadSources(String),
    /// The request is based on timing parameters that have since changed.
    #[error(
        "the request is based on timing parameters {named}, but the current ones are {in_force}; review \
         the change and sign it again"
    )]
    OtherTimes {
        /// The digest of the timing parameters that the request is based on.
        named: Digest,
        /// The digest of the current timing parameters.
        in_force: Digest,
    },
    /// The requested timing parameters are invalid.
    #[error("the requested timing parameters are invalid: {0}")]
    BadTimes(String),
    /// The requested policies are identical to the current ones.
    #[error("the requested policies are already in effect")]
    NothingChanges,
    /// The operator has no pending signature to withdraw.
    #[error("this operator has not signed any pending policy change")]
    NothingSigned,
    /// The operator's scope does not allow the request.
    #[error("the scope of operator {operator} does not include {what}; it allows: {scope}")]
    OutOfScope {
        /// The operator's name.
        operator: String,
        /// The kind of request or the target that is not allowed.
        what: String,
        /// A description of the operator's scope.
        scope: String,
    },
    /// The operator's key is suspended.
    #[error("the key of operator {0} is suspended; the owners can add a new key with the next root")]
    Suspended(String),
    /// The key to suspend is not in the root.
    #[error("key {0} is not an operator's key in this epoch")]
    NotAnOperator(KeyId),
    /// The signer may not suspend this key.
    #[error("only the key of {operator} itself, or the owner key of {owner}, can suspend it")]
    MayNotSuspend {
        /// The name of the operator to suspend.
        operator: String,
        /// That operator's owner.
        owner: String,
    },
    /// The target is not a pool that a goal or a capacity model sizes.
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
    /// The newest plan needs no approval, or there is no plan.
    #[error("no plan is awaiting approval")]
    NoneNeeded,
    /// The request names a plan other than the newest one.
    #[error("the request names the wrong plan: the newest plan that needed approval is {0}")]
    OtherPlan(Digest),
    /// Enough operators have already approved the plan.
    #[error("the plan is already fully approved; use `quorate stop --revoke` to withdraw it")]
    Given,
    /// An operator has already rejected the plan.
    #[error("an operator has rejected the plan")]
    Refused,
    /// The target was stopped after the plan was logged.
    #[error(
        "the target was stopped after the plan was made, so the plan can no longer be approved; only a \
         later plan may be applied"
    )]
    Stopped,
    /// The policies or the target's limits changed after the plan was logged.
    #[error("the plan's policy or its target's limits have changed since the plan was made")]
    Outdated,
    /// The approval deadline has passed.
    #[error("the approval deadline passed at {}", Utc(*.0))]
    TooLate(UnixMillis),
}

/// The reason that a root for the next epoch was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum RootRefusal {
    /// The root does not succeed the current root, or too few owners have signed it.
    #[error("{0}")]
    NotVerified(String),
    /// Another root has already ended the epoch.
    #[error("another root has already ended this epoch: propose the change again")]
    AlreadyEnded,
    /// Too few replicas have confirmed that their program version supports the root.
    #[error(
        "only {got} replicas have accepted the root, but {needed} must: send it to all replicas, and \
         upgrade those that do not support it"
    )]
    TooFewAccept {
        /// The number of replicas that have signed the root.
        got: usize,
        /// The number of signatures required, which is a quorum.
        needed: usize,
    },
    /// The root requests a rules version that is older than the current one or is not supported.
    #[error("the root requests rules {asked}, but only rules {least} to {newest} are allowed here")]
    Rules {
        /// The rules version that the root requests.
        asked: u32,
        /// The current rules version.
        least: u32,
        /// The newest rules version that this program supports.
        newest: u32,
    },
    /// The next epoch could not reach a quorum without its new replicas.
    #[error(
        "only {stay} of the root's replicas are in the current committee, but the next epoch needs \
             {needed} current replicas to start: change fewer replicas at a time"
    )]
    TooFewStay {
        /// The number of current replicas that remain in the next committee.
        stay: usize,
        /// The quorum size of the next committee.
        needed: usize,
    },
    /// The root is incompatible with the current policies, targets or sources.
    #[error("{0}; change the current policies, targets or sources first, with `quorate policy apply`")]
    InForce(String),
    /// The root lists an agent's key as a replica, owner or operator key.
    #[error("the root lists an agent key of target {0} as a replica, owner or operator key")]
    AgentKeyTaken(TargetId),
    /// The root expires within 24 hours.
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

/// The reason that evidence was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum EvidenceRefusal {
    /// The evidence failed verification.
    #[error("{0}")]
    NotVerified(String),
    /// The evidence is about a target or shard that does not exist in the cluster.
    #[error("the evidence is about a target or shard that does not exist in this cluster: {0}")]
    UnknownSubject(StatementSlot),
    /// The same offence has already been proven.
    #[error("the same offence has already been proven")]
    Duplicate,
    /// The limit of proofs of this kind against the replica has been reached.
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
