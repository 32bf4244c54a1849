//! The fold: the replicated state machine. It applies committed commands, one at a time, to the replicated
//! state. It is a pure, total function.
//!
//! The fold never reads a clock, a file or Postgres, and it uses blocks only for their boundaries. It derives
//! no plans, and no findings except those of FOLD-D4.
//!
//! Invariant: equal logs produce equal states and state roots, wherever the block boundaries are. They also
//! produce equal changes, except for heads (FOLD-H3).
//!
//! In the rules below, n is the size of the committee and f is the number of faulty replicas that it
//! tolerates. A window's *close* is the first instant after the window. A window is *settled* at close +
//! grace + settle, and *due* at close + deadline. Agreed time has *passed* a point in time when it is at or
//! after that point.
//!
//! # Commands
//!
//! - **FOLD-C1** Bytes that do not decode as a command change nothing ([`Change::Malformed`]). A command that
//!   only a later rules version defines is also malformed. Any other refused command produces a reason, and
//!   changes only what the rules below specify.
//! - **FOLD-C2** The signature of a report or tick (a replica's signed clock reading) must verify with the
//!   key of the replica that it names, in the committee's domain with protocol 0. Otherwise the command
//!   changes nothing.
//! - **FOLD-C3** A report is processed in three steps. First its time is recorded (FOLD-T1). Then its body is
//!   checked: the digest must match the header, and the size and the number of series must be within their
//!   limits. The list of incomplete series does not count as a series. Then its window is checked (FOLD-W2 to
//!   FOLD-W5).
//! - **FOLD-C4** After every report and tick, the fold closes the windows that are ready (FOLD-W6 to
//!   FOLD-W9, FOLD-W12).
//!
//! # Agreed time
//!
//! - **FOLD-T1** For each replica, the fold stores the latest time of a logged report or tick. A report's
//!   time counts even if its body or its window is refused.
//! - **FOLD-T2** Agreed time is max(previous, min((f+1)-th largest, quorum-th largest + two windows)) over
//!   these times. There is no agreed time until a quorum of replicas has a stored time. At least one honest
//!   clock has reached the (f+1)-th largest time. The second bound prevents f+1 fast clocks from moving
//!   agreed time far ahead of the other clocks.
//! - **FOLD-T3** When agreed time advances, the fold emits [`Change::TimeMoved`] and derives heads according
//!   to FOLD-H2.
//!
//! # Windows
//!
//! - **FOLD-W1** The first window is the one that contains the first agreed time. Windows close in order.
//! - **FOLD-W2** A report is refused if there is no agreed time yet, if its window is closed, or if agreed
//!   time has passed the window's due point. Honest replicas do not report a window after its deadline.
//! - **FOLD-W3** A report that was signed before its window's close is refused, because it cannot cover the
//!   whole window.
//! - **FOLD-W4** A replica's second report on a window is refused, regardless of its content.
//! - **FOLD-W5** For each replica, the reports on the newest 8 open windows are kept. A report on an older
//!   window is refused, and a report on a newer window evicts the replica's oldest. There is no other limit
//!   on how far ahead a report may be: after a long outage the first reports are far ahead of agreed time,
//!   and only they can advance it.
//! - **FOLD-W6** A window with reports is final when (a) the reports of all n replicas are logged; or (b) the
//!   reports of a quorum are logged and agreed time has passed its settled point; or (c) agreed time has
//!   passed its due point; or (d) under rules 3, the reports of a quorum are logged and all other replicas
//!   are down (FOLD-W11).
//! - **FOLD-W7** The newest final window that does not wait (FOLD-W12) closes. Every older window with reports
//!   closes before it, in order. A closed window is *confirmed* if the reports of a quorum are logged, and
//!   *unconfirmed* otherwise.
//! - **FOLD-W8** A range of windows without reports closes as one gap, just before the next window with
//!   reports closes, however long ago the range was due. The gap therefore produces one finding, regardless
//!   of how agreed time advanced during it.
//! - **FOLD-W9** Every closed window gets the next cycle number. A gap also uses up a number, although it
//!   runs no cycle. A report from a replica that missed samples still counts for FOLD-W6 and FOLD-W7. See
//!   MERGE-1 and MERGE-9 for how it is merged.
//! - **FOLD-W10** A replica submits a tick when an open window has reports from a quorum but not from all
//!   replicas, the window is settled by the replica's clock but not by agreed time, and the replica's own
//!   time is still before the settled point. Its own time means both the time in the state and the newest
//!   time that it has submitted, which consensus keeps until it is committed.
//! - **FOLD-W11** A replica is *down* if its latest logged time (FOLD-T1) is more than the deadline plus one
//!   window before the end of the newest closed window. Late reports still record a replica's time, so a slow
//!   replica is down only if it lags so far that no window could accept its reports. The comparison uses a
//!   closed window and not agreed time, so the first window after an outage of the whole cluster waits for
//!   every replica. A replica without a logged time is not down. A replica that returns is awaited again once
//!   a report with a current time is logged, and may miss the windows that close before that. After
//!   consensus has stalled for longer than the deadline, the same applies to a replica whose queued reports are
//!   logged last.
//! - **FOLD-W12** Under rules 4, a window waits despite FOLD-W6(b) if it has fewer than 2f + 1 informed reports
//!   and pending reports could make up the difference. Newer windows wait with it. A report is *informed*
//!   unless it lists every series as incomplete, as it does for one lookback after a start, a stall or an
//!   overload. A report is *pending* if its replica has a logged time, is not down, and has reported neither
//!   this window nor a newer one. The wait ends at close + grace + three window lengths, or at the due point
//!   if that is earlier. Without this rule, one restart and one slow report would make a window unknown.
//!
//! # Readings
//!
//! Each policy's indicator gets a reading from the merged reports of a closed window (MERGE-1 to MERGE-7):
//!
//! - **FOLD-R1** A merged value gives the reading `Fresh`. An inconclusive merge gives `Unknown`.
//! - **FOLD-R2** A merge result of "no samples" gives `Held` with the last value, while the age of that value
//!   is at most 1.5 learned intervals and at most the longest hold. Otherwise it gives `NoSamples`. The age
//!   is measured from the close of the value's window to the close of the current window.
//! - **FOLD-R3** The learned interval is the lower median of the newest 8 distances between successive
//!   windows with samples. A distance longer than the longest hold is ignored, because it is an outage and
//!   not the export interval. Before the first distance the learned interval is 0, so no value is held and no
//!   absence is measured. Under rules 3, a window that still awaits some of the series (MERGE-17) contributes
//!   the longest of the newest 4 distances. It contributes nothing if there are fewer than 4, or if one of
//!   them is an outage. Until an interval is learned, and from the third value on, FOLD-R2 uses the longest
//!   of these distances that is not an outage.
//! - **FOLD-R4** Only the values of confirmed windows are stored and used for learning. The distance between
//!   two windows with samples is ignored if there is a gap, an unconfirmed window or an `Unknown` window
//!   between them.
//! - **FOLD-R5** Silence is measured from the last window with samples, or from the newest uncertain window
//!   after it. An *uncertain* window is a gap, an unconfirmed window or an `Unknown` window, and it may
//!   contain a sample that was not observed.
//! - **FOLD-R6** For a policy with `over`, the merged value is the sum of the values of the windows in that
//!   period, starting with the first sample of its series. A window without samples adds nothing.
//! - **FOLD-R7** In an uncertain window, that sum is `Unknown`. If the symptom is too few events, the sum
//!   stays `Unknown` until a whole period has passed without an uncertain window, because the missing events
//!   may have occurred in it. If the symptom is too many events, the sum is a lower bound for the same time
//!   (rules 3). So is a sum that already shows enough events (rules 4).
//! - **FOLD-R8** For a policy with `inactive`, an increase of zero counts as "no samples", and an increase
//!   that may be zero is `Unknown`.
//! - **FOLD-R9** Under rules 4, the reports carry values forward and state the export interval, which replaces FOLD-R2
//!   and FOLD-R3. A value without a new sample gives `Held`. For a policy that waits for silence, it does so only for
//!   1.5 export intervals. The sum of FOLD-R6 is a range, whose lower end has only the increases that start inside
//!   the period.
//! - **FOLD-R10** Under rules 4, a reading without samples states the interval in which silence is measured: the
//!   policy's own duration, or else the export interval. For `inactive`, the latter is raised to the median of the
//!   last three gaps between increases, and is unknown until there is one. Without an export interval, it is the
//!   longest of the last three gaps between values, and at least two thirds of the lookback. The same holds for
//!   `absent` if two of these gaps exceed the lookback, up to three times their median.
//!   When only senders without an interval are left, the last
//!   export interval is raised to two thirds of the lookback.
//! - **FOLD-R11** The reading of a policy with `failing` is the range of its failures since the last success. A failure
//!   counts 1.5 export intervals after its own export, when every sender has reported or is overdue. A success removes
//!   the failures that were exported before its period began, and makes the others only possible.
//! - **FOLD-R12** A success may be hidden in a gap: an unreported or unconfirmed window, a loss of samples, or an outage of
//!   a source that sent steadily. Failures that may precede it are only possible. One lookback later, the running totals of
//!   the same senders show the missed events, if any. They cannot for a sender that stops without a final export.
//! - **FOLD-R13** The count starts over when its switch is resumed or changed manually, and stays zero during a manual
//!   pause. It survives any change of policies that leaves its series and its target as they are. When a template is at the
//!   cap of PLAN-45 and one of its targets is resumed, the counts of those that run are lowered to one less than the threshold.
//!   Failures while the switch is unreadable are only possible, because an outage of the engine fails healthy jobs too.
//! - **FOLD-R14** Under rules 4, a mean or quantile should have a value if it last came from a gauge, or from a regularly exported
//!   histogram that has not been exported without new values since.
//! - **FOLD-R15** Under rules 4, an expression may compare an increase with that of a counter whose export interval
//!   is over 1.5 times as long. The increase is then a range, up to its value scaled to that interval.
//!
//! # Plans
//!
//! - **FOLD-P1** A `Certified` command is refused unless its certificate verifies against this epoch's
//!   committee, its target is in the genesis, and its policy is in effect. The fold relies on the honest signers
//!   to have checked that the policy acts on that target.
//! - **FOLD-P2** A plan is refused as a duplicate if it is the target's newest logged plan. It is refused as
//!   superseded unless its `prev` is that plan and its sequence number is higher than that plan's. Since
//!   rules 2, duplicates are refused before any other check, because busy replicas submit copies and
//!   verifying them would add more load.
//! - **FOLD-P3** A plan is refused as late if agreed time is more than the activation limit after its issue
//!   time, or if there is no agreed time yet.
//! - **FOLD-P4** Otherwise the plan is logged, exactly once. It becomes the target's newest plan, and its
//!   body becomes the next leaf of the log tree. A new head follows (FOLD-H2). The certificate is stored as
//!   it was ordered, because it is served to agents. The set of signers affects nothing else.
//! - **FOLD-P5** For each target, the fold stores the plans of the last hour of agreed time. Each entry has
//!   the name of the policy, and whether a receipt has reported the plan as applied.
//! - **FOLD-P6** A plan is refused if other targets are changing and its own target would bring the count
//!   above the concurrency limit of its policy or of the cluster. Rollbacks and notifications are exempt. A
//!   target is *changing* while its newest logged plan is applied but its effect is not yet evaluated
//!   (FOLD-E1), or may still be applied and is not yet due. A plan that waits for approvals does not count,
//!   because it changes nothing and the approvers make that decision. The fold enforces the limit because the
//!   plans of one cycle are decided independently of each other, as are plans of the next cycle that are
//!   decided before these are logged.
//!
//! # Heads
//!
//! - **FOLD-H1** Targets are divided by index into shards of 256.
//! - **FOLD-H2** A head is derived for every shard when agreed time enters a new slot (agreed time / slot
//!   length). A head is also derived immediately for a target's shard when a plan is logged or a stop or
//!   resume is accepted. Its number is one higher than that of the shard's previous head.
//! - **FOLD-H3** Since rules 2, the number is incremented immediately, but the head is derived from the state
//!   at the end of the block. A block therefore produces at most one head per shard to sign, the newest.
//!   Agents never request the others.
//! - **FOLD-H4** Under rules 3, a head carries `stale_after` and the digest of its shard's roster (the
//!   owners, agent keys and labels of its targets). Every shard gets a new head when policies, targets,
//!   timing parameters or agent keys change.
//!
//! # Receipts
//!
//! - **FOLD-A1** A receipt is refused unless its target is in the genesis, it is signed for this cluster by
//!   exactly one key that is bound to the target (FOLD-O10), and the state that it reports matches the
//!   target's kind.
//! - **FOLD-A2** A receipt is refused unless it names one of the target's newest 16 logged plans.
//! - **FOLD-A3** Each receipt is logged once. It is refused if a receipt with the same key, target and
//!   counter was logged, or if its counter is more than 64 below the key's newest counter, which is outside
//!   the replay window. It is also refused if its body equals that of one of the target's newest 64 receipts:
//!   after a key rotation an agent signs its queued receipts again, and both keys may be bound.
//! - **FOLD-A4** Otherwise the target's state becomes the state that the agent observed afterwards, unless
//!   the receipt is late. A receipt is late if a receipt for a newer plan was logged earlier (an agent that
//!   was down reports after another agent has applied a newer plan), or if a receipt with the same key and a
//!   higher counter was (the leader may order the older one last). A late receipt is logged and changes
//!   nothing else.
//! - **FOLD-A5** When a notification about a policy's symptom was delivered, the target's track record for
//!   that policy stores the time at which the symptom started.
//!
//! # Observed states (rules 3)
//!
//! - **FOLD-S1** A state report is refused unless it was signed for this cluster, at most two minutes of
//!   agreed time ago, by one key that is bound to one of its targets. Observations of targets to which that
//!   key is not bound are ignored.
//! - **FOLD-S2** An observation is ignored if a receipt is logged for a newer plan than the one that it
//!   names, or if a receipt or observation with a later agent timestamp is logged. Otherwise the observed
//!   state becomes the target's state. The state in a receipt for which the agent changed nothing is treated
//!   in the same way.
//! - **FOLD-S3** An observed state that differs from the stored state is a manual change, unless it is the
//!   first state that an agent reports or the desired state of an unanswered plan. A manual change starts the
//!   target's cooldown, and the preceding plan is not rolled back.
//! - **FOLD-S4** A target is manually paused after a manual change to paused, or if it is declared or first
//!   observed as paused although its newest plan did not pause it. This lasts until its state changes again.
//! - **FOLD-S5** A manual change *undoes* a plan if, within an hour, it moves the target from that plan's
//!   state back towards the previous state. After three undone plans, each within an hour of the previous
//!   one, the target is contested and gets no plan until it is resumed.
//! - **FOLD-S6** For a policy with `above` and `over`, events count as *answered* if their window started
//!   before the policy's newest plan was applied, before a manual change of its target, or before a switch
//!   that the policy changed was changed again.
//! - **FOLD-S7** A plan that no agent answers counts as changing until it is withdrawn, if `changing_at_once`
//!   limits its policy or its target is unreadable. It is withdrawn after `verify_within` or four times
//!   `stale_after`, whichever is shorter, and its mode becomes hold. It still counts for another
//!   `stale_after`, because an agent may hold the previous head. If its agent was silent, it also counts
//!   until `verify.by`, because it may have been applied. A late receipt that reports it as applied makes it
//!   valid again, unless the target was stopped in between.
//! - **FOLD-S8** After a withdrawal, or a receipt that reports that the target failed, the target backs off:
//!   it gets no plan for twice `stale_after`. The backoff doubles with each consecutive failure, up to ten
//!   minutes. An observation that names a withdrawn plan and finds the previous state proves that the plan
//!   was not applied. The plan then counts towards no limit, and the backoff ends if the agent was merely
//!   silent.
//! - **FOLD-S9** A template has a *setback* on a target if the target's plan was evaluated as worse, or was
//!   undone before it was evaluated or within the policy's cooldown. A template halts when, within an hour,
//!   it had setbacks on at least three targets and on at least a fifth of the targets that it changed.
//! - **FOLD-S10** An operator of a target's owner may resume a target that is not stopped if it is contested,
//!   is in backoff, or is named by a halt. Any resume of the target ends all three conditions. A halt also
//!   ends when its template changes, or when all targets that it names are removed. Under rules 4, a new `cooldown` or
//!   `verify_within` is no such change, because their defaults follow the targets.
//! - **FOLD-S11** If a plan is applied more than two windows after it was logged, cooldowns and hourly
//!   budgets count it from the time at which it was applied.
//!
//! # Checking an agent's claim against the metrics
//!
//! - **FOLD-D1** A target of kind pool or number can name series whose newest values add up to its slot count
//!   or number. The *claim* is the newest receipt that reports the target's state. A confirmed window in
//!   which each of these series has samples *disputes* the claim if the claimed value is outside the interval
//!   of the sum. Series that are named without a source are used only if enough reports missed no samples
//!   (MERGE-2, MERGE-9).
//! - **FOLD-D2** A dispute ends with a window that has these series and agrees with the claim, or with a
//!   receipt that reports a different state. Any other window leaves the dispute unchanged, and so does a
//!   receipt that reports the same state again.
//! - **FOLD-D3** A claim is *contradicted* when it has been disputed for at least the target's cooldown and
//!   at least the longest hold of a reading, measured between window ends. By then the series would have
//!   caught up.
//! - **FOLD-D4** A contradicted claim produces a finding in every window while it lasts, and the snapshot
//!   marks the target. No plan is based on such a claim.
//!
//! # Operators
//!
//! - **FOLD-O1** An operator's request is refused unless it is well-formed and is signed, for this cluster
//!   and epoch, by exactly one operator in the root.
//! - **FOLD-O2** The request's counter must be higher than the newest counter of the operator's key. It then
//!   becomes the newest counter, even if a later rule refuses the request, so a failed request can never be
//!   replayed. A second copy of the same request in the log has its own refusal reason, because requests are
//!   sent to several replicas. For each key, the state records whether its newest request took effect. A
//!   request is refused without consuming its counter if agreed time is after its `expires_at`; otherwise a
//!   replica that withheld a resume could use it to lift a later stop. The counter is also not consumed if it
//!   is more than 2^44 above the newest; otherwise one wrong number could exhaust the key's counters.
//! - **FOLD-O3** The request's targets must be in the genesis. It takes effect for all targets that it names,
//!   or for none. In a stop, "all" means every target. In a resume, it means every target that the operator
//!   may resume, and there must be at least one.
//! - **FOLD-O4** Any operator may stop any target. The stops of different operators are independent, and a
//!   target is stopped while any of them is active. A stop raises the target's mode to at least hold, or to
//!   revoked. Another stop never lowers the mode.
//! - **FOLD-O5** An operator of the target's owner can lift all stops of the target. Any other operator can
//!   lift only their own. A resume lifts only the stops that its signer has seen: for each operator whose
//!   stops it lifts, it names the counter of the newest stop seen. A stop remains if its operator is not
//!   named, or if its newest counter is higher than the named one, which means that it came later. Counters
//!   increase along the log, so a replica cannot lift a stop by ordering an earlier resume after it.
//! - **FOLD-O6** Lifting the last stop does not change the mode, because the newest plan was logged before
//!   the resume. The mode returns to act with the next logged plan (or becomes waiting, by FOLD-G1). If the
//!   target has no plan, it returns to act immediately.
//! - **FOLD-O7** A certified plan is refused while its target is stopped. After a resume, a plan is refused
//!   unless its sequence number is higher than the cycle in which the last stop was lifted, because it would
//!   have been decided before the resume.
//! - **FOLD-O8** The snapshot lists the stopped targets and the operators who stopped them. No plans are made
//!   for these targets.
//! - **FOLD-O9** After an accepted stop or resume, every shard that contains one of its targets gets a new
//!   head (FOLD-H2), even if no mode changed. If there is no agreed time yet, the heads of the first slot
//!   show the result.
//! - **FOLD-O10** An operator of the target's owner can bind an agent key to the target. The key must be a
//!   valid public key, must not belong to a replica, operator or owner, and must not already be bound to the
//!   target. A target can have at most 8 bound keys at a time, and 256 in total. The new key may replace a
//!   bound key in the same request.
//! - **FOLD-O11** An operator of the target's owner can unbind a bound key, unless it is the target's last
//!   one.
//! - **FOLD-O12** The first bound key is the agent key in the genesis. A key's counter is kept after the key
//!   is unbound, so binding it again does not allow old receipts to be replayed.
//! - **FOLD-O13** A policy change names the digest of the policies that its signer saw in effect, and is
//!   refused if the current policies differ. It is also refused if the genesis would be invalid with the
//!   requested policies, if a policy requires more approvals than the operators can give, or if the requested
//!   policies equal the current ones. Under rules 1 it cannot change parameters.
//! - **FOLD-O14** The request is one operator's signature for the requested policies. The signature counts
//!   until agreed time is after its `expires_at`, until the operator withdraws it or signs a different
//!   change, or until the policies in effect change, which makes it obsolete. So there is at most one pending
//!   signature per operator, and a change without signatures leaves nothing in the state.
//! - **FOLD-O15** The policies take effect once operators of enough different owners have signed identical
//!   policies in the same order. The number of owners must reach the root's `owner_threshold`, because that
//!   many owners signed the root and with it the initial policies. It must also reach the number of approvals
//!   that any current policy requires, because fewer owners could otherwise bypass the approvals by removing
//!   that policy. Two operators of the same owner count as one.
//! - **FOLD-O16** An operator can withdraw only their own signature.
//! - **FOLD-O17** Under rules 2, the same request can also change the limits of targets, add and remove
//!   targets, change the owners of sources, and change the timing parameters, except those from which a
//!   replica's components are built. The request names the digest of the values that it replaces, and every
//!   signature covers that digest, so no signature counts for a change that its signer did not see. A target
//!   keeps its kind, owner and first agent until it is removed. A new target's owner must have an operator,
//!   and its agent key must have no other role.
//! - **FOLD-O18** If a change relaxes a target's limits, or adds or removes a target, the required signers
//!   must include an operator of that target's owner. They must also include operators of the owners that
//!   lose or gain a source. A change that only tightens the limits of targets, and changes nothing else,
//!   needs only an operator of each affected owner. If a change leaves the policies unchanged, the signatures
//!   for other changes remain valid.
//! - **FOLD-O19** Under rules 2, one request can bind a key to many targets, unbind a key from them, or both.
//!   FOLD-O10 and FOLD-O11 apply to each target. Targets that are already in the requested state are skipped,
//!   so the request can be repeated. If the request is refused for one target, no target changes.
//! - **FOLD-O20** Under rules 3, a request is refused if the operator's scope does not include its kind, or a
//!   target that it names. Its counter is not consumed.
//! - **FOLD-O21** "All targets" in a stop or a resume means all targets in the operator's scope.
//! - **FOLD-O22** Under rules 3, an operator's key is suspended by a request that is signed with that key or
//!   with its owner's key. Such a request needs no scope, and its epoch, counter and expiry are ignored.
//! - **FOLD-O23** A suspension is permanent, also in later epochs. The key's pending approvals, policy
//!   signatures and votes are dropped, and its requests are refused. Its stops stay.
//! - **FOLD-O24** Under rules 3, a root or a policy change is refused if a target would be left without an
//!   operator of its owner who is not suspended and may stop and resume it. A policy change and a recovery root
//!   are exempt for a target that already has none. A standby root is checked as if no key were suspended.
//! - **FOLD-O25** Under rules 3, a request's signature may cover the digest of its body instead of the body.
//! - **FOLD-O26** Under rules 3, a stop can have a reason and a duration. If an operator stops a target again,
//!   the later end applies, and a stop without a duration has no end. The duration starts at the agreed time, or
//!   five minutes before the request's expiry if that is later.
//! - **FOLD-O27** When a window closes, each stop whose end has passed is removed. Other operators' stops stay.
//!   Unlike a resume, this clears no failures.
//! - **FOLD-O28** A request to relearn needs the right to resume its targets, and a policy must scale each of them.
//!   Analysis applies it (ANA-L6).
//! - **FOLD-O29** Under rules 4, a removed target's stops are kept under its name. They can be lifted, end in time,
//!   and return with the target. A change is refused if more than 1,024 removed targets would be stopped.
//! - **FOLD-O30** Under rules 4, a resume, an approval, a proposal, and a request to end a hold, enable a proposer,
//!   relearn or bind a key wait until f + 1 replicas have signed a time at which the request was in the log and had not
//!   expired. It is then checked and applied. Such a time may exceed the expiry by a window and its grace, as agreed
//!   time lags by that much. Waiting requests are dropped at the end of their epoch.
//!
//! # Authority (rules 4)
//!
//! These rules replace the changes of the mode in FOLD-O4, FOLD-O6, FOLD-S7, FOLD-F3, FOLD-F6, FOLD-K2, FOLD-Q6 and
//! FOLD-G1 to FOLD-G7, and the inference in FOLD-S4.
//!
//! - **FOLD-U1** The newest plan may be applied if it has its approvals, has not expired and was never withdrawn. It is
//!   withdrawn when its target is stopped or in shadow mode, the change or its way back is outside the target's limits,
//!   its policy is no longer in effect, it is rejected or stays unanswered (FOLD-S7), a calendar forbids it, an
//!   approver may no longer approve it, or its proposal needs more approvals or may no longer be proposed. A rollback
//!   needs no way back, calendar, approver or author. A plan is also withdrawn by a manual change after its receipt, and
//!   before its receipt if its policy's count of failures (FOLD-R11) falls below the threshold.
//!   A gauge that has cleared withdraws a plan that lacks approvals, or has had no receipt for a minute.
//! - **FOLD-U2** A change may be undone unless its target is stopped, the target or the policy is in shadow mode, or
//!   the way back is outside the target's limits. A stop delays a rollback, and the other two cancel it.
//! - **FOLD-U3** The mode of a stopped target is that of its strongest stop. Otherwise it is act if the newest plan may
//!   be applied. If not, it is hold if a plan with `on_stale = "rollback"` may be in force and may not be undone, act
//!   if the newest plan has a receipt and has expired, and else waiting.
//! - **FOLD-U4** These answers are derived again after every command that can change them. A changed mode starts a
//!   head. A withdrawal lasts until the next plan.
//! - **FOLD-U5** A pause belongs to the author of a plan whose receipt shows that the agent paused the target. Every
//!   other pause, and one that an operator proposed, is a manual pause. One that follows a failed plan to pause, before
//!   that plan expires, pages as under FOLD-N12. The rollback of a resume gives a plan's pause back to its author.
//!
//! # Patterns (rules 4)
//!
//! - **FOLD-M1** A pattern is part of the policies. Its owner must sign a change that adds, changes or removes it, or
//!   that adds a row which it covers. A change is validated and identified without members and removed targets, so a
//!   change of members voids no signature. A name belongs to the longest pattern that it starts with. Patterns of
//!   different owners may be nested only if the broader one excepts the other.
//! - **FOLD-M2** A configuration is valid only if its members, instances and series would fit their limits with every
//!   pattern full. A template counts for each pattern that it could overlap.
//! - **FOLD-M3** An object list counts if a key of its pattern signed it, it is dated within two minutes of agreed time,
//!   and it is later than that key's previous list. It replaces that list. Its agent is then *live* for two minutes.
//! - **FOLD-M4** A new object joins if the pattern covers its name, no target has that name, it is valid for the pattern
//!   and for every template that covers it, and the pattern is not full. Otherwise the reason is kept with the list.
//! - **FOLD-M5** A member is retired when each live agent's lists have missed it for five minutes without a break. A list
//!   with an error, or from an engine without any objects, misses nothing. A member stays while a halt names it or a
//!   hold has time left. From the first such lists on, its policies' plans are withdrawn, and they make no others.
//!   While no live agent can list the engine, the newest complete list decides this.
//! - **FOLD-M6** Members change in batches, after an object list or before a report. Batches are at least 30 s apart, and
//!   at least a quarter of `deadline` plus `window`. A batch takes effect like a change of targets (FOLD-F1 to FOLD-F9).
//! - **FOLD-M7** A retired member's stops are kept (FOLD-O29). Its sizes, recent plans, records and restraints are
//!   remembered for a day, for up to 1,024 members of each pattern. If there is no capacity to keep something that still
//!   restrains a member, it is not retired yet.
//! - **FOLD-M8** A member has the agent keys of its pattern, which requests name by its stand-in. A stop of all targets,
//!   and the hold after a recovery, also apply to later members, and to later rows that a pattern covers.
//!   Every new row and pattern inherits a stop of all targets, until its time ends or its operator has no stop left.
//!   The limits on changing targets (FOLD-P6) and the halts
//!   of templates (FOLD-S9) apply separately to the listed targets and to each pattern's members.
//! - **FOLD-M9** After a signed change, each target without a row is a member of the pattern that now covers it, if it
//!   has that pattern's owner and would join it with its first state. Otherwise it is removed. A new row replaces a
//!   member, whose kind and owner it must keep. In both cases the target keeps its plans and stops.
//! - **FOLD-M10** A new row or pattern is refused if its first key was unbound and is now bound to nothing. The last 256
//!   such keys are remembered after their target or pattern is removed.
//!
//! # Proposals (rules 3)
//!
//! - **FOLD-Q1** A proposal is accepted from an operator whose scope allows it, or from a proposer that is not
//!   disabled and stays within its grant and hourly budget. A proposer's key can sign no other request.
//! - **FOLD-Q2** It is refused if it assumes another state than the target's, exceeds the target's bounds or step,
//!   or could not become a plan now because of a stop, freeze, hold, cooldown, backoff, budget or the blast radius.
//!   If its proposer or target is in shadow mode, it is only recorded.
//! - **FOLD-Q3** It needs the configured number of approvals from operators other than its author. If an operator
//!   of another owner may approve it, only other owners count, once each. The target's owner must be the
//!   author's owner or an approver's, unless a proposer's grant asks for no approvals.
//! - **FOLD-Q4** Until it has a plan, it is checked again after every window and operator request. It is refused
//!   if it is rejected, passes its deadline, or breaks a limit that waiting does not lift.
//! - **FOLD-Q5** Its plan is logged only while it is approved, and needs no further approvals.
//! - **FOLD-Q6** A plan without a receipt is withdrawn if it expires, or if its author may no longer propose it.
//!   If the agent applied it anyway, the late receipt starts the hold.
//! - **FOLD-Q7** A hold starts when the plan is applied. When it ends, a rollback restores the earlier state, with
//!   up to three attempts. Any other change to the target ends the hold without a rollback, and so does a pause that
//!   the agent finds already in place. Under rules 4, attempts are unlimited, and such a pause gets its hold if another
//!   agent reports that it made it.
//! - **FOLD-Q8** A proposal that names a finding is evaluated by that policy's symptom (FOLD-E3, FOLD-E8), and the
//!   result counts for its proposer, not for the policy. If the symptom is no better, the change is rolled back,
//!   unless it is a pause or, under rules 4, added capacity. Under rules 4, a goal or a capacity model counts as
//!   having a finding only while it recommends a larger pool.
//! - **FOLD-Q9** Any operator who may stop targets can disable a proposer. Only that operator can enable it again,
//!   or any other once that operator's key is suspended, has left the root or may not resume targets.
//! - **FOLD-Q10** Each author has at most 64 unfinished proposals, and its newest 16 finished ones are kept.
//! - **FOLD-Q11** Under rules 4, an operator can disable or enable a proposer only if their scope includes one of its
//!   targets. To undo another operator's request, the scope must include all of them, and the operator must act for
//!   the owner of one. A proposal is refused if another with the same digest is kept.
//!
//! # Calendars (rules 3)
//!
//! - **FOLD-K1** A policy whose condition is a calendar reads 1 if the window's end is in the calendar, and 0 if
//!   it is not. The reading is unknown if the time zone's offsets have run out.
//! - **FOLD-K2** When a window closes, a frozen target's plan is withdrawn if it has no receipt and has not expired.
//!   So is a plan outside its policy's schedule. This covers calendars that were added after the plan. Rollbacks are
//!   exempt, and notifications are never frozen.
//!
//! # Policies in effect
//!
//! The policies in effect are initially those of the genesis, and later those of the newest adopted change
//! (FOLD-O15). State that belongs to a policy or an indicator carries over to an identical one, even if its
//! index changes. A policy that differs in any way counts as a different policy.
//!
//! - **FOLD-F1** An indicator's history (FOLD-R2, FOLD-R3) is kept while any policy reads the indicator. A
//!   new indicator starts with an empty history. Under rules 3, conditions that read the same counter in
//!   different ways (MERGE-17, FOLD-R8) have separate histories.
//! - **FOLD-F2** A policy's detector keeps its state if the name, indicator and condition are unchanged
//!   (ANA-W7).
//! - **FOLD-F3** A plan whose policy is no longer in effect is immediately evaluated as inconclusive. It
//!   stays logged, and agents may still apply it. To prevent that, stop the target.
//! - **FOLD-F4** The track record, the advice scores and the failed plan of such a policy are cleared,
//!   because operators have reviewed it. Its plans still count towards the limits of its target, and towards
//!   those of a policy with the same name (FOLD-P5). Under rules 4, an applied plan is still evaluated and rolled back
//!   if only `cooldown` or `verify_within` has changed.
//! - **FOLD-F5** A target keeps its index and its shard. New targets are appended, sorted by name. They start
//!   with an empty record, and can get plans from the next window on.
//! - **FOLD-F6** When a target's limits change or it enters shadow mode, plans that were decided under the
//!   previous limits are refused, and a plan that waits for approvals stops waiting (FOLD-G7). A plan that is
//!   applied or may be applied is not affected. A failed plan that was due to be rolled back is cleared.
//! - **FOLD-F7** A removed target leaves its slot empty. It does not appear in heads or snapshots, no policy
//!   may act on it, and no request, plan or receipt may name it. Under rules 2, a target that is added again
//!   gets its previous slot. Only its newest plan is kept, and that plan is on hold, as after a stop
//!   (FOLD-O6, FOLD-O7).
//! - **FOLD-F8** Since rules 3, new targets, sorted by name, first fill the slots that earlier changes left
//!   empty, starting with the lowest. A target that is added again gets its previous slot if that is still
//!   empty. Slots are therefore appended only when none is empty, however many targets are added and removed.
//!   Shards are never dropped, so head numbers never restart.
//! - **FOLD-F9** Since rules 3, an added target has no plan, even if a target with the same name had plans
//!   before. A plan is refused unless its sequence number is higher than the cycle in which the target was
//!   added (FOLD-O7), so it is higher than that of every earlier plan. Receipts for earlier plans are refused
//!   (FOLD-A2). A target that gets its previous slot keeps the receipt counters of its keys (FOLD-O12), but
//!   only the key named in the change is bound. Under rules 4, a row that a plan had paused is remembered as long as a
//!   member (FOLD-M7). If it returns paused, it pages as under FOLD-N12.
//!
//! # Epochs
//!
//! An epoch starts with the final state of the previous epoch (CONS-E3). Agreed time, windows, cycles, heads,
//! plans, operator decisions and counters all carry over, with these adjustments:
//!
//! - **FOLD-N1** The stored times (FOLD-T1) of the replicas that remain in the committee move to their new
//!   indexes.
//! - **FOLD-N2** Reports on open windows are discarded, because they name the previous epoch. Their replicas
//!   submit them again.
//! - **FOLD-N3** A logged plan keeps the certificate that the committee of its own epoch signed. A plan that
//!   was not logged in its epoch can never be logged (FOLD-P1).
//! - **FOLD-N4** Proofs against replicas are dropped, because they verify only in their own epoch. Standing
//!   carries over (COND-G5).
//! - **FOLD-N5** If an operator was removed or now acts for a different owner, their signatures for policy
//!   changes and their approvals of waiting plans no longer count. Their stops remain active. If an operator
//!   gets a different, limited scope, their signatures, approvals and votes are dropped.
//! - **FOLD-N6** A `Root` command ends the epoch at the end of its block ([`Change::EpochEnded`]) if the root
//!   succeeds the current root and has the owner signatures that each of the two roots requires. It is
//!   refused in these cases:
//!   - Another root has already ended the epoch.
//!   - Fewer current replicas remain than the next quorum, so the next epoch could not start without replicas
//!     that have never participated. A committee may always grow by one.
//!   - The root introduces newer rules or ends an epoch under rules 1, and fewer than a quorum of replicas
//!     have also signed it. A replica's signature confirms that its program version supports the root.
//!   - The root expires within a day.
//!   - Its rules are older than the current rules.
//!   - It lacks the owner of a current target or source, or has too few operators to approve the plans of a
//!     current policy.
//!   - It assigns another role to a bound agent key.
//! - **FOLD-N7** The epoch uses the rules version that its root names. If the version changes, detectors are
//!   reset. Under rules 4, a threshold or an expression that is firing keeps firing.
//! - **FOLD-N8** After a lost quorum, the epoch starts from the newest surviving state, which the recovery
//!   root identifies. Such a root is never ordered. Cycle numbers continue 2^32 above that state's, so that
//!   no new plan reuses the number of a lost plan. Every target is on hold until an operator of its owner
//!   resumes it, because a stop may have been lost.
//! - **FOLD-N9** Since rules 2, a root may change `window`, `series_limit` and `checkpoint_interval`. A new
//!   window length comes with the default timing parameters for that length. The first new window is the
//!   first that starts after all closed windows. Data stored for an old window is assigned to the new window
//!   in which the old one ended. Detectors are reset as in FOLD-N7.
//! - **FOLD-N10** A move to rules 4 changes what readings mean. So learned intervals are forgotten, except those of
//!   silent series, no plan is evaluated as worse than values from before the move,
//!   and counted events are dated at the start of their windows.
//! - **FOLD-N11** At a move to rules 4, a plan that is on hold stays withdrawn. A pause that is not manual is
//!   attributed to the newest plan if that is a pause, and else to the last applied one. A policy is identified by its
//!   name, because it may have been edited. If the newest plan is not applied, the recent ones from the last applied
//!   one on are assumed to roll back when stale. If that one is no longer known, then until the next receipt a plan that may
//!   not be applied puts the target on hold.
//! - **FOLD-N12** Under rules 4, a recovery makes the state of each running switch unknown. If it is next observed as
//!   paused, a lost plan may have paused it. That pause counts as manual, but pages like a policy's until it ends.
//!   A timed pause that is over during the recovery's stop is not rolled back, because that may have happened already.
//!
//! # Approvals
//!
//! - **FOLD-G1** If a logged plan's policy requires approvals, the plan's mode is waiting until that many
//!   operators have approved it. They must act for different owners, and one of them must act for the
//!   target's owner if the policy requires that. The last approval sets the mode to act. A rollback needs no
//!   approvals, because it was approved together with the plan that it reverts.
//! - **FOLD-G2** An approval names the target and the plan's digest. It is refused, with a reason, unless
//!   that plan is the target's newest plan and is still waiting. It is also refused once agreed time is past
//!   the approval deadline, which is measured from the plan's issue time.
//! - **FOLD-G3** An approval is refused if an operator of the same owner has already approved the plan.
//! - **FOLD-G4** Any single operator may reject a waiting plan, and it is then never applied. A plan that can
//!   no longer be applied because of FOLD-G4, FOLD-G5 or FOLD-G7 is immediately evaluated as inconclusive.
//!   Cooldowns start at that time, so that operators are not immediately asked again.
//! - **FOLD-G5** A stop cancels the wait for approvals, so that a later approval cannot override the stop
//!   (FOLD-O6).
//! - **FOLD-G6** For an approved plan, the policy's verification period (FOLD-E1) starts with the last
//!   approval, and the baseline is the indicator's values at that time (FOLD-E3). A plan that was never
//!   approved was never applied, so it is inconclusive (FOLD-E2). A new head follows, as after a stop
//!   (FOLD-O9).
//! - **FOLD-G7** A plan stops waiting for approvals when its policy is no longer in effect (FOLD-F3).
//!
//! # Effect
//!
//! - **FOLD-E1** A logged plan's effect is evaluated once, with the first closed window that ends at or after
//!   the plan's `verify.by`. If a newer plan for its target is logged first, the effect is inconclusive. A
//!   plan that no agent has answered may still be applied, so it is not evaluated before it expires.
//! - **FOLD-E2** The plan is inconclusive unless the window is confirmed, a logged receipt reports that the
//!   plan was applied (or that the target was already in the desired state), and no later receipt reports
//!   that it was rolled back. A refusal or a partial change does not count as a rollback: it means that
//!   another agent, or a later attempt, refused a plan that is already applied.
//! - **FOLD-E3** Otherwise the reading of the plan's policy decides the result:
//!   - Threshold: the result is better if the whole interval is at `leave` or on its healthy side. It is
//!     worse if no part of the interval is, and the whole interval is at least as unhealthy as the whole of
//!     the indicator's newest value when the plan was logged. However, it is not worse if the median had
//!     worsened at each of the three steps between the newest four values before the plan, and then worsened
//!     more slowly: the plan has partly absorbed a growing load.
//!   - Absence: the result is better if there are fresh or held samples, and worse once the series is absent.
//!   - Expression: the result is better if its series alone show that the expression is false for every
//!     choice of points. It is never worse, because a symptom that persists may have become weaker.
//!   - Everything else is inconclusive and is left to operators. This includes every plan from a capacity
//!     model, whose next recommendation serves as the evaluation, and every plan from a policy that turns
//!     evaluation off. It also includes a plan whose indicator has had no new value since the plan was
//!     logged, because a held value does not show the plan's effect.
//! - **FOLD-E4** Each target keeps a track record of each policy's plans. A rollback is evaluated and
//!   reported like any other plan, but is not counted in a track record, because the policy did not choose
//!   it. If no agent applied a rollback and the target is unchanged, the plan that it was to revert becomes
//!   the target's failed plan again. This allows up to three consecutive rollbacks, and does not happen if an
//!   operator has resumed the target since. Under rules 4, only rollbacks that an agent has refused count.
//! - **FOLD-E5** A plan that was evaluated as worse is its target's failed plan until another plan is logged.
//! - **FOLD-E6** Resuming a target clears its failed plan, the consecutive-failure counts of its policies,
//!   and any dispute of its claim, because an operator has reviewed the target.
//! - **FOLD-E7** The control cycle passes the *advice* of a policy in shadow mode (the plan that it would
//!   have made) to the fold, during the command that closed the window from which the advice was derived. It
//!   is the only part of the state that does not come from a command. Each policy has at most one outstanding
//!   advice. Newer advice replaces it, and the older advice is scored as unknown.
//! - **FOLD-E8** Advice is scored once, with the first closed window that ends at or after the `verify.by` of
//!   the advised plan. It is evaluated like a plan (FOLD-E3): better is scored as needless, worse as
//!   regretted, and everything else as unknown. The score is also unknown if the target's state has changed,
//!   a plan for it was logged in the meantime, or its state is contradicted, because the target was then not
//!   left unchanged.
//! - **FOLD-E9** A fallback plan is inconclusive and is not counted in a track record, because its policy had
//!   no data to act on.
//! - **FOLD-E10** If a plan is applied more than one window too late for its policy's verification period
//!   (because its agent was down), the period restarts with the receipt that reports it as applied. If a
//!   threshold's value has worsened in the meantime, the values at that time become the baseline, because the
//!   plan did not cause the change. If the value has improved, the baseline is kept, because the plan may
//!   have taken effect before its agent reported it.
//! - **FOLD-E11** Under rules 3, a pause by a policy that counts events is never evaluated as worse, because
//!   work that was already running may still fail.
//! - **FOLD-E12** Under rules 3, an applied plan of a capacity model or a goal that added workers gets the verdict
//!   of analysis (ANA-L3) as its effect. It is inconclusive if another plan follows first, or after 30 minutes. It
//!   is never rolled back, and causes no backoff.
//! - **FOLD-E13** Under rules 4, a threshold's baseline follows a worsening value for one export interval after the
//!   plan, less one window, and the plan is not evaluated as worse in that time.
//! - **FOLD-E14** Under rules 4, a policy's pause is inconclusive, and a resume neither undoes it (FOLD-S5) nor is a
//!   setback, unless the policy has `if_worse = "resume"`. Nor is a worse result a setback if added capacity is kept.
//!   A policy's resume is always inconclusive.
//!
//! # Evidence
//!
//! - **FOLD-V1** Evidence is refused unless the offender's own signatures prove the offence
//!   ([`crate::evidence`]). Rules 1 do not accept evidence of a proposal that its signer was not entitled to
//!   make.
//! - **FOLD-V2** Evidence is refused as a duplicate if an offence of the same kind and with the same subject
//!   is already proven against the replica.
//! - **FOLD-V3** For each replica and kind, the first 4 proofs are logged. More would prove nothing new.
//!   Under rules 1 their only consequence is that the replica is named. Since rules 2 the limit is 4 per
//!   offence, the newest proofs are kept, and [`conduct`] defines the consequences.
//! - **FOLD-V4** Evidence is refused if it concerns a plan for a target that is not in the genesis, advice
//!   from a policy that is not in the genesis, or a head of a shard that does not exist. FOLD-V2 to FOLD-V4
//!   are checked before any signature is verified.
//! - **FOLD-V5** Evidence of a proposal with an invalid certificate names the signature that fails to verify.
//!   The default is the first signature. Only that signature and the proposal's own are verified, so each
//!   submission of invalid evidence costs two signature checks, regardless of its sender. Under rules 1 no
//!   signature is named and all are verified, which can be up to three quorums.
//!
//! # Independence from the order of the log
//!
//! The merged result depends on the set of a window's reports, not on their order. A closed window's readings
//! and series are therefore the same for every order of commands in which the same reports are logged before
//! it closes, given the same earlier windows. The order can affect which reports those are, and the agreed
//! time at which the window closes, because a report that is ordered after the window has closed is refused.
//!
//! [`Change::EpochEnded`]: crate::log::change::FoldChange::EpochEnded
//! [`Change::Malformed`]: crate::log::change::FoldChange::Malformed
//! [`Change::TimeMoved`]: crate::log::change::FoldChange::TimeMoved

