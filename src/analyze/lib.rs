//! Analysis: what the closed windows say about each policy's condition.
//!
//! It is a pure, replicated computation: every replica feeds it the same closed windows in the same order
//! and holds the same state. It proposes nothing and knows no target; that is planning's business.
//! Invariant: a [`Threshold`] or [`Absence`] finding holds for every value in the merged interval, so f replicas alone can neither
//! make one nor hide one that all others see.
//!
//! [`Threshold`]: quorate_documents::finding::Symptom::Threshold
//! [`Absence`]: quorate_documents::finding::Symptom::Absence
//!
//! The detectors in [`series`] look at samples of one series; a policy's condition shows them the values of closed windows.
//!
//! # The rules
//!
//! For every window:
//!
//! - **ANA-W1** Each policy has one detector, which looks once at each closed window, in the windows' order.
//! - **ANA-W2** Findings are level-triggered: a symptom is found again in every window in which it lasts, with
//!   the agreed time `since` which it lasts. Nothing is found for a symptom that has ended.
//! - **ANA-W3** A window that closed unconfirmed is a finding about the loop itself. A symptom that its readings
//!   would show is found as `Unconfirmed`. No detector learns from such a window.
//! - **ANA-W4** A reading of which too little is known, in a confirmed window, is an `Unconfirmed` finding of its
//!   policy. So is every reading that the window does not have at all.
//! - **ANA-W5** After a window of which a detector learns nothing, and after a gap, a symptom that has not yet
//!   lasted for its hold time begins anew: the hold time must be seen whole. One that has, goes on.
//! - **ANA-W6** Of a policy whose indicator counts events (an increase), the newest `Threshold` finding of new samples is
//!   remembered: what has happened stays true when it happens no longer. What it is still worth is planning's to say.
//! - **ANA-W7** When other policies are in force, the detector of a policy goes on if its name, indicator and condition
//!   are as they were, wherever it stands; otherwise it begins anew. A capacity model goes on while its series are the same, whatever
//!   its other settings (rules 2). What is remembered for a fallback (ANA-F1) begins
//!   anew only when that differs.
//!
//! For thresholds, where a value *shows* the symptom if it is at or past `enter`, or, while the symptom lasts,
//! if it has not come back to `leave`:
//!
//! - **ANA-T1** The running state advances on the median: a median that shows the symptom begins it or lets it
//!   last, one that does not ends it. The median lies between two honest values, so no faulty replica moves it
//!   where no honest one is.
//! - **ANA-T2** The hold time is counted in event time, from the close of the window in which the symptom began,
//!   so that late closings neither shorten nor stretch it, to that of the window in which the value was measured: one that is held
//!   has not been measured again (rules 2).
//! - **ANA-T3** Once the hold time has passed, the test is made over the interval, in each window anew: if every
//!   point shows the symptom, it is a `Threshold` finding; if only some do, it is `Disputed`; otherwise nothing.
//!   A held value counts as the value that it repeats.
//! - **ANA-T4** No samples end the symptom: there is no value that could show it. Their absence is for another
//!   policy to find.
//! - **ANA-T5** Under rules 3, an interval of which only part shows the symptom neither starts nor ends it, whatever the median.
//!   A hold time that is still running starts again. The finding is `Disputed` if the symptom lasts or the median shows it, or
//!   if there is no hold time and both ends are known. For expressions that ask, the policy is undecided.
//!
//! For absence:
//!
//! - **ANA-A1** A series that was never seen is not absent: it may not exist yet, or its name may be misspelt.
//!   Planning's report says so.
//! - **ANA-A2** A series whose interval is not learned yet is not absent.
//! - **ANA-A3** Silence is counted in event time, from the close of the last window with samples, or of a later one about which
//!   nothing is sure (FOLD-R5), to the close of this one: it is at least as long as that, wherever in its
//!   window the last sample lay. Silence of at least the allowed number of learned intervals is an `Absence` finding, since that
//!   earlier close.
//! - **ANA-A4** A value, fresh or held, ends it at once, and nothing else does.
//! - **ANA-A5** Under rules 3, an absence is not found after a window about which nothing is sure until the silence since that window is
//!   long enough by itself. It then keeps its earlier `since`, so that people are not notified twice.
//!
//! For conservation, where one source says what flowed in, what flowed out, and what is there:
//!
//! - **ANA-B1** Each of the three terms is the sum of its series' merged intervals in the window: of the flows, by how much
//!   they rose; of the stock, its last value. A sum or a difference of intervals holds those of all their points.
//! - **ANA-B2** A window in which no term has a series says nothing: what flowed shows in the next one that has.
//! - **ANA-B3** After a window in which only some terms have series, or another number of them than before, after one of
//!   which nothing is learned (ANA-W3, ANA-W4), and after a gap, it begins anew: what was not seen may have flowed.
//! - **ANA-B4** Flows are added up from the first window after the span's beginning, which is the newest window at least
//!   `over` ago, in event time, or the oldest since it began anew. Of that window only the stock counts.
//! - **ANA-B5** If for every choice of points more than the tolerance is missing, or for every choice more than that is too
//!   much, it is a `Threshold` finding, about what is missing and against the tolerance, since agreed time of the
//!   window that showed it first; if so only for some, it is `Disputed`; otherwise nothing.
//!
//! For capacity, where a policy's indicator counts the jobs that arrive, and the model reads three more: how long the
//! finished jobs were worked on, how many they were, and how many jobs wait:
//!
//! - **ANA-C1** A job takes the time that the finished jobs took, divided by their number, older windows counted less: the
//!   share of each window in which jobs were finished is 15 sixteenths of the next such one's, so that a quiet night does not make
//!   it forget. Nothing is found before a job was finished.
//! - **ANA-C2** The rate of arrivals is an increase over the time since the last window with samples, for engines that
//!   export less often than windows close. After a window of which nothing is learned, and after a gap, the next samples only
//!   begin that time anew: nobody knows when their jobs arrived. So do the very first ones (rules 2; by rules 1 their jobs arrived in
//!   one window).
//! - **ANA-C3** It is smoothed: what is new counts by its share of itself and `smooth`, or by how much longer a job
//!   takes than that time: one job of an hour is not a rate of jobs. The trend is by how much the middle rate rose, a
//!   quarter of each change taken up, and less where a job lasts for more than four windows; the forecast is the rate
//!   and what a rising trend adds to it within `lead`, at most as much again (rules 2). A falling trend takes nothing away: the
//!   forecast only raises.
//! - **ANA-C4** The load asks for the forecast, times the job's time, divided by the utilization.
//! - **ANA-C5** The backlog asks for what works it off within `drain`, beside that, and for no more slots than there
//!   are jobs in it.
//! - **ANA-C6** Both are computed for the lowest, the middle and the highest of what may be true: quotients take their
//!   divisors from the other end. The lower end is that of the window; the upper end is the highest of the last `keep`.
//!   So there are more slots as soon as every choice asks for more, and fewer once every choice of that whole time was
//!   content with fewer.
//! - **ANA-C7** It is found in every window with new arrivals in which all else is known; in others nothing is. A
//!   window about which nothing is known ends a trend.
//! - **ANA-C8** Where jobs wait, at least one slot is asked for. So it is where nobody knows yet how long a job takes, or how many
//!   arrive: without a slot none would ever be finished (rules 2).
//! - **ANA-C9** When no job has arrived for more than twice `smooth`, or twice as long as a job takes, the rate is nothing: what is left
//!   of a smoothed rate would cost a whole slot for hours (rules 2).
//! - **ANA-C10** Under rules 3, if a reading is only a lower bound, or the rate is from before a gap, the upper end is open. So the
//!   model can add slots, but removes none until `keep` has passed. A time without samples of both arrivals and backlog is such a gap.
//!   A rate from before a gap adds no slots while no job arrives or waits. A first rate over more than 90 s and nine windows is open too.
//!
//! For the detectors over a series, which learn what is usual:
//!
//! - **ANA-U1** The detector's running state advances on the median of each new value. Held values and absent ones teach nothing,
//!   nor does a window that lacks one of the series that the detector reads.
//! - **ANA-U2** The test is made over the interval: the state before is shown the lower end, the median and the upper
//!   end. If it finds something in all three, and no value between them is as usual as can be, that is a finding of the
//!   detector's kind; if only in some, it is `Disputed`; otherwise nothing. Where a detector reads two series, an end
//!   is the choice of a point in each that speaks most for a finding, or most against it.
//! - **ANA-U3** What is found in a value lasts as long as the value holds, and ends when there are no samples.
//! - **ANA-U4** `since` is what the detector says, in event time. With a hold time it is found once a value was measured that long
//!   after it.
//! - **ANA-U5** After a window of which nothing is learned (ANA-W3, ANA-W4), and after a gap, what lasts begins anew:
//!   errors may have ended, or work been completed, where nobody looked. What the detector has learned stays.
//! - **ANA-U6** A finding says what was seen, against what: the value against the one that was expected, or the rate or
//!   the time that was measured against the one that is allowed.
//! - **ANA-U7** Each kind of finding has a budget of its own: 12 may begin within an hour in what one source shows, by
//!   the source that the policies' own indicators name; those that name none share one. (Under rules 1 all policies
//!   do.) What begins beyond them is `Withheld`: people see it, and no plan acts on it. It is raised once there is
//!   room, if it still lasts. Each instance of a template has budgets of its own.
//! - **ANA-U8** Where events are counted beside another series, that series shows that none has happened when their own has no
//!   samples though it once had some: errors of all events also when it only has no new ones. Errors that come in a window in which the number
//!   of all events is held count with the next one: two engines may post both at different moments.
//! - **ANA-U9** Under rules 3, no detector learns from a value with an open end. `outlier` and `novelty` test a lower bound, and
//!   find it if it is unusually high. The other detectors treat it as unknown (ANA-U5).
//!
//! For expressions over several series and other policies' findings:
//!
//! - **ANA-X1** A series is what its reading says, a held value that it repeats; without samples, or with too few reports, it is
//!   unknown. Another policy's symptom is there for every choice of points, for some, or for none, as its finding in this very
//!   window says; it is unknown where that is `Unconfirmed`, or where the other is
//!   an expression that is itself unknown. So expressions look last, in the policies' order. One that asks for its own policy's finding learns whether its symptom lasts
//!   since an earlier window: so it can end at another bound than that at which it begins.
//! - **ANA-X2** Numbers are intervals, rounded outwards. A series that stands twice may take another point each time, so what is
//!   always true may show as disputed, and never the other way round. A division by what may be zero is unknown, and so is a
//!   number past the range. What is unknown makes unknown what depends on it: not `a && b` where `b` holds for no choice, nor `a || b`
//!   where it holds for every.
//! - **ANA-X3** The running state advances on the medians, for which other policies' findings may still be disputed,
//!   and the hold time is counted, as ANA-T1 and ANA-T2 say; a series that had a new value when the symptom began must have been
//!   measured again. Under rules 3 it advances only if the expression holds for every choice of points or for none.
//! - **ANA-X4** Once the hold time has passed, an expression that holds for every choice of points is an `Expression`
//!   finding; one that holds only for some is `Disputed`; otherwise there is nothing.
//! - **ANA-X5** An unknown expression is `Unconfirmed` where it lacks reports, its own or another policy's, and nothing
//!   where it lacks samples or cannot be computed: planning's report names what it lacks. Either way ANA-W5 holds.
//! - **ANA-X6** What holds for every choice of points must also hold within f + 1 of the counted reports, each with its
//!   own values where they are new; otherwise it is `Disputed`. Each series by itself lies between honest values, and yet
//!   one wrong report can bring several to where no honest replica saw them together.
//!
//! For policies with a fallback:
//!
//! - **ANA-F1** A policy is blind in a window in which its symptom is disputed or unconfirmed, or in which a series
//!   that it hangs on has no samples though it once had some (ANA-A1); but of counted events (ANA-W6, ANA-U8) no
//!   samples are the usual, and silence is for another policy to find. So is every policy in an unconfirmed window. A
//!   gap is passed over.
//! - **ANA-F2** In each confirmed window in which it has been blind for `after`, counted as in ANA-T2, it is a `Blind`
//!   finding, since it began, in the place of whatever else it would find. Sight ends it at once.

mod absence;
mod analyzer;
mod blindness;
mod budget;
mod capacity;
mod conservation;
mod detection;
mod expression;
mod lasting;
pub mod series;
mod sight;
mod threshold;

pub use analyzer::Analyzer;
