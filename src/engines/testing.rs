//! A local server and a secret file for this crate's tests.

use std::{path::PathBuf, time::Duration};

use axum::Router;
use tempfile::TempDir;

use crate::{Endpoint, Login, SecretSource};
use quorate_runtime::{
    durable::replace_private_file,
    http::client::{HttpClient, ResponseLimits},
};

pub(crate) const LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(60), body_bytes: 1 << 22 };

pub(crate) async fn serve(router: Router) -> Endpoint {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, router).into_future());
    Endpoint::new(HttpClient::new(), &url)
}

pub(crate) struct SecretFile(TempDir);

impl SecretFile {
    pub(crate) fn new(text: &str) -> Self {
        let file = Self(tempfile::tempdir().expect("a temporary directory"));
        file.write(text);
        file
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("secret")
    }

    pub(crate) fn write(&self, text: &str) {
        replace_private_file(&self.path(), text.as_bytes()).expect("the directory is writable");
    }

    /// Returns the login in which this file holds the password of `user`, or else a token.
    pub(crate) fn login(&self, user: Option<&str>) -> Login {
        Login::new(user.map(str::to_owned), Some(SecretSource::File(self.path())))
    }
}