mod agreed_time;
mod approvals;
mod authority;
mod claim;
pub mod conduct;
mod effect;
mod epoch_context;
mod gain;
mod inventory;
mod membership;
mod next_root;
mod offences;
mod operations;
mod policies;
mod proposal_book;
mod provenance;
mod readings;
mod record;
mod removed_stops;
mod restore_error;
mod rights;
mod roster;
mod selections;
mod setbacks;
mod sliding_counts;
mod state;
mod streak;
mod streaks;
mod target_controls;
mod targets;
mod tracking;
mod waiting;
mod windows;

#[cfg(test)]
mod tests;

pub use approvals::PlanApprovals;
pub use authority::{ApplyObstacle, UndoObstacle, Withdrawal};
pub use conduct::{ConductState, contains_standby_root};
pub use epoch_context::EpochContext;
pub use inventory::{AgentList, Inventory, RETIRE_AFTER};
pub use membership::preview_members;
pub use next_root::{check_root_may_be_ordered, check_succession, verify_next_root};
pub use offences::{EvidenceLog, EvidenceLogEntry, ProvenOffence};
pub use operations::{MAX_COUNTER_JUMP, NewestOperatorRequest, OperatorState};
pub use policies::{
    PolicyAdoption, PolicySignature, PolicySignatures, owners_needed_to_change, owners_of_affected_patterns,
    requested_change_digest, required_owner_count,
};
pub use proposal_book::{ProposalBook, ProposerRecord};
pub use readings::ValueOrigin;
pub use removed_stops::RemovedTarget;
pub use restore_error::RestoreError;
pub use roster::build_roster;
pub use state::{AppliedChanges, MAX_REPORT_BODY_BYTES, ReplicatedState};
pub use target_controls::{MAX_BOUND_KEYS, MAX_KEYS_EVER_BOUND, OperatorStop, StopDetails, TargetControls};
pub use targets::VerifiedPlans;
pub use tracking::TargetView;
