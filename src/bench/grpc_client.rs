//! A minimal OTLP/gRPC client for the ingest benchmark.

use std::error::Error;

use axum::{
    body::Bytes,
    http::{Request, Uri},
};
use h2::client::SendRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceResponse;
use prost::Message as _;
use tokio::net::TcpStream;

const EXPORT: &str = "http://bench/opentelemetry.proto.collector.metrics.v1.MetricsService/Export";
/// The length of the compression flag and the message length, which precede a message.
const PREFIX_BYTES: usize = 5;

type Failure = Box<dyn Error + Send + Sync>;

/// One HTTP/2 connection.
pub(crate) struct GrpcClient(SendRequest<Bytes>);

impl GrpcClient {
    pub(crate) async fn connect(url: &str) -> Result<Self, Failure> {
        let url: Uri = url.parse()?;
        let stream = TcpStream::connect(url.authority().ok_or("the URL has no host")?.as_str()).await?;
        stream.set_nodelay(true)?;
        let (client, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(connection);
        Ok(Self(client))
    }

    /// Sends an encoded export request, and fails unless every point was accepted.
    pub(crate) async fn export(&self, message: &[u8]) -> Result<(), Failure> {
        let request = Request::post(EXPORT).header("content-type", "application/grpc").body(())?;
        let ends_with_headers = false;
        let (response, mut stream) =
            self.0.clone().ready().await?.send_request(request, ends_with_headers)?;
        let uncompressed_flag = [0];
        let length = u32::try_from(message.len())?.to_be_bytes();
        let frame = [&uncompressed_flag[..], &length, message].concat();
        let is_last_frame = true;
        stream.send_data(frame.into(), is_last_frame)?;

        let (head, mut body) = response.await?.into_parts();
        let mut reply = Vec::new();
        while let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            reply.extend(data);
        }
        // A failed call has no message, and its status is in the headers.
        let reply =
            reply.get(PREFIX_BYTES..).ok_or_else(|| format!("the call failed: {:?}", head.headers))?;
        match ExportMetricsServiceResponse::decode(reply)?.partial_success {
            Some(part) if part.rejected_data_points > 0 => Err(part.error_message.into()),
            Some(_) | None => Ok(()),
        }
    }
}
