//! Tests with servers that send valid, invalid, late or oversized responses.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

/// A server that sends these bytes as the response to one request. The task returns the request.
async fn one_response(response: Vec<u8>) -> (Admin, tokio::task::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        let mut buffer = [0; 4096];
        loop {
            let n = stream.read(&mut buffer).await.unwrap();
            request.extend_from_slice(&buffer[..n]);
            let text = String::from_utf8_lossy(&request).to_string();
            let body_len =
                text.lines().find_map(|l| l.strip_prefix("content-length: ")?.parse::<usize>().ok());
            let head = text.find("\r\n\r\n").map(|at| at + 4);
            if n == 0 || head.is_some_and(|head| request.len() >= head + body_len.unwrap_or(0)) {
                break;
            }
        }
        let _ = stream.write_all(&response).await;
        String::from_utf8_lossy(&request).to_string()
    });
    (Admin::at(Arc::new(Metrics::default()), address, "secret\n"), serving)
}

fn http(status: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len())
        .into_bytes()
}

#[tokio::test]
async fn responses_are_parsed_and_the_token_is_sent() {
    let body = r#"{"brokerId":3,"safe":false,"blocking":[{"topic":"t","partition":1,"reason":"r"}],"unavoidable":[],
        "reasons":[],"blockingCount":1,"unavoidableCount":0,"added":"later"}"#;
    let (admin, serving) = one_response(http("200 OK", body)).await;
    let answer = admin.pre_restart(3).await.unwrap();
    assert!(!answer.safe);
    assert_eq!(answer.blocking[0].topic, "t");
    let request = serving.await.unwrap();
    assert!(request.starts_with("GET /v1/brokers/3/pre-restart HTTP/1.1\r\n"), "{request}");
    assert!(request.contains("authorization: Bearer secret\r\n"), "{request}");
    assert!(admin.metrics.encode().unwrap().contains("{call=\"pre_restart\",result=\"ok\"} 1"));
}

#[tokio::test]
async fn the_configuration_is_sent_as_the_body() {
    let (admin, serving) = one_response(http("200 OK", r#"{"valid":false,"errors":["no"]}"#)).await;
    let answer = admin.check_config("num.partitions: 3\n").await.unwrap();
    assert_eq!(answer, ConfigCheck { valid: false, errors: vec!["no".to_string()] });
    assert!(serving.await.unwrap().ends_with("\r\n\r\nnum.partitions: 3\n"));
}

#[tokio::test]
async fn not_ready_is_not_an_error() {
    let body = r#"{"ready":false,"reasons":["placed: waiting for an address"]}"#;
    let (admin, _serving) = one_response(http("503 Service Unavailable", body)).await;
    assert_eq!(admin.readiness().await.unwrap().reasons, ["placed: waiting for an address"]);
}

#[tokio::test]
async fn a_plan_may_be_larger_than_other_responses() {
    let plan = BalancePlan { obstacles: vec!["x".repeat(RESPONSE_BYTES_MAX)], ..BalancePlan::default() };
    let (admin, _serving) = one_response(http("200 OK", &serde_json::to_string(&plan).unwrap())).await;
    assert!(admin.balance().await.unwrap() == plan);
    let (admin, _serving) = one_response(http("503 Service Unavailable", "")).await;
    assert!(admin.balance().await.is_err());
}

#[tokio::test]
async fn unexpected_responses_are_errors() {
    let (admin, _serving) = one_response(http("401 Unauthorized", r#"{"error":"no token"}"#)).await;
    let e = admin.identity().await.unwrap_err();
    assert!(matches!(&e, AdminError::Refused { status: StatusCode::UNAUTHORIZED, .. }), "{e}");
    assert!(e.to_string().contains("no token"));

    let (admin, _serving) = one_response(http("200 OK", r#"{"safe":"yes"}"#)).await;
    assert!(matches!(admin.pre_restart(0).await, Err(AdminError::Malformed { .. })));

    let (admin, _serving) = one_response(b"not HTTP at all\r\n\r\n".to_vec()).await;
    assert!(matches!(admin.identity().await, Err(AdminError::Http(..))));

    let (admin, _serving) = one_response(http("200 OK", &" ".repeat(RESPONSE_BYTES_MAX + 1))).await;
    assert!(matches!(admin.identity().await, Err(AdminError::Http(..))));

    // The response is shorter than its content-length.
    let (admin, _serving) = one_response(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{}".to_vec()).await;
    assert!(matches!(admin.identity().await, Err(AdminError::Http(..))));
}

#[tokio::test(start_paused = true)]
async fn a_call_to_an_unresponsive_broker_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admin = Admin::at(Arc::new(Metrics::default()), listener.local_addr().unwrap(), "secret");
    assert!(matches!(admin.identity().await, Err(AdminError::Timeout(..))));
}
