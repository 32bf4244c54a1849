//! Passes the steps of a query or a request to the caller, which may print them.
//!
//! Invariant: progress is informational. A failure to print it never cancels a request.

use std::{fmt, sync::Arc};

use crate::SubmitResponse;

#[derive(Clone, Copy, Debug)]
pub enum ProgressLevel {
    Step,
    Warning,
}

type Listener = dyn Fn(ProgressLevel, fmt::Arguments<'_>) + Send + Sync;

/// The receiver of progress messages. The default drops them.
#[derive(Clone, Default)]
pub struct Progress(Option<Arc<Listener>>);

impl Progress {
    pub fn new(listener: impl Fn(ProgressLevel, fmt::Arguments<'_>) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(listener)))
    }

    pub fn report(&self, level: ProgressLevel, message: impl fmt::Display) {
        if let Some(listener) = &self.0 {
            listener(level, format_args!("{message}"));
        }
    }

    /// Returns a callback that reports each replica's response.
    pub fn of_responses(&self) -> impl FnMut(&str, &SubmitResponse) + use<> {
        let progress = self.clone();
        let mut last_refusal = None;
        move |replica, response| {
            let message = match response {
                SubmitResponse::Taken => format!("{replica} accepted the request"),
                SubmitResponse::Refused(why) if last_refusal.as_ref() == Some(why) => {
                    format!("{replica} refused the request for the same reason as above")
                }
                SubmitResponse::Refused(why) => {
                    last_refusal = Some(why.clone());
                    format!("{replica} refused the request: {why}")
                }
                SubmitResponse::Unanswered(why) => format!("{why}; retrying"),
            };
            progress.report(ProgressLevel::Step, message);
        }
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Progress(..)")
    }
}
