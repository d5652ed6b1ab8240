//! Tests of images, layers and snapshots on a real file system. They run as root, because they need
//! file owners, device nodes and mounts.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]
#![expect(
    clippy::too_many_lines,
    reason = "a live test runs many steps on the same images"
)]

mod images {
    mod clients;
    mod crash;
    mod damage;
    mod documents;
    mod hostile;
    mod layers;
    mod platforms;
    mod sent;
    mod snapshots;
    mod store;
    mod support;
    mod workspace;
}
