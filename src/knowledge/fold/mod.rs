//! The fold: committed commands, one by one, become the replicated state. It is a pure, total function.
//!
//! It never reads a clock, a file or Postgres, knows of blocks only where they end, and derives no plans and, but for FOLD-D4, no findings.
//! Invariant: equal logs give equal states and state roots wherever blocks end, and equal changes but for heads (FOLD-H3).
//!
//! n is the committee's size, f its fault bound, quorum its quorum. A window's close is the first moment
//! after it. Two points in time decide about a window: it is *settled* at close + grace + settle, and *due*
//! at close + deadline; agreed time has passed a point when it is at or after it.
//!
//! # Commands
//!
//! - **FOLD-C1** Bytes that are not a command change nothing ([`Change::Malformed`]); what only later rules know is none.
//!   Any other command that is refused says why, and changes at most what the rules below name.
//! - **FOLD-C2** A report's or a tick's signature must verify under the key of the replica that it names, in the
//!   committee's domain with protocol 0; otherwise it changes nothing.
//! - **FOLD-C3** For a report, first its time is taken (FOLD-T1), then its body is checked: the body's digest must be
//!   the header's, its size and its number of series within their limits; then its window is (FOLD-W2 to FOLD-W5).
//! - **FOLD-C4** After every report and tick, windows are closed (FOLD-W6 to FOLD-W9).
//!
//! # Agreed time
//!
//! - **FOLD-T1** Of each replica, the largest time of a logged report or tick is kept. A report's time counts even
//!   when its body or its window is refused.
//! - **FOLD-T2** Agreed time is max(previous, min((f+1)-th largest, quorum-th largest + two windows)) over these
//!   times. While fewer than a quorum of replicas have one, there is no agreed time.
//!   The (f+1)-th largest was reached by an honest clock; the second bound keeps f+1 fast clocks from
//!   running away from the rest.
//! - **FOLD-T3** When agreed time moves, [`Change::TimeMoved`] is given, and heads follow from FOLD-H2.
//!
//! # Windows
//!
//! - **FOLD-W1** The first window is the one that contains the first agreed time. Windows close in order.
//! - **FOLD-W2** A report is refused when there is no agreed time yet, when its window is closed, or when agreed
//!   time has passed the window's due point: nobody reports windows past their deadline.
//! - **FOLD-W3** A report that was signed before its window's close is refused: nobody can have seen all of it.
//! - **FOLD-W4** A replica's second report on a window is refused, whatever it says.
//! - **FOLD-W5** Of each replica the newest 8 open windows are kept: a report on an older one is refused, and a
//!   newer one displaces the replica's oldest. There is no other limit ahead: after a long outage the first
//!   reports lie far ahead of agreed time, which only they can move.
//! - **FOLD-W6** A window with reports is final when (a) all n replicas' reports are logged; or (b) a quorum's
//!   are, and agreed time has passed its settled point; or (c) agreed time has passed its due point.
//! - **FOLD-W7** The newest final window closes, and before it, in order, every older window with reports. A
//!   window that closes is *confirmed* when a quorum's reports are logged, otherwise *unconfirmed*.
//! - **FOLD-W8** A range of windows without reports closes as one gap, just before the next window with reports
//!   closes, however long ago the range was due: it then is one finding, whatever agreed time did meanwhile.
//! - **FOLD-W9** Every closed window takes the next cycle number; so does a gap, which is not a cycle. A report
//!   whose replica missed samples counts for FOLD-W6 and FOLD-W7; for the merge see MERGE-1 and MERGE-9.
//! - **FOLD-W10** A replica submits a tick when some open window has a quorum of reports but not all, is settled
//!   by the replica's clock but not by agreed time, and the replica's own time is before it: the one in the state, and the
//!   newest that it has submitted, which consensus keeps until it is committed.
//!
//! # Readings
//!
//! For each policy's indicator, from the merged reports of a closed window (MERGE-1 to MERGE-7):
//!
//! - **FOLD-R1** A merged value is the reading `Fresh`; nothing to be said is `Unknown`.
//! - **FOLD-R2** "No samples" reads `Held` with the last value while its age, from that window's close to this
//!   one's, is at most 1.5 learned intervals and at most the longest hold; otherwise `NoSamples`.
//! - **FOLD-R3** The learned interval is the lower median of the newest 8 distances between successive windows
//!   with samples. A distance longer than the longest hold teaches nothing: it is an outage, not a cadence.
//!   Before the first distance the learned interval is 0, so that nothing is held and no absence is measured.
//!   Under rules 3, a window that awaits some of the series (MERGE-17) teaches the longest of the newest 4 distances. It teaches
//!   nothing while there are fewer, or one of them is an outage. Until then, and from the third value on, FOLD-R2 uses the
//!   longest of them that is no outage.
//! - **FOLD-R4** Only confirmed windows are remembered and teach. A gap, an unconfirmed or an `Unknown` window
//!   between two windows with samples makes their distance teach nothing.
//! - **FOLD-R5** Silence is counted from the last window with samples, or from the newest window since about which nothing is
//!   sure: a sample may have come where nobody saw it.
//! - **FOLD-R6** For a policy with `over`, the merged value is the sum of those of the windows in that span, from its series' first
//!   sample on. A window without samples adds nothing.
//! - **FOLD-R7** In a window about which nothing is sure, that sum is `Unknown`. Where the symptom is too few events, it stays so until
//!   a whole span was seen without such a window: the missing events may have come there. Where it is too many, the
//!   sum is a lower bound for as long (rules 3).
//! - **FOLD-R8** For a policy with `inactive`, an increase of zero is "no samples", and one that may be zero is `Unknown`.
//!
//! # Plans
//!
//! - **FOLD-P1** A `Certified` command is refused unless its certificate verifies in this epoch's committee, its
//!   target is in the genesis, and its policy in force.
//! - **FOLD-P2** It is refused as a duplicate when it is the target's newest logged plan, and as superseded unless
//!   its `prev` is that plan and its sequence number is above that plan's. From rules 2 on a duplicate is refused before
//!   anything else is looked at: busy replicas submit copies, and verifying these would make them busier.
//! - **FOLD-P3** It is refused as late when agreed time is more than the activation limit after its issue, or when
//!   there is no agreed time yet to compare with.
//! - **FOLD-P4** Otherwise it is logged, once: it is the target's newest plan, and its body is the next leaf of
//!   the log tree. A head follows (FOLD-H2). Its certificate is kept as it was ordered, because agents are served it;
//!   which quorum signed it changes nothing else.
//! - **FOLD-P5** Plans of the last hour of agreed time are remembered for each target, with their policies' names, and whether a
//!   receipt has said that they are in force.
//! - **FOLD-P6** It is refused when other targets are changing, and with its own they would be more than its policy or
//!   the cluster allows at once, unless it takes the target's last plan back or tells people something. A target is
//!   changing while its newest logged plan is applied and not judged (FOLD-E1), or may be applied and is not due yet:
//!   while a plan waits for approvals nothing changes, and whoever approves it decides. Plans of one cycle, and of the next
//!   before they are logged, are decided without each other: here they are counted.
//!
//! # Heads
//!
//! - **FOLD-H1** Targets, in their places, are cut into shards of 256.
//! - **FOLD-H2** A head is derived for every shard when agreed time enters a new slot (agreed time / slot length),
//!   and at once for the target's shard when a plan is logged or a stop or resume is accepted. Its number is
//!   one above the shard's last.
//! - **FOLD-H3** From rules 2 on, the number rises at once and the head is derived when the block ends, from the state then. So of
//!   a block's heads only each shard's newest exists, and is signed: agents ask for no other.
//! - **FOLD-H4** Under rules 3 a head carries `stale_after` and the digest of its shard's roster. Every shard gets a head when policies,
//!   targets, times or agents' keys change.
//!
//! # Receipts
//!
//! - **FOLD-A1** A receipt is refused unless its target is in the genesis, it is signed by exactly one key that is
//!   bound to the target (FOLD-O10) for this cluster, and the state it reports is of the target's kind.
//! - **FOLD-A2** It is refused unless it names one of the target's newest 16 logged plans.
//! - **FOLD-A3** Each is logged once. It is refused when its key's receipt for this target with its counter was logged, when the
//!   counter is more than 64 below the key's newest one, which is further than what is remembered, or when its very body is
//!   that of one of the newest 64 receipts of the target: an agent whose key was changed signs again what waits, and both
//!   keys may be bound.
//! - **FOLD-A4** Otherwise the target's state is what the agent saw afterwards, unless a receipt for a newer plan was logged
//!   before (an agent that was away tells late what another one has overtaken), or one of its own key with a larger counter
//!   (whoever orders commands may put the older one last). Such a late one is logged and changes nothing else.
//! - **FOLD-A5** When people were told of a policy's symptom, the target's track record of that policy holds since when
//!   that symptom lasted.
//!
//! # Observed states (rules 3)
//!
//! - **FOLD-S1** A state report is refused unless one key that is bound to one of its targets signed it, for this cluster, at most two
//!   minutes of agreed time ago. Observations of targets to which that key is not bound are ignored.
//! - **FOLD-S2** An observation is ignored if a receipt for a newer plan than it names is logged, or a later receipt or observation
//!   by the agents' clocks. Otherwise its state is the target's state. So is that of a receipt by which the agent changed nothing.
//! - **FOLD-S3** Another state than the known one is a manual change, unless it is the first that an agent reports, or the one that an
//!   unanswered plan asks for. It starts the target's cooldown, and the plan before it is not rolled back.
//! - **FOLD-S4** A target is paused by hand from a manual change to paused, or if it is declared or first observed as paused although its
//!   newest plan has not paused it, until its state changes again.
//! - **FOLD-S5** A manual change *undoes* a plan if it moves the target from that plan's state back towards the one before, within an
//!   hour. After three such plans, each within an hour of the one before, the target is contested and gets no plan until a resume.
//! - **FOLD-S6** Events are *answered* for a policy with `above` and `over` if their window began before the policy's newest plan was
//!   applied, before a manual change of its target, or before a switch that it has changed was changed again.
//! - **FOLD-S7** A plan that no agent answers counts as changing until it is withdrawn, if `changing_at_once` limits its policy or its
//!   target is unreadable. It is withdrawn after `verify_within` or four times `stale_after`, whichever is shorter: its mode is hold.
//!   It still counts for `stale_after`, because an agent may have the head before. If its agent was silent, it also counts until
//!   `verify.by`, because it may have been applied. A late receipt that says so makes it valid again, unless a stop came between.
//! - **FOLD-S8** After a withdrawal, or a receipt that says that the target failed, the target gets no plan for twice `stale_after`,
//!   doubled each time in a row, up to ten minutes. An observation that names a withdrawn plan and finds the state before it proves that
//!   it was not applied. It then counts for no limit, and a target whose agent was only silent backs off no longer.
//! - **FOLD-S9** A *setback* of a template is a target whose plan was judged worse, or undone before it was judged or within the
//!   policy's cooldown. A template halts when, within an hour, at least three targets had one, and at least a fifth of those that it changed.
//! - **FOLD-S10** An operator of a target's owner may resume it without a stop if it is contested, backs off, or is named by a halt. Any
//!   resume of the target ends all three. A halt also ends when its template changes, or all targets that it names are removed.
//! - **FOLD-S11** A plan that is applied more than two windows after it was logged counts for cooldowns and hourly budgets from then on.
//!
//! # What the metrics say of an agent's claim
//!
//! - **FOLD-D1** The newest values of the series that a pool or a number names to be seen by add up to its slots, or to
//!   the number. In a confirmed window in which each of them has samples, the target's newest receipt that tells its
//!   state is denied when that lies outside the sum's interval. Series that are named without their source tell it only
//!   where enough reports missed nothing (MERGE-2, MERGE-9).
//! - **FOLD-D2** A window that has them and does not deny the claim, and a receipt that tells another state, end what was
//!   denied. All other windows say nothing: what was so stays. A receipt that says the same again changes nothing of it.
//! - **FOLD-D3** A claim that was denied from one window's end to another's that is the target's cooldown later, and at least the
//!   longest hold of a reading, is contradicted: by then the series would have followed.
//! - **FOLD-D4** That is a finding in every window while it lasts, and the snapshot tells it of the target: nothing is planned
//!   on what such a claim says.
//!
//! # Operators
//!
//! - **FOLD-O1** An operator's request is refused unless exactly one operator of the root signed it, for this cluster
//!   and epoch, and it is well-formed.
//! - **FOLD-O2** Its counter must be above the newest of the operator's key. It is the newest from then on, even when
//!   a later rule refuses the request: what failed once can never be played again. The very same request in a
//!   second place of the log is refused by a name of its own, because it is sent to several replicas; of the newest one of
//!   each key it is known whether it took effect. It is refused,
//!   and its counter not taken, once agreed time is after its `expires_at`: otherwise a replica that withheld a resume
//!   could lift a later stop with it. Nor is it taken when it is more than 2^44 above the newest: otherwise
//!   one wrong number would leave the key no counter to go on with.
//! - **FOLD-O3** Its targets must be in the genesis. It takes effect for all the targets that it names, or for none;
//!   "all" means every target to a stop, and to a resume every one that the operator may resume, at least one.
//! - **FOLD-O4** Any operator may stop any target. Each operator's stop stands by itself: a target is stopped while any
//!   stop of it stands. A stop makes the target's mode at least hold, or revoked; stopping again never lessens.
//! - **FOLD-O5** An operator of the target's owner lifts all stops of the target, any other only its own; of these, those that
//!   its resume has seen. The resume names, for each operator whose stops are meant, the counter of the newest stop that
//!   its signer saw; a stop stays when its operator is not named or its own newest counter is above the named one: it
//!   came later. Counters rise along the log, so no replica can order a resume after a stop and lift it with it.
//! - **FOLD-O6** When the last stop is lifted the mode stays, for the newest plan was logged before: it is act again with
//!   the next logged plan (or waiting, by FOLD-G1), or at once when the target has none.
//! - **FOLD-O7** A certified plan is refused while its target is stopped, and after that when its sequence number is not
//!   above the cycle in which the last stop was lifted: it was decided before.
//! - **FOLD-O8** The snapshot names the stopped targets and who stopped them; nothing is planned for these.
//! - **FOLD-O9** After an accepted stop or resume, a head follows for every shard with one of its targets (FOLD-H2), though no
//!   mode may have changed; without agreed time, heads come with the first slot and show it.
//! - **FOLD-O10** An operator of the target's owner binds an agent's key: admissible, no replica's, operator's or owner's,
//!   and not bound to the target; at most 8 are bound to a target at a time and 256 ever. It may take the place of a
//!   bound key in the same step.
//! - **FOLD-O11** Such an operator unbinds a bound key, but not the target's last.
//! - **FOLD-O12** The agent's key in the genesis is the first that is bound. The counters of keys outlive their bindings,
//!   so that binding a key again makes no old receipt count.
//! - **FOLD-O13** A change of policies names the digest of those that its signer saw in force, and is refused when others are. It
//!   is refused, too, when the genesis with the policies that it asks for would not pass its check, when one asks for approvals that there are too
//!   few operators to give, or when they are those in force. Under rules 1 it can say nothing of parameters.
//! - **FOLD-O14** It is one operator's signature for these policies. It counts until agreed time is after its `expires_at`, until
//!   its operator withdraws it or signs for others, or until other policies are in force: then it was for something else. So
//!   no more signatures wait than there are operators, and a change that nobody signs any more is nowhere.
//! - **FOLD-O15** The policies are in force once operators of enough different owners have signed for the very same ones, in the
//!   same order: as many as the root's `owner_threshold`, because so many owners signed the root, and with it the first
//!   policies; and as many as must approve the plans of any policy in force, or they could take that policy away instead. Two operators of one owner count as one.
//! - **FOLD-O16** An operator withdraws its own signature, and nobody else's.
//! - **FOLD-O17** Under rules 2, the same request may give targets other limits, add new ones and remove some, give sources
//!   other owners, and change the times but for those that the parts of a replica are built from. It names the digest of what its signer saw in their places, too, and so does every signature: none stands for a
//!   step that its signer did not see. A target stays of its kind and its owner's, and its first agent is the same, until it was
//!   removed; a new one's owner has an operator, and its agent a key without another role.
//! - **FOLD-O18** Where more may be done with a target than before, or it is new or removed, operators of its owner must be among
//!   those who signed, beside the others that it takes; and so must those of the owners who lose or gain a source. A change by
//!   which only less may be done with targets, and which changes nothing else, needs an operator of each of these targets' owners
//!   and nobody else. While the policies stay, so do the signatures for others.
//! - **FOLD-O19** Under rules 2, one request binds a key to many targets, unbinds one, or both, each by FOLD-O10 and FOLD-O11. What
//!   is already as wanted is skipped, so the request can be repeated. If one target refuses, none changes.
//!
//! # Policies in force
//!
//! First they are those of the genesis, then those of the newest change that took effect (FOLD-O15). What is known by a policy or
//! by an indicator goes on with its equal, at whatever place that stands; a policy that differs in anything is another one.
//!
//! - **FOLD-F1** What is remembered of an indicator (FOLD-R2, FOLD-R3) stays while some policy reads it, and begins
//!   anew for a new one. Under rules 3, conditions that read one counter differently (MERGE-17, FOLD-R8) share nothing.
//! - **FOLD-F2** The detector of a policy goes on when name, indicator and condition are as they were (ANA-W7).
//! - **FOLD-F3** A plan whose policy is no longer in force is judged at once, as inconclusive. It stays logged, and agents may
//!   apply it: whoever does not want that stops the target.
//! - **FOLD-F4** The track record of such a policy is forgotten, what became of its advice, and that its plan failed:
//!   people have looked. Its plans still count for the limits of its target, and for those of a policy with its name
//!   (FOLD-P5).
//! - **FOLD-F5** A target keeps its place and its shard: new ones stand behind all others, sorted by name. Nothing is known of them
//!   yet, and they are planned for from the next window on.
//! - **FOLD-F6** When a target has other limits or goes into shadow, what was decided within the former ones is refused, and a plan that waits for approvals
//!   waits no more (FOLD-G7). What is applied or may be applied stays. The plan that a policy would take back is forgotten.
//! - **FOLD-F7** A target that was removed leaves its place empty: it has no line in heads and in snapshots, no policy may act on
//!   it, and no request, plan or receipt may name it. Under rules 2, if it is added again, it has its place back, nothing is known of
//!   it but its newest plan, and that is on hold, as after a stop (FOLD-O6, FOLD-O7).
//! - **FOLD-F8** From rules 3 on, new targets, sorted by name, first take the slots that earlier changes left empty, lowest first. A
//!   target that is added again gets its own slot if that is still empty. So slots are only appended when none is empty, however many
//!   names come and go. Shards are never dropped, so head numbers never restart.
//! - **FOLD-F9** From rules 3 on, an added target has no plan, even if its name had plans before. A plan is refused unless its
//!   sequence number is above the cycle in which the target was added (FOLD-O7), so it is above that of every earlier plan. Receipts
//!   for earlier plans are refused (FOLD-A2). A target that gets its own slot back keeps its keys' receipt counters (FOLD-O12), and
//!   only the key in the change is bound.
//!
//! # Epochs
//!
//! An epoch begins with the state in which the one before it ended (CONS-E3). Everything goes on: agreed time, windows, cycles,
//! heads, plans, orders and counters. But:
//!
//! - **FOLD-N1** Of the replicas' times (FOLD-T1), those of members who stay go on at their new places.
//! - **FOLD-N2** Reports on open windows are void, because they name the epoch before: whoever reported reports again.
//! - **FOLD-N3** A logged plan keeps its certificate, which the committee of its own epoch signed. One that was not logged in its epoch
//!   never is (FOLD-P1).
//! - **FOLD-N4** Proofs against replicas are dropped, because they verify only in their own epoch. Standing goes on (COND-G5).
//! - **FOLD-N5** Of whoever is no operator any more, or acts for another owner now, neither signatures for other policies nor approvals
//!   of a plan that still waits count. The stops stand.
//! - **FOLD-N6** A `Root` command ends the epoch with its block ([`Change::EpochEnded`]) when the root follows the one in force and as
//!   many owners of each as decide have signed it. It is refused when another one has ended the epoch; when those who stay are less
//!   than the next quorum, because then the next epoch could not begin without replicas that nobody has seen yet (a committee may
//!   always grow by one); when it brings newer rules, or ends an epoch of rules 1, and less than a quorum of replicas have signed it, too,
//!   by which they say that their programs can go on with it; when it ends within a day; when its rules are older than those in force; when a target or a source in force has no owner in it, or a policy too few operators to
//!   approve its plans; and when it gives a bound agent's key another role.
//!
//! - **FOLD-N7** The epoch goes by the root's rules. When they are others than before, detectors begin anew.
//! - **FOLD-N8** After a lost quorum the epoch begins with the newest state that is left, as its root says; such a root is never ordered. Cycles
//!   go on 2^32 above that state's, so that no new plan has the number of a lost one. Every target is on hold until an operator of its owner
//!   resumes it, because a stop may be among what was lost.
//! - **FOLD-N9** From rules 2 on, a root may bring another `window`, `series_limit` and `checkpoint_interval`. Windows of another length
//!   come with the usual times for it. The first of the new ones is the first that begins after all that is closed. What is remembered of a
//!   window counts for the new one in which it ended. Detectors begin anew.
//!
//! # Approvals
//!
//! - **FOLD-G1** A logged plan whose policy asks for approvals has the mode waiting until so many operators have
//!   approved it, each acting for another owner, one of them for the target's where the policy says so. With the last
//!   one the mode is act. A plan that takes another back needs none: it is the way back that was approved with that
//!   one.
//! - **FOLD-G2** An approval names the target and the plan's digest. It is refused, and says why, unless that plan is
//!   the target's newest and still waits; and once agreed time is past the end of the time for approvals, which is
//!   counted from the plan's issue.
//! - **FOLD-G3** It is refused when an operator who acts for the same owner has approved the plan before.
//! - **FOLD-G4** Any one operator may reject a plan that waits: it is never applied. A plan that can be applied no
//!   more, by FOLD-G4, FOLD-G5 or FOLD-G7, is judged at once, as inconclusive. Rests count from then, so that people
//!   are not asked again at once.
//! - **FOLD-G5** A stop ends the waiting, so that what is approved after it lifts nothing (FOLD-O6).
//! - **FOLD-G6** An approved plan is judged (FOLD-E1) so long after its last approval as its policy says, and against
//!   what was there then (FOLD-E3). One that was never approved was never applied, so it is inconclusive (FOLD-E2). A
//!   head follows as after a stop (FOLD-O9).
//! - **FOLD-G7** When its policy is no longer in force (FOLD-F3), a plan waits no more.
//!
//! # Effect
//!
//! - **FOLD-E1** A logged plan is judged once: with the first closed window that ends at or after the plan's
//!   `verify.by`, or, as inconclusive, when a newer plan for its target is logged before. While no agent has answered, it may still
//!   be applied, so it is not judged before it expires.
//! - **FOLD-E2** It is inconclusive unless the window is confirmed and a logged receipt says that the plan is
//!   applied (or that the target already was as desired), and no later one that it was taken back. A refusal takes
//!   nothing back, nor does a part of the change: another agent, or a later look, refused what is in force.
//! - **FOLD-E3** Then its policy's reading decides. Threshold: better when the whole interval is at `leave` or on its
//!   healthy side; worse when none of it is, and all of it is as far or farther out than all of the indicator's newest value
//!   was when the plan was logged; but not when the median had gone out at each of the three steps between the newest four
//!   values before that, and went on more slowly: load that grows has been met in part. Absence: better with samples, fresh or
//!   held, worse once the series is absent. Expression: better when its series alone show that it holds for no choice of points, and never worse,
//!   because what still holds may be weaker than it was. All else is
//!   inconclusive, which leaves it to people, and so is every plan by a capacity model, whose next recommendation is the
//!   judgement, and by a policy that says that its plans are judged by nothing. So is one since whose logging the indicator has no
//!   value: one that is held from before tells nothing of what followed.
//! - **FOLD-E4** Each target keeps a track record of each policy's plans for it. A plan that takes another back is judged and
//!   told like any, and stands in no record: it is not the policy's idea. If no agent applied it and the target is as it was, what
//!   it was to take back is the target's failed plan once more, for three such plans in a row, unless people have resumed the
//!   target since.
//! - **FOLD-E5** A plan that was judged worse is its target's failed plan until another is logged.
//! - **FOLD-E6** An operator's resume of a target forgets its failed plan, that policies failed in a row, and what was denied of
//!   its claim: people have looked.
//! - **FOLD-E7** What a policy in shadow advises is told to the fold by the control cycle that derives it, in the very
//!   command whose window it was derived from: that is the one thing of the state that no command says. Of each policy
//!   one advice stands; a newer one takes its place, and the older one is scored as unknown.
//! - **FOLD-E8** An advice is scored once, with the first closed window that ends at or after the `verify.by` of the plan that it
//!   advises, as FOLD-E3 judges plans: better is needless, worse is regretted, all else unknown. So it is when the target is no
//!   longer as it was, a plan for it was logged meanwhile, or its state is contradicted: then it was not left alone.
//! - **FOLD-E9** A plan that is a policy's fallback is inconclusive, and stands in no record: the policy was blind, and
//!   is not to blame for what it could not see.
//! - **FOLD-E10** A plan that is applied more than a window too late for the time that its policy gives it (its agent
//!   was away) is judged so long after the receipt that says so as the policy says; and against what was there then,
//!   where a threshold's value had gone farther out meanwhile: that was not its doing. Where it had come nearer, the
//!   plan may have done it before its agent said so.
//! - **FOLD-E11** Under rules 3 a pause by a policy that counts events is never worse: work that was running may still fail.
//!
//! # Evidence
//!
//! - **FOLD-V1** Evidence is refused unless its offender's own signatures prove it ([`crate::evidence`]). Rules 1 know none of a proposal
//!   that its signer had no right to make.
//! - **FOLD-V2** It is refused as a duplicate when an offence of the same kind and about the same thing is proven of the
//!   replica.
//! - **FOLD-V3** Of each replica and kind the first 4 are logged; more prove nothing more. Under rules 1 nothing follows from them but
//!   that the replica is named. From rules 2 on it is 4 for each offence, of which the newest are kept, and [`conduct`] says what follows.
//! - **FOLD-V4** It is refused when it is about the plan of a target or the advice of a policy that is not in the
//!   genesis, or the head of no shard. FOLD-V2 to FOLD-V4 are looked at before any signature is.
//! - **FOLD-V5** Evidence of a proposal on a false certificate names the signature that does not verify, the first one
//!   if it names none, and only that one is looked at besides the proposal's own: what proves nothing costs two
//!   signatures, whoever submits it and however often. Under rules 1 none is named, and all are looked at: up to three
//!   quorums.
//!
//! # What does not depend on the order of the log
//!
//! A window's reports decide what is merged, not their order. So a closed window's readings and series are
//! equal in every order of the commands in which the same reports are logged before it closes, after equal
//! earlier windows. Which reports those are, and the agreed time at which it closes, may depend on the
//! order: a report that is ordered after the window's closing is refused.
//!
//! [`Change::EpochEnded`]: crate::log::change::Change::EpochEnded
//! [`Change::Malformed`]: crate::log::change::Change::Malformed
//! [`Change::TimeMoved`]: crate::log::change::Change::TimeMoved

mod agreed_time;
mod approvals;
mod claim;
pub mod conduct;
mod effect;
mod next_root;
mod offences;
mod operations;
mod parties;
mod permit;
mod policies;
mod readings;
mod record;
mod restore_error;
mod roster;
mod selections;
mod setbacks;
mod spans;
mod state;
mod targets;
mod tracking;
mod windows;

#[cfg(test)]
mod tests;

pub use approvals::Consent;
pub use conduct::{Conduct, is_standby};
pub use next_root::{check_ordered, check_succession, judge_root};
pub use offences::{EvidenceLog, Proof, Proven};
pub use operations::{MAX_COUNTER_JUMP, Newest, Operations};
pub use parties::Parties;
pub use permit::{MAX_BOUND_KEYS, MAX_KEYS_EVER_BOUND, Permit, Stop};
pub use policies::{Adoption, PolicySignature, PolicySignatures, owners_needed, wanted_digest};
pub use restore_error::RestoreError;
pub use roster::roster;
pub use state::{Applied, MAX_REPORT_BODY_BYTES, State};
pub use tracking::Belief;
