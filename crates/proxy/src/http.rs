//! The HTTP port: `/livez`, `/readyz`, `/metrics`, and the status page of a sharded cluster.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::groups::Groups;

/// How long a request may take.
const REQUEST_WAIT: Duration = Duration::from_secs(10);
const PAGE_HEADERS: [(HeaderName, &str); 3] = [
    (CONTENT_TYPE, "text/html; charset=utf-8"),
    (CACHE_CONTROL, "no-store"),
    (CONTENT_SECURITY_POLICY, "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'"),
];

pub(crate) async fn serve(groups: Arc<Groups>, listener: TcpListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let groups = groups.clone();
        tokio::spawn(async move {
            let groups = &groups;
            let service =
                service_fn(|request| async move { Ok::<_, Infallible>(answer(groups, request).await) });
            let mut server = http1::Builder::new();
            server.timer(TokioTimer::new()).keep_alive(false);
            // An error only concerns this client.
            let _ = timeout(REQUEST_WAIT, server.serve_connection(TokioIo::new(stream), service)).await;
        });
    }
}

async fn answer(groups: &Groups, request: Request<Incoming>) -> Response<Full<Bytes>> {
    if groups.count() > 1 && request.method() == Method::GET && request.uri().path() == "/" {
        let mut response = Response::new(Full::new(groups.overview.page(groups).await.into()));
        response
            .headers_mut()
            .extend(PAGE_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
        return response;
    }
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, path) => match path {
            // Liveness concerns only this process. If it depended on the cluster, an outage would restart all
            // proxies, and their clients would send commands again.
            "/livez" => (StatusCode::OK, "alive\n".to_owned()),
            "/readyz" => match groups.readiness() {
                (true, text) => (StatusCode::OK, text),
                (false, text) => (StatusCode::SERVICE_UNAVAILABLE, text),
            },
            "/metrics" => (StatusCode::OK, groups.metrics.text(&groups.serving())),
            _ => (StatusCode::NOT_FOUND, "this port serves /livez, /readyz and /metrics\n".to_owned()),
        },
        _ => (StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n".to_owned()),
    };
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    response
}
