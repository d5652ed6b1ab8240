//! The dashboard: web pages, and the server that connects them to the API. It runs in `shoal dashboard` on loopback,
//! or on the managers behind a route (`hosted.rs`, where nothing but signing in is open).
//!
//! | route | purpose | needs the token |
//! |---|---|---|
//! | `GET /`, `GET /FILE` | the files below `web` | no |
//! | `POST /session` | trades the code of a link for the token | no |
//! | `/api/PATH` | one of the API's routes in `routes.rs` | yes |
//! | `GET /stream/PATH` | events, logs, a terminal or the run of a backup, as a websocket | yes |
//! | `GET /about` | the name of the cluster | yes |
//! | `POST /edit` | an [`Edit`] | yes |
//!
//! ## Design notes
//! - The server has only the rights of its context, or of the browser's session. The daemon checks
//!   each request, so neither the server nor the pages enforce roles. A browser's session can only read.
//! - Browsers send a cookie to all ports of a host, and so to the servers of other local users. The
//!   pages therefore keep the token in the storage of their origin, and send it in a header.
//! - A browser opens six connections to an origin, for all tabs together. Websockets do not count,
//!   so they carry everything that lasts.
//! - The pages are ES modules that the browser loads as they are written, so the build needs no
//!   Node.js. `web/main.js` is their entry.

mod backend;
mod budget;
mod files;
mod hosted;
mod origin;
mod response;
mod routes;
mod server;
mod session;
mod stream;

pub use backend::{Backend, Call, Edit, Response};
pub use response::Error;
pub use server::Dashboard;
