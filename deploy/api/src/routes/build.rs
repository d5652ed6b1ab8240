//! Routes by which clients reach the builder.

use std::sync::Arc;

use futures::FutureExt;
use http::HeaderMap;
use http_body_util::BodyExt;
use shoal_engine::builder::session::SessionOffer;
use shoal_engine::builder::{BuildError, Builder};
use shoal_proto::error::Failure;
use tracing::debug;

use crate::context::Context;
use crate::error::ApiError;
use crate::hijack;
use crate::request::Request;
use crate::response::Answer;
use crate::server::{Grpc, Upgrade, serve_grpc};

/// Returns the function that answers gRPC requests by the builder.
pub(crate) fn grpc_of(builder: &Builder) -> Grpc {
    let builder = builder.clone();
    Arc::new(move |request| {
        let builder = builder.clone();
        async move {
            let response = builder.answer(request).await;
            response.map(|body| {
                body.map_err(|status| Failure::internal(&status))
                    .boxed_unsync()
            })
        }
        .boxed()
    })
}

/// Turns the connection into one on which the client calls the builder's gRPC services.
pub(super) async fn grpc(context: Arc<Context>, mut request: Request) -> Answer {
    let upgrade = http2_upgrade(&mut request)?;
    let grpc = grpc_of(context.engine.builder());
    Ok(hijack::switch_to_http2(upgrade, |io| serve_grpc(io, grpc)))
}

/// Turns the connection into one on which the builder calls gRPC services of the client.
pub(super) async fn session(context: Arc<Context>, mut request: Request) -> Answer {
    let upgrade = http2_upgrade(&mut request)?;
    let offer = session_offer(&request.headers);
    let services = Arc::clone(context.engine.builder().services());
    services.sessions.check(&offer).map_err(refused)?;
    Ok(hijack::switch_to_http2(upgrade, |io| async move {
        let id = offer.id.clone();
        if let Err(error) = services.sessions.serve(offer, io).await {
            debug!(%error, id, "session of a build client ended");
        }
    }))
}

fn refused(error: BuildError) -> ApiError {
    error.failure.into()
}

/// Returns the right to take the connection over for HTTP/2.
fn http2_upgrade(request: &mut Request) -> Result<Upgrade, ApiError> {
    let is_http2 = request.header("upgrade").eq_ignore_ascii_case("h2c");
    request.upgrade.take().filter(|_| is_http2).ok_or_else(|| {
        ApiError::invalid(
            "this route needs an HTTP/2 connection: send the headers `Connection: Upgrade` and \
             `Upgrade: h2c`",
        )
    })
}

/// Reads the headers with which a client describes its session. Names of folders in them may have any
/// encoding.
fn session_offer(headers: &HeaderMap) -> SessionOffer {
    let texts = |name: &str| {
        let values = headers.get_all(name).into_iter();
        values.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    let text = |name: &str| texts(name).next().unwrap_or_default();
    SessionOffer {
        id: text("x-docker-expose-session-uuid"),
        name: text("x-docker-expose-session-name"),
        shared_key: text("x-docker-expose-session-sharedkey"),
        methods: texts("x-docker-expose-session-grpc-method").collect(),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_session_is_described_by_its_headers() {
        let mut headers = HeaderMap::new();
        let mut add = |name, value: &'static [u8]| {
            headers.append(name, HeaderValue::from_bytes(value).expect("value"));
        };
        add("x-docker-expose-session-uuid", b"abc");
        add("x-docker-expose-session-sharedkey", "größe:1".as_bytes());
        add("x-docker-expose-session-grpc-method", b"/a/B");
        add("x-docker-expose-session-grpc-method", b"/a/C");
        let offer = session_offer(&headers);
        assert_eq!((offer.id.as_str(), offer.name.as_str()), ("abc", ""));
        assert_eq!(offer.shared_key, "größe:1");
        assert_eq!(offer.methods, ["/a/B", "/a/C"]);
    }
}
