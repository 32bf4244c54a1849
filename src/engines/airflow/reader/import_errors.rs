//! Reads Airflow's import errors, whose list is paged differently from the others.
//!
//! Airflow 3.1 has one row for each DAG of a broken file. `total_entries`, `offset` and `limit` count those rows, but a
//! page lists each file once. Invariant: the read never advances by more rows than a page has covered.

use std::{collections::BTreeMap, sync::PoisonError};

use serde::de::IgnoredAny;

use super::{
    AirflowReader, SIDE_QUERY_TIMEOUT,
    dag::find_load_error,
    wire::{ImportError, ListedDag},
};
use crate::{
    RequestError,
    airflow::{Page, page_path},
    connection::Request,
    http::MAX_PAGES,
};

impl AirflowReader {
    /// Reads all import errors. The server's offsets and totals count rows, one for each DAG of a broken
    /// file, but a page lists each file only once. So a full page can cover more rows than it has entries.
    pub(super) async fn list_import_errors(&self) -> Result<Vec<ImportError>, RequestError> {
        let api = self.api.with_timeout(SIDE_QUERY_TIMEOUT);
        let list = format!("{}/importErrors?order_by=import_error_id", self.base());
        let mut errors = BTreeMap::new();
        let mut offset = 0_usize;
        let mut previous_total = 0_usize;
        // A lower bound of the number of rows in a full page, or 0 until a second page may be needed.
        let mut page_size = 0;
        for _ in 0..MAX_PAGES {
            let page: Page<ImportError> = api.read(&Request::get(page_path(&list, offset))).await?;
            let deleted = previous_total.saturating_sub(page.total_entries);
            previous_total = page.total_entries;
            if deleted > 0 {
                // Deletions have moved later rows into pages that were already read, so step back.
                offset = offset.saturating_sub(deleted);
                continue;
            }
            if page_size == 0 && page.entries.len() < page.total_entries {
                // The server does not report its `maximum_page_limit`, but a page of DAGs shows it.
                let dags: Page<IgnoredAny> = api.read(&Request::get(page_path(self.dag_list(), 0))).await?;
                page_size = dags.entries.len().max(1);
            }
            offset += page.entries.len().max(page_size);
            errors.extend(page.entries.into_iter().map(|error| (error.import_error_id, error)));
            if offset >= page.total_entries {
                return Ok(errors.into_values().collect());
            }
        }
        Err(RequestError::TooManyPages(MAX_PAGES))
    }

    /// Clears `has_import_errors` of the DAGs whose error no longer exists, because Airflow leaves it set after a
    /// broken file is deleted. If `errors` could not be read, the latest successful read decides.
    pub(super) fn clear_outdated_flags(&self, dags: &mut [ListedDag], errors: Option<&[ImportError]>) {
        let mut outdated = self.outdated_flags.lock().unwrap_or_else(PoisonError::into_inner);
        if errors.is_some() {
            let flagged = dags.iter().filter(|dag| dag.has_import_errors == Some(true));
            let without_error = flagged.filter(|dag| find_load_error(dag, errors).is_none());
            *outdated = without_error.map(|dag| (dag.dag_id.clone(), dag.last_parsed_time)).collect();
        }
        for dag in dags {
            // A DAG that has been parsed again since may have a new error.
            if outdated.get(&dag.dag_id) == Some(&dag.last_parsed_time) {
                dag.has_import_errors = Some(false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use axum::{Json, Router, extract::RawQuery, http::StatusCode, routing::get};
    use serde_json::{Value, json};

    use super::AirflowReader;
    use crate::{
        Login,
        airflow::AirflowApi,
        testing::{LIMITS, serve},
    };
    use quorate_types::UnixMillis;

    const PAGE_LIMIT: usize = 10;

    fn page<T>(rows: &[T], RawQuery(query): RawQuery) -> impl Iterator<Item = &T> {
        let offset = query.unwrap().rsplit_once("offset=").unwrap().1.parse().unwrap();
        rows.iter().skip(offset).take(PAGE_LIMIT)
    }

    /// Serves broken files with these numbers of DAGs as Airflow 3.1 does, and a DAG whose broken file was deleted.
    /// The returned number is how many more requests for errors succeed.
    async fn serve_broken_files(dag_counts: &[usize]) -> (AirflowReader, Arc<AtomicUsize>) {
        let rows = Vec::from_iter(dag_counts.iter().enumerate().flat_map(|(file, count)| vec![file; *count]));
        let to_dag = |id: String, file: String| json!({"dag_id": id, "fileloc": file, "is_stale": true, "has_import_errors": true});
        let mut dags =
            Vec::from_iter(rows.iter().zip(0..).map(|(file, id)| to_dag(format!("d{id}"), file.to_string())));
        dags.push(to_dag("deleted".to_owned(), "deleted.py".to_owned()));
        let list_dags = async move |query: RawQuery| {
            Json(json!({"dags": Vec::<&Value>::from_iter(page(&dags, query)), "total_entries": dags.len()}))
        };
        let allowed = Arc::new(AtomicUsize::new(0));
        let remaining = Arc::clone(&allowed);
        let list_errors = async move |query: RawQuery| {
            if remaining.load(Relaxed) == 0 {
                return Err(StatusCode::FORBIDDEN);
            }
            remaining.fetch_sub(1, Relaxed);
            let mut files = Vec::from_iter(page(&rows, query).copied());
            files.dedup();
            let errors =
                files.iter().map(|file| json!({"import_error_id": file, "filename": file.to_string()}));
            Ok(Json(json!({"import_errors": Vec::from_iter(errors), "total_entries": rows.len()})))
        };
        let airflow = Router::new()
            .route("/api/v2/dags", get(list_dags))
            .route("/api/v2/importErrors", get(list_errors));
        let api = AirflowApi::new(serve(airflow).await, Login::Anonymous, LIMITS.timeout);
        (AirflowReader::new(api), allowed)
    }

    #[tokio::test]
    async fn every_broken_file_is_read_with_one_request_for_each_page_of_rows() {
        let rows: [&[usize]; 5] = [&[1], &[2], &[35, 1, 2], &[9, 2, 9, 1], &[1; 25]];
        for dag_counts in rows {
            let (reader, allowed) = serve_broken_files(dag_counts).await;
            let broken_dags: usize = dag_counts.iter().sum();
            allowed.store(broken_dags.div_ceil(PAGE_LIMIT), Relaxed);
            let listing = reader.list_dags(UnixMillis::ZERO).await.unwrap();
            assert_eq!(listing.load_errors.unwrap().len(), dag_counts.len(), "{dag_counts:?}");
            assert_eq!(listing.pipelines.len(), broken_dags, "{dag_counts:?}");
        }
    }

    #[tokio::test]
    async fn a_failed_read_of_the_errors_keeps_a_broken_dag_and_does_not_bring_back_a_deleted_one() {
        let (reader, allowed) = serve_broken_files(&[1]).await;
        allowed.store(1, Relaxed);
        for is_readable in [true, false, false] {
            let listing = reader.list_dags(UnixMillis::ZERO).await.unwrap();
            assert_eq!(listing.load_errors.is_ok(), is_readable);
            assert_eq!(Vec::from_iter(listing.pipelines.iter().map(|dag| dag.id.as_str())), ["d0"]);
        }
    }
}
