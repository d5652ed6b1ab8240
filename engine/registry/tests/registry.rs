//! Tests of pulls and pushes with a registry that can be told to misbehave. They run as root,
//! because layers contain files with owners.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod registry {
    mod damage;
    mod dropped;
    mod faults;
    mod lists;
    mod logins;
    mod node;
    mod peers;
    mod platforms;
    mod pulls;
    mod pushes;
    mod searches;
    mod sent;
    mod server;
    mod signatures;
    mod task_images;
    mod tls;
}
