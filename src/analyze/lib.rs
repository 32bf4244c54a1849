//! Analysis: evaluates each policy's condition against the closed windows and produces findings.
//!
//! Analysis is a pure, replicated computation. Every replica feeds it the same closed windows in the same
//! order and holds the same state. It proposes no changes; planning does that. It reads only the states of
//! the pools that it sizes and of their brakes.
//! Invariant: a [`Threshold`] or [`Absence`] finding holds for every value in the merged interval, so f
//! replicas alone can neither fabricate a finding nor hide one that all other replicas observe.
//!
//! [`Threshold`]: quorate_documents::finding::Symptom::Threshold
//! [`Absence`]: quorate_documents::finding::Symptom::Absence
//!
//! The detectors in [`series`] process the samples of one series. A policy's condition feeds them the values
//! of closed windows.
//!
//! # Rules
//!
//! A *held* value is the last value of a series, repeated in a window that has no new samples. A *gap* is a
//! run of windows that no replica reported. "Rules 2" and "rules 3" name the version of the decision logic
//! that introduced a behaviour.
//!
//! For every window:
//!
//! - **ANA-W1** Each policy has one detector, which processes each closed window once, in window order.
//! - **ANA-W2** Findings are level-triggered. A symptom is reported in every window in which it is active,
//!   and `since` is the agreed time at which it started. A symptom that has ended produces no finding.
//! - **ANA-W3** A window that closed unconfirmed produces a finding about the control loop itself. Any
//!   symptom in its readings is reported as `Unconfirmed`. No detector learns from such a window.
//! - **ANA-W4** In a confirmed window, a reading with too few reports produces an `Unconfirmed` finding for
//!   its policy. So does a reading that is missing from the window.
//! - **ANA-W5** After a gap, or a window that a detector cannot learn from, a symptom that has not yet
//!   reached its hold time starts over, because the whole hold time must be observed. A symptom that has
//!   reached it stays active.
//! - **ANA-W6** If a policy's indicator counts events (an increase), the analyzer remembers the newest
//!   `Threshold` finding that came from new samples, because past events still matter after they stop.
//!   Under rules 4, it remembers the newest proven finding of every policy that notifies.
//!   Planning decides whether that finding is still relevant.
//! - **ANA-W7** When the policies change, a policy's detector keeps its state if the name, indicator and
//!   condition are unchanged, even if the policy moved in the list. Otherwise the detector is reset. A
//!   capacity model keeps its state as long as its series are unchanged, regardless of its other settings
//!   (rules 2). The state for a fallback (ANA-F1) is reset only if the fallback changes.
//!
//! For thresholds, a value *shows* the symptom if it is at or past `enter`, or if the symptom is active and
//! the value has not returned to `leave`:
//!
//! - **ANA-T1** The detector's state follows the median. A median that shows the symptom starts it or keeps
//!   it active, and any other median ends it. The median lies between two honest values, so a faulty replica
//!   cannot move it outside the honest range.
//! - **ANA-T2** The hold time is measured in event time, so that a window that closes late neither shortens
//!   nor extends it. It runs from the close of the window in which the symptom started to the close of the
//!   window in which the value was measured. A held value does not count as a new measurement (rules 2).
//! - **ANA-T3** Once the hold time has passed, the whole interval is tested in every window. If every point
//!   shows the symptom, the finding is `Threshold`. If only some do, it is `Disputed`. Otherwise there is no
//!   finding. A held value counts as the value that it repeats.
//! - **ANA-T4** A reading without samples ends the symptom, because no value shows it. Detecting the missing
//!   samples is left to another policy.
//! - **ANA-T5** Under rules 3, an interval of which only a part shows the symptom neither starts nor ends it,
//!   regardless of the median. A hold time that is still running restarts. The finding is `Disputed` if the
//!   symptom is active, if the median shows it, or if there is no hold time and both bounds are known.
//!   Expressions that refer to the policy treat it as undecided.
//! - **ANA-T6** Under rules 4, the value must stay past the entering bound for the whole hold time. Only then does the
//!   leaving bound apply.
//! - **ANA-T7** Under rules 4, a held range with both ends does not restart a hold time under ANA-T5 or ANA-X3. A late
//!   export widens the range, and the next sample decides. Another policy's disputed finding still restarts it.
//!
//! For absence:
//!
//! - **ANA-A1** A series that was never seen is not absent: it may not exist yet, or its name may be
//!   misspelt. The planning report points this out.
//! - **ANA-A2** A series whose sampling interval has not been learned yet is not absent.
//! - **ANA-A3** Silence is measured in event time. It runs from the close of the last window with samples, or
//!   of a later window whose content is uncertain (FOLD-R5), to the close of the current window. The real
//!   silence is at least that long, wherever in its window the last sample was. Silence of at least the
//!   allowed number of learned intervals is an `Absence` finding, and `since` is that earlier close.
//! - **ANA-A4** Only a value, fresh or held, ends an absence, and it does so immediately.
//! - **ANA-A5** Under rules 3, after a window whose content is uncertain, an absence is not reported until
//!   the silence since that window is long enough by itself. The finding then keeps its earlier `since`, so
//!   that operators are not notified twice.
//!
//! For conservation, where one source reports an inflow, an outflow and a stock:
//!
//! - **ANA-B1** Each of the three terms is the sum of the merged intervals of its series in the window. The
//!   flows use the increase, and the stock uses the last value. A sum or difference of intervals contains the
//!   results for all their points.
//! - **ANA-B2** A window in which no term has a series is skipped. Its flows appear in the next window that
//!   has series. Under rules 4, the finding stays meanwhile, for up to `over`.
//! - **ANA-B3** The detector is reset whenever it may have missed a flow: after a window in which only some
//!   terms have series or the number of series changed, after a window that it cannot learn from (ANA-W3,
//!   ANA-W4), and after a gap.
//! - **ANA-B4** The period starts at the newest window that is at least `over` old in event time, or else at
//!   the oldest window since the last reset. Only the stock of that window counts. Flows are summed from the
//!   next window on.
//! - **ANA-B5** If every choice of points gives a shortfall above the tolerance, or every choice gives a
//!   surplus above it, the finding is `Threshold`. It reports the shortfall against the tolerance, and
//!   `since` is the agreed time of the first window that showed it. If only some choices exceed the
//!   tolerance, the finding is `Disputed`. Otherwise there is no finding.
//!
//! For capacity, the policy's indicator counts arriving jobs, and the model reads three more: the processing
//! time of the finished jobs, the number of finished jobs, and the number of waiting jobs:
//!
//! - **ANA-C1** The job duration is the processing time of the finished jobs divided by their number, with
//!   older windows weighted less. Each window with finished jobs has 15/16 of the weight of the next such
//!   window, so the estimate survives a quiet night. There is no finding until a job has finished.
//! - **ANA-C2** The arrival rate is the increase divided by the time since the last window with samples,
//!   because an engine may export less often than windows close. After a gap, or a window that the model
//!   cannot learn from, the next samples only restart that timer, because the arrival time of their jobs is
//!   unknown. The same applies to the very first samples (rules 2; rules 1 assume that their jobs arrived
//!   within one window).
//! - **ANA-C3** The rate is smoothed. A new rate that was measured over a time t has the weight t / (t + s),
//!   where s is the larger of `smooth` and the job duration minus t. This keeps a single one-hour job from
//!   being read as a steady rate. The trend is the rise of the median rate. It absorbs a quarter of each
//!   change, or less if a job lasts more than four windows. The forecast is the rate plus what a rising trend
//!   adds within `lead`, and at most twice the rate (rules 2). A falling trend is ignored, so the forecast is
//!   never below the rate.
//! - **ANA-C4** The slots needed for the load are the forecast times the job duration, divided by the
//!   utilization.
//! - **ANA-C5** The backlog additionally needs enough slots to clear it within `drain`, but at most one slot
//!   per waiting job.
//! - **ANA-C6** Both are computed for the lower bound, the median and the upper bound. Quotients take their
//!   divisor from the opposite bound. The lower bound comes from the current window, and the upper bound is
//!   the highest within the last `keep`. As a result, slots are added as soon as every choice of points needs
//!   more, and removed only after every choice needed fewer for that whole period.
//! - **ANA-C7** There is a finding in every window that has new arrival samples and in which all other inputs
//!   are known, and in no other window. A window whose data is missing or unreliable resets the trend.
//! - **ANA-C8** While jobs are waiting, at least one slot is recommended. This also applies while the job
//!   duration or the arrival rate is unknown, because no job could ever finish without a slot (rules 2).
//! - **ANA-C9** The rate drops to zero once no job has arrived for more than twice the larger of `smooth` and
//!   the job duration. Otherwise the tail of the smoothed rate would cost a whole slot for hours (rules 2).
//! - **ANA-C10** Under rules 3, the recommendation has no upper bound if a reading is only a lower bound or
//!   the rate is from before a gap. The model can then add slots, but removes none until `keep` has passed. A
//!   period without samples of both arrivals and backlog counts as such a gap. A rate from before a gap adds
//!   no slots while no job arrives or waits. There is also no upper bound if the first rate was measured over
//!   more than both 90 s and nine windows.
//! - **ANA-C11** Under rules 3, the upper bound of the newest recommendation of a capacity model or a goal is the
//!   pool's floor for five minutes (PLAN-41).
//!
//! A goal (rules 3) reads the same series as a capacity model, and also the states of its pool and its brake:
//!
//! - **ANA-G1** The arrival rate has a slow and a fast mean, and a variance. Jobs are assumed to start in the order
//!   of their arrival, so the recent arrivals and the backlog give the deadline of every waiting job.
//! - **ANA-G2** The pool is sized for the job duration at full quality. With the brake on, that is the measured
//!   duration divided by the fraction that remained when the brake was engaged. Until a job has finished, the
//!   duration is the time for which the first jobs have run. A silent arrival counter counts as no arrivals only
//!   while the backlog has new samples and no job finishes.
//! - **ANA-G3** Workers are added if a waiting job would otherwise start late, counting the workers that are still
//!   starting. The new size also covers the expected arrivals and a margin for their variance.
//! - **ANA-G4** If jobs may wait for less than the export interval plus the start-up time, the pool also keeps
//!   workers for the load that arrives in the difference, and spare ones.
//! - **ANA-G5** Workers are removed once a clearly smaller size has been sufficient for longer than the start-up
//!   time. That time grows with the number of recent changes. Workers are added for the lower bound of the backlog
//!   and removed for its upper bound. None are removed while the arrivals or the backlog have no upper bound.
//! - **ANA-G6** The brake is engaged if jobs would wait too long at full quality with the workers that are ready.
//!   It is released once those can serve the load at full quality.
//! - **ANA-G7** If the counters have only baselines and no job duration is known, the pool grows once: to a worker
//!   for each waiting job, but at most fourfold.
//!
//! Under rules 4, a goal also follows these rules:
//!
//! - **ANA-G8** With a gauge of running jobs, missing arrivals are the finished jobs plus the change of both gauges,
//!   and missing work is the running jobs times time. Without a count of finished jobs, the size is the number of
//!   running and waiting jobs. Exported work and finished jobs are each added up until both have had a sample.
//!   A silent arrival counter starts the first measurement of the rate only after 90 s.
//! - **ANA-G9** If jobs wait, and none has finished in the time in which five should have, the size is at least the
//!   number of running and waiting jobs. A busy worker is assumed to need at least half of the worker-seconds per
//!   finished job of the last 20 s. Both apply only if a gauge counts the running jobs, or if jobs waited at the last two
//!   counts and at least as many wait as finished between them. A period that ends with a missing export is skipped,
//!   unless the backlog has a sample in that window. It is skipped even then, and no job is overdue, if more jobs have left
//!   than are waiting. The jobs that left are the arrivals that fit into neither the backlog nor the slots. They are
//!   counted over the last minute or a shorter allowed wait, if no stall is found and the window's arrivals are complete,
//!   and since the last stall, up to the number of slots.
//!   A pool with running jobs does not shrink below one more than their number.
//!   A period in which too few jobs have finished shows no bottleneck, because the others may be long.
//!   While jobs wait and none runs, it does not shrink below their number.
//!   A backlog that has lasted for several minutes and takes half of the allowed wait is worked off.
//! - **ANA-G10** While its series contradict each other, a pool does not shrink. Nor does it while jobs keep finishing,
//!   and more than it has slots for have not shown in its arrivals or its work, or its backlog has grown without an
//!   arrival. After two windows with exported work but no finished job, neither the duration nor ANA-G9 uses the count.
//! - **ANA-G11** The goal is missed while more jobs wait than have arrived within the allowed wait. That is reported
//!   after two reaction times.
//!
//! Under rules 3, a capacity model with an action and a goal both learn about their pool:
//!
//! - **ANA-L1** The start-up time is derived from the time at which the finished work rose after an increase.
//! - **ANA-L2** Throughput is measured only while jobs wait, over at least 30 s, 30 jobs and three job durations.
//!   Missing samples restart a measurement.
//! - **ANA-L3** Once a fifth more workers are busy, they helped if the throughput gained at least a third of what
//!   linear scaling would give. If it gained less, and the shortfall is too large for chance, the pool stops growing.
//!   They did not help if a second measurement, with the workers that were still starting, shows no such gain either.
//!   Workers that have not begun to work after three start-up times, and at least ten minutes, are judged too. So is
//!   a pool that stays at twice its last calm size or more, and clearly finishes fewer jobs than it did then.
//! - **ANA-L4** If they did not help, the recommendation is limited to the size that would give the measured
//!   throughput with linear scaling. The finding's `against` is then the size that the load would need. The limit
//!   is lifted if the throughput falls with the step back. Under rules 4, a goal that would step back by more than half
//!   first tries half of its workers, and is limited only if that costs less than a third of what linear scaling would.
//! - **ANA-L5** After three start-up times, and at least three minutes, a probe raises the limit by 40%. Failed probes
//!   lengthen that time up to fourfold. The next probe follows at once if one helps or the throughput rises, and
//!   doubles the limit after two have helped. The limit ends when the load no longer needs more, or the pool
//!   cannot reach it. A pool that may not shrink is probed from the size that it has.
//! - **ANA-L6** An operator's request, a new target, or a new assumption about the workers resets all of this, except
//!   for the last measurement of the throughput.
//!
//! For the series detectors, which learn what is normal:
//!
//! - **ANA-U1** The detector's state follows the median of each new value. It does not learn from held or
//!   absent values, or from a window that lacks one of its series.
//! - **ANA-U2** The whole interval is tested: the lower bound, the median and the upper bound are each
//!   evaluated against the previous state. If all three are anomalous and no completely normal value lies
//!   between them, the finding is of the detector's kind. If only some are anomalous, it is `Disputed`.
//!   Otherwise there is no finding. For a detector that reads two series, the bounds are the combinations of
//!   points that are the most and the least likely to produce a finding.
//! - **ANA-U3** A finding stays active while its value is held, and ends when there are no samples.
//! - **ANA-U4** The detector supplies `since`, in event time. With a hold time, the finding is reported once
//!   a value has been measured at least that long after `since`.
//! - **ANA-U5** After a gap, or a window that the detector cannot learn from (ANA-W3, ANA-W4), an active
//!   symptom starts over, because errors may have stopped or work may have completed unobserved. The detector
//!   keeps what it has learned.
//! - **ANA-U6** A finding contains an observation and a reference: the value and the expected value, or the
//!   measured rate or time and the allowed one.
//! - **ANA-U7** Each kind of finding has a separate budget: at most 12 may start per hour and source. The
//!   source is the one named by the policy's own indicator, and policies that name none share one budget.
//!   (Under rules 1 all policies share one.) Further findings are `Withheld`: operators see them, but no plan
//!   acts on them. A withheld finding that is still active is raised once the budget allows it. Each instance
//!   of a template has separate budgets.
//! - **ANA-U8** If a detector counts events alongside a second series, a new value of the second series means
//!   zero events when the event series had samples before but has none now. For an error rate, this also
//!   applies when the error series merely has no new samples. Errors that arrive while the total number of
//!   events is held are counted with the next total, because two engines may send the two series at different
//!   times. Under rules 4, an error series that never had samples counts as zero too, and a finding lasts
//!   while the second series is held.
//! - **ANA-U9** Under rules 3, no detector learns from a value that is unbounded on one side. `auto`, `outlier`
//!   and `novelty` test a lower bound and report it if it is unusually high. The other detectors treat it as
//!   unknown (ANA-U5).
//!
//! For expressions over several series and other policies' findings:
//!
//! - **ANA-X1** A series evaluates to its reading, or to the held value. It is unknown without samples or
//!   with too few reports. Another policy's symptom holds for every choice of points, for some or for none,
//!   according to its finding in the same window. It is unknown if that finding is `Unconfirmed`, or if the
//!   other policy is an expression that is itself unknown. Expressions are therefore evaluated last, in
//!   policy order. An expression that refers to its own policy's finding gets whether its symptom is active
//!   from an earlier window. This lets it start at one bound and end at another.
//! - **ANA-X2** Numbers are intervals, rounded outwards. A series that appears twice may take a different
//!   point each time, so an expression that is always true may be reported as disputed, but never the
//!   reverse. Division by an interval that contains zero is unknown, and so is a number out of range.
//!   Anything that depends on an unknown value is unknown, except `a && b` where `b` holds for no choice, and
//!   `a || b` where `b` holds for every choice.
//! - **ANA-X3** The detector's state follows the medians, although other policies' findings may be disputed
//!   even there. The hold time is measured as in ANA-T1 and ANA-T2, and a series that had a new value when
//!   the symptom started must have been measured again. Under rules 3, the state advances only if the
//!   expression holds for every choice of points or for none.
//! - **ANA-X4** Once the hold time has passed, an expression that holds for every choice of points is an
//!   `Expression` finding. If it holds only for some, it is `Disputed`. Otherwise there is no finding.
//! - **ANA-X5** An unknown expression is `Unconfirmed` if reports are missing, for its own series or for
//!   another policy. It produces no finding if samples are missing or it cannot be computed; the planning
//!   report names what is missing. ANA-W5 applies in both cases.
//! - **ANA-X6** An expression that holds for every choice of points must also hold within f + 1 of the
//!   counted reports, each evaluated with its own values where those are new. Otherwise it is `Disputed`.
//!   Each series lies between honest values, but one wrong report can still produce a combination of values
//!   that no honest replica observed.
//! - **ANA-X7** Under rules 4, another policy's symptom is also unknown if it tests the `last`, `min` or `max` of a series
//!   that has no value, or a mean or quantile that should have one (FOLD-R14). An expression finds its own symptom only once that
//!   has lasted for the hold time.
//!
//! For policies with a fallback:
//!
//! - **ANA-F1** A policy is *blind* in a window if its symptom is disputed or unconfirmed, or if a series
//!   that it depends on had samples before (ANA-A1) but has none now. Event counts (ANA-W6, ANA-U8) are
//!   exempt, because having no samples is normal for them, and detecting their silence is left to another
//!   policy. Every policy is blind in an unconfirmed window. A gap is skipped.
//! - **ANA-F2** Once a policy has been blind for `after`, measured as in ANA-T2, each confirmed window
//!   produces a `Blind` finding instead of any other. `since` is the time at which the policy became blind.
//!   The finding ends as soon as the policy is no longer blind.

mod absence;
mod active_symptom;
mod aliases;
mod analyzer;
mod blindness;
mod budget;
mod capacity;
mod conservation;
mod detection;
mod detector_io;
mod expression;
mod scaling;
pub mod series;
mod threshold;
mod zero;

pub use analyzer::Analyzer;
pub use detector_io::TargetStates;
pub use scaling::{Contradiction, GainVerdict, LearnedScaling, ScalingLimit};
