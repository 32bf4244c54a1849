//! Formats lists for messages.

/// Joins the items into a comma-separated string.
pub fn comma_separated<T: ToString>(things: impl IntoIterator<Item = T>) -> String {
    things.into_iter().map(|thing| thing.to_string()).collect::<Vec<_>>().join(", ")
}
