//! A call that outlasts its deadline.

use super::stock_clients::{address, with_topic};
use bytes::Bytes;
use std::convert::Infallible;
use tonic::Code;

/// Over plain HTTP/2, because a gRPC client would answer by its own timer.
#[tokio::test(flavor = "multi_thread")]
async fn a_send_that_outlasts_its_deadline_gets_deadline_exceeded() {
    let (nodes, _) = with_topic(1).await;
    #[allow(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let http = reqwest::Client::builder()
        .no_proxy()
        .http2_prior_knowledge();
    let http = http.build().expect("a client");
    for timeout in ["1n", "1m", "100m"] {
        let never = futures_util::stream::pending::<Result<Bytes, Infallible>>();
        let response = http
            .post(format!(
                "http://{}/imprint.v1.LogService/Send",
                address(&nodes)
            ))
            .header("content-type", "application/grpc")
            .header("grpc-timeout", timeout)
            .body(reqwest::Body::wrap_stream(never));
        let response = response.send().await.expect("a response");
        let code = Code::from_bytes(response.headers()["grpc-status"].as_bytes());
        assert_eq!(code, Code::DeadlineExceeded, "{timeout}");
        // That reason would promise that nothing was stored.
        assert!(!response.headers().contains_key("imprint-reason"));
    }
    nodes.cluster.shutdown().await;
}
