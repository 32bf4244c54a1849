//! Tests what every engine's connection does about proxies, renewed secrets, refused logins and rate limits.

use std::{
    num::NonZeroU16,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use axum::{
    Json, Router,
    http::{HeaderMap, header},
    response::{Html, IntoResponse as _, Response},
};
use tokio::time::Instant;

use super::{throttle::Throttle, *};
use crate::{
    Secret,
    testing::{LIMITS, SecretFile, serve},
};

/// Starts a server whose answer depends on the number of earlier requests. Also returns the count of requests.
async fn start(answer: fn(usize, &HeaderMap) -> Response) -> (Endpoint, Arc<AtomicUsize>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let handler = async move |headers: HeaderMap| answer(counted.fetch_add(1, Relaxed), &headers);
    (serve(Router::new().fallback(handler)).await, requests)
}

fn connect(endpoint: Endpoint, login: Login) -> Connection {
    Connection::new(Transport::new(endpoint, LIMITS), Arc::new(StoredCredentials::new(login, None)))
}

#[tokio::test]
async fn renewed_secrets_get_past_a_sign_on_proxy_whatever_it_answers() {
    let (endpoint, _) = start(|earlier, headers| {
        if headers[header::AUTHORIZATION] == "Bearer new-token" && headers["x-proxy"] == "new-pass" {
            return Json(1).into_response();
        }
        match earlier {
            0 => (StatusCode::FOUND, [(header::LOCATION, "https://sso.example/?state=private")])
                .into_response(),
            _ => Html("<html><title> Sign in, old-pass </title>").into_response(),
        }
    })
    .await;
    let token = SecretFile::new("old-token");
    let headers = SecretFile::new("# For the proxy\r\nX-Proxy: old-pass\r\n");
    let header_file = Some(HeaderFile::open(&headers.path()).expect("the file is valid"));
    let connection = connect(Endpoint { header_file, ..endpoint }, token.login(None));
    for expected in ["a redirect to https://sso.example/", "a web page with the title \"Sign in, (secret)\""]
    {
        let error =
            connection.call::<u8>(&Request::get("/")).await.expect_err("the proxy answers").to_string();
        assert!(error.ends_with(expected), "{error}");
    }
    token.write("new-token");
    headers.write("X-Proxy: new-pass");
    connection.call::<u8>(&Request::get("/")).await.expect("both files are read again");
    token.write("");
    std::fs::remove_file(headers.path()).expect("it exists");
    connection.call::<u8>(&Request::get("/")).await.expect("the last contents stay in use");
}

#[test]
fn a_mistake_in_a_header_file_is_named_without_its_text() {
    for (text, expected) in
        [("bare-secret", "line 1 is not"), ("A: b\nbad name: c", "line 2 is not"), ("", "no header")]
    {
        let error = HeaderFile::open(&SecretFile::new(text).path()).expect_err(text).to_string();
        assert!(error.contains(expected) && !error.contains("bare-secret"), "{error}");
    }
}

#[tokio::test]
async fn a_refused_password_is_not_sent_with_every_request() {
    let (endpoint, requests) = start(|_, _| (StatusCode::UNAUTHORIZED, Json("no")).into_response()).await;
    let password = SecretFile::new("wrong");
    let connection = connect(endpoint, password.login(Some("user")));
    for _ in 0..20 {
        assert!(connection.call::<u8>(&Request::get("/")).await.is_err_and(|error| error.is_denied()));
    }
    assert!(requests.load(Relaxed) <= 2, "a second attempt needs a stall of ten seconds");
}

#[tokio::test(start_paused = true)]
async fn the_delay_between_refused_logins_grows_to_fifteen_minutes() {
    let backoff = LoginBackoff::default();
    let secrets = [Secret::from_network("wrong".to_owned())];
    let mut attempts = Vec::new();
    for second in 0..3_600 {
        for _target in 0..3 {
            if backoff.held_back(&secrets).is_none() {
                backoff.refused(&secrets, StatusCode::UNAUTHORIZED, "no");
                attempts.push(second);
            }
        }
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    assert_eq!(attempts, [0, 10, 40, 130, 400, 1_210, 2_110, 3_010]);
}

#[tokio::test]
async fn a_change_that_got_a_web_page_is_not_sent_again_with_new_credentials() {
    #[derive(Debug)]
    struct AlwaysNew;

    impl Credentials for AlwaysNew {
        fn session<'a>(&'a self, _: &'a Transport, _: Option<Rejection<'a>>) -> SessionFuture<'a> {
            Box::pin(async { Ok(Arc::default()) })
        }
    }

    for (request, expected) in [(Request::post("/", &1), 1), (Request::get("/"), 2)] {
        let (endpoint, requests) = start(|_, _| Html("done").into_response()).await;
        let connection = Connection::new(Transport::new(endpoint, LIMITS), Arc::new(AlwaysNew));
        connection.call::<u8>(&request).await.expect_err("it is not JSON");
        assert_eq!(requests.load(Relaxed), expected, "{request:?}");
    }
}

#[tokio::test]
async fn after_a_rate_limit_no_user_of_the_connection_sends_anything() {
    let (endpoint, requests) =
        start(|_, _| (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "3600")]).into_response()).await;
    let connection = connect(endpoint, Login::Anonymous);
    connection.call::<u8>(&Request::get("/")).await.expect_err("it is limited");
    let error = connection.with_limits(LIMITS).call::<u8>(&Request::get("/")).await.expect_err("it still is");
    assert!(error.retry_after().is_some_and(|wait| wait <= throttle::MAX_RETRY_AFTER), "{error:?}");
    assert_eq!(requests.load(Relaxed), 1);
}

#[tokio::test]
async fn only_a_read_is_repeated_after_a_brief_failure() {
    let (endpoint, requests) = start(|earlier, _| match earlier {
        0 | 1 => (StatusCode::BAD_GATEWAY, Html("<title>502</title>")).into_response(),
        2 => (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "0")]).into_response(),
        _ => Json(7).into_response(),
    })
    .await;
    let connection = connect(endpoint, Login::Anonymous);
    connection.call::<u8>(&Request::get("/")).await.expect_err("a change is sent once");
    assert_eq!(requests.load(Relaxed), 1);
    assert_eq!(connection.read::<u8>(&Request::get("/")).await.ok(), Some(7));
}

#[tokio::test(start_paused = true)]
async fn no_minute_has_more_requests_than_the_budget() {
    let throttle = Throttle::default();
    throttle.set_budget(NonZeroU16::new(10)).await;
    let mut starts = Vec::new();
    for request in 0..50 {
        tokio::time::advance(Duration::from_secs(request % 7)).await;
        throttle.spend().await;
        starts.push(Instant::now());
    }
    assert!(starts.windows(11).all(|window| window[10] - window[0] > Duration::from_secs(60)));
    assert_eq!(starts[9] - starts[0], Duration::from_secs(24), "requests within the budget do not wait");
}
