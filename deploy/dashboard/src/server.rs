//! The HTTP server. It listens on loopback, for a browser or for the proxy of the routes.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Either, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use crate::backend::{Backend, Call};
use crate::hosted::{self, Hosted, Verdict};
use crate::origin::{self, header};
use crate::response::{self, Error, Response};
use crate::session::Session;
use crate::stream::Relay;
use crate::{files, routes};

#[cfg(test)]
mod tests;

/// Further connections wait in the listener's queue.
const CONNECTION_LIMIT: usize = 256;
const HOSTED_CONNECTION_LIMIT: usize = 2048;
const HEAD_LIMIT_BYTES: usize = 32 << 10;
const BODY_LIMIT_BYTES: usize = 64 << 10;

type Request = http::Request<Incoming>;

pub struct Dashboard<B> {
    listener: TcpListener,
    address: SocketAddr,
    /// The name of the cluster, for people.
    name: String,
    session: Session,
    /// `None` in `shoal dashboard`.
    hosted: Option<Hosted>,
    backend: B,
}

impl<B: Backend> Dashboard<B> {
    /// Listens on 127.0.0.1. Port 0 selects a free port.
    pub async fn bind(port: u16, name: &str, backend: B) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        Self::new(listener, name, None, backend)
    }

    /// Serves the requests that a proxy has received for `host`. The backend gets the secret of each browser.
    pub fn hosted(listener: std::net::TcpListener, host: &str, backend: B) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Self::new(
            TcpListener::from_std(listener)?,
            host,
            Some(Hosted::new(host)),
            backend,
        )
    }

    fn new(
        listener: TcpListener,
        name: &str,
        hosted: Option<Hosted>,
        backend: B,
    ) -> io::Result<Self> {
        Ok(Self {
            address: listener.local_addr()?,
            listener,
            name: name.to_owned(),
            session: Session::new(),
            hosted,
            backend,
        })
    }

    /// Returns a link that admits one browser. The code is in the fragment, so a program that only
    /// fetches the link for a preview does not use it up.
    pub fn new_link(&self) -> String {
        format!("http://{}/#code={}", self.address, self.session.new_code())
    }

    /// Serves browsers until the listener fails.
    pub async fn run(&self) -> io::Result<()> {
        let limit = match self.hosted {
            Some(_) => HOSTED_CONNECTION_LIMIT,
            None => CONNECTION_LIMIT,
        };
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if connections.len() < limit => {
                    connections.push(self.serve(accepted?.0));
                }
                Some(()) = connections.next() => {}
            }
        }
    }

    async fn serve(&self, connection: TcpStream) {
        let relay = Cell::new(None);
        let service = service_fn(|request| self.respond(request, &relay));

        // Errors mean that the browser has left, or has sent no request for 30 s.
        let _ = connection.set_nodelay(true);
        let _ = http1::Builder::new()
            .timer(TokioTimer::new())
            .max_buf_size(HEAD_LIMIT_BYTES)
            .serve_connection(TokioIo::new(connection), service)
            .with_upgrades()
            .await;

        if let Some(relay) = relay.take() {
            relay.run(&self.backend).await;
        }
    }

    async fn respond(
        &self,
        request: Request,
        relay: &Cell<Option<Relay>>,
    ) -> Result<Response, Infallible> {
        let result = self.route(request, relay).await;
        let mut response = result.unwrap_or_else(Error::into_response);
        response::protect(&mut response);
        if self.hosted.is_some() {
            hosted::protect(&mut response);
        }
        Ok(response)
    }

    async fn route(
        &self,
        request: Request,
        relay: &Cell<Option<Relay>>,
    ) -> Result<Response, Error> {
        let secret = match &self.hosted {
            Some(hosted) => match hosted.judge(&request, &self.backend).await? {
                Verdict::Admitted(secret) => Some(secret),
                Verdict::Answered(response) => return Ok(response),
            },
            None => origin::check(&request).map(|()| None)?,
        };
        let method = request.method().clone();
        let target = request.uri().to_string();

        if method == Method::GET
            && let Some(file) = files::find(request.uri().path())
        {
            return Ok(file);
        }
        if method == Method::POST && target == "/session" {
            return self.sign_in(&request);
        }
        if secret.is_none() && !self.session.admits(credential(&request)) {
            let message = "open the link that `shoal dashboard` has printed";
            return Err(Error::new(StatusCode::UNAUTHORIZED, message));
        }

        if let Some(target) = target.strip_prefix("/api") {
            self.forward(target, request, secret).await
        } else if let Some(target) = target.strip_prefix("/stream") {
            let (accepted, response) = Relay::accept(
                request,
                Call {
                    secret,
                    ..routes::stream(target)?
                },
            )?;
            relay.set(Some(accepted));
            Ok(response)
        } else if target == "/about" {
            Ok(response::json(&json!({ "Name": self.name })))
        } else if method == Method::POST && target == "/edit" {
            let warnings = self.backend.edit(read_json(request).await?).await?;
            Ok(response::json(&json!({ "Warnings": warnings })))
        } else {
            Err(Error::new(StatusCode::NOT_FOUND, "page not found"))
        }
    }

    fn sign_in(&self, request: &Request) -> Result<Response, Error> {
        match self.session.redeem(credential(request)) {
            Some(token) => Ok(response::json(&json!({ "Token": token }))),
            None => Err(Error::new(
                StatusCode::UNAUTHORIZED,
                "this link is used up or has expired",
            )),
        }
    }

    /// No header passes in either direction, so the daemon never sees the token or other cookies.
    async fn forward(
        &self,
        target: &str,
        request: Request,
        secret: Option<String>,
    ) -> Result<Response, Error> {
        let mut call = routes::request(request.method(), target)?;
        call.secret = secret;
        if call.method == Method::POST {
            call.body = read_json(request).await?;
        }

        let body = self.backend.send(call).await?.into_body();
        Ok(response::typed(response::JSON, Either::Right(body)))
    }
}

/// A page cannot add headers to a websocket, so it offers the token as a second protocol.
fn credential(request: &Request) -> &str {
    let bearer = header(request, "authorization").strip_prefix("Bearer ");
    let protocol = header(request, "sec-websocket-protocol").strip_prefix("shoal,");
    bearer.or(protocol).unwrap_or("").trim()
}

async fn read_json<T: DeserializeOwned>(request: Request) -> Result<T, Error> {
    let body = Limited::new(request.into_body(), BODY_LIMIT_BYTES);
    let bytes = body.collect().await.map_err(invalid_body)?.to_bytes();
    serde_json::from_slice(&bytes).map_err(invalid_body)
}

fn invalid_body(cause: impl std::fmt::Display) -> Error {
    Error::new(
        StatusCode::BAD_REQUEST,
        format!("invalid request body: {cause}"),
    )
}
