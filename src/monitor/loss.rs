//! The ways in which a replica can lose a point that a source sent, and how each affects a report.

use strum::IntoStaticStr;

use crate::reason::RefusalReason;
use quorate_documents::rules::Rules;

/// The reason why a replica might be missing samples of a source. If several reasons apply, the variant
/// declared last takes precedence, because it is more specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum LossCause {
    /// The replica was not listening during part of the window.
    NotListening,
    /// A counter's first sample only set its baseline, so its increase is unknown. Under rules 3, only that
    /// series is marked as incomplete, not the whole source.
    NoBaseline,
    /// Lineage events may be missing.
    MissingEvents,
    /// A point arrived after its window had closed.
    Late,
    /// A point's timestamp was too far in the future.
    Future,
    /// A point could not be counted, for instance because its value was not a number.
    InvalidPoint,
    /// A request was refused, or its body could not be read.
    RefusedBody,
    /// One series arrived with two metric types, and a report can contain only one.
    TwoTypes,
    /// The report had no space for a series.
    ReportFull,
    /// The source has more series than its quota.
    SeriesQuota,
    /// The source has more samples than its memory quota.
    MemoryQuota,
    /// The replica could not keep up with requests.
    Overloaded,
    /// A relay has not confirmed that it delivered everything.
    RelayUnconfirmed,
}

/// The way in which a replica's report marks a source that lost data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossMarker {
    /// Samples of the source were missed. Before rules 3, the report's data for that source is then ignored.
    Missed,
    /// Missing samples do not prove that the source sent nothing. The samples that did arrive are still used.
    Unproven,
}

impl LossCause {
    /// Returns the cause of data loss to record for a point that was refused for `reason`. Returns `None` if
    /// no policy could have read such a point.
    #[must_use]
    pub const fn from_refusal(reason: RefusalReason) -> Option<Self> {
        match reason {
            RefusalReason::BadName | RefusalReason::BadSource => None,
            RefusalReason::Late => Some(Self::Late),
            RefusalReason::Future => Some(Self::Future),
            RefusalReason::NotOpenYet => Some(Self::Overloaded),
            RefusalReason::TooManySeries => Some(Self::SeriesQuota),
            RefusalReason::TooManySamples | RefusalReason::TooManySources => Some(Self::MemoryQuota),
            RefusalReason::NoTime
            | RefusalReason::StartAfterTime
            | RefusalReason::NoValue
            | RefusalReason::NotFinite
            | RefusalReason::OutOfRange
            | RefusalReason::Negative
            | RefusalReason::NoTemporality
            | RefusalReason::ChangeOfLevel
            | RefusalReason::NoSum
            | RefusalReason::BadBuckets
            | RefusalReason::UnknownKind
            | RefusalReason::BadAttribute
            | RefusalReason::TooManyAttributes
            | RefusalReason::IdentityTooLarge
            | RefusalReason::TooManyPoints => Some(Self::InvalidPoint),
        }
    }

    /// Returns how a report marks this loss, or `None` if it is not marked. Under rules 1, most losses are
    /// not marked, because the only option is to invalidate the whole report.
    pub(crate) fn report_marker(self, rules: Rules) -> Option<LossMarker> {
        match self {
            Self::NotListening | Self::Overloaded => Some(LossMarker::Missed),
            Self::MemoryQuota => rules.counts_overflow_as_missed().then_some(LossMarker::Missed),
            Self::NoBaseline
            | Self::MissingEvents
            | Self::Late
            | Self::Future
            | Self::InvalidPoint
            | Self::RefusedBody
            | Self::TwoTypes
            | Self::ReportFull
            | Self::SeriesQuota
            | Self::RelayUnconfirmed => {
                rules.reports_name_unconfirmed_sources().then_some(LossMarker::Unproven)
            }
        }
    }

    /// Returns whether this kind of loss can be detected only in windows in which the source sends data. If
    /// so, one window without a loss does not prove that the problem is fixed.
    pub(crate) const fn recurs_with_exports(self) -> bool {
        !matches!(self, Self::NotListening | Self::NoBaseline | Self::MissingEvents | Self::RelayUnconfirmed)
    }

    /// Returns whether samples did not reach their streams. The other losses affect only one window's report.
    pub(crate) const fn drops_samples(self) -> bool {
        !matches!(self, Self::NoBaseline | Self::MissingEvents | Self::TwoTypes | Self::ReportFull)
    }

    /// Returns the name used in the status and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns a human-readable description of the cause and how to fix it.
    #[must_use]
    pub const fn description_and_remedy(self) -> &'static str {
        match self {
            Self::NotListening => "this replica has just started, or was suspended",
            Self::NoBaseline => "a counter has only one sample so far, so its increase is not known yet",
            Self::MissingEvents => "lineage events may be missing",
            Self::Late => {
                "the source's points arrive after their window has closed; check its clock and its \
                     export delay, or the duration of its scrapes"
            }
            Self::Future => "the source's points have timestamps in the future; check its clock",
            Self::InvalidPoint => {
                "points of a metric that a policy reads are invalid; see this replica's log for the \
                     reasons"
            }
            Self::RefusedBody => "the source's requests are refused or unreadable; see the exporter's log",
            Self::TwoTypes => "a series arrives with two metric types; rename one of the two metrics",
            Self::ReportFull => {
                "the source's series do not fit into the report; select fewer series or raise \
                 `series_limit`"
            }
            Self::SeriesQuota => {
                "the source has more series than its quota allows; select fewer series, or if it sends \
                 `otel.metric.overflow`, raise its SDK's cardinality limit"
            }
            Self::MemoryQuota => "the source sends more samples than its quota allows; export less often",
            Self::Overloaded => "this replica cannot keep up with the source's requests",
            Self::RelayUnconfirmed => {
                "the source's relay is behind, or has refused or dropped requests; see the relay's log"
            }
        }
    }
}
