//! The kinds of object in the store.
//!
//! A new kind needs its type, its id in `shoal_proto::id`, a row at the end of this file, and methods by which readers
//! call [`Store::find`](super::Store::find) and [`Store::all`](super::Store::all). The store then writes, deletes and
//! snapshots its objects. A kind with rules or indexes of its own also has arms in `apply.rs` and `index.rs`.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::id::{
    AttachmentId, CertificateId, ClusterId, ConfigId, Id, ImageNameId, NetworkId, NodeId,
    ProblemId, ProtectionId, ReceiverId, SecretId, ServiceId, StackId, TaskId, VolumeId,
};
use shoal_proto::object::backup::Protection;
use shoal_proto::object::certificate::Certificate;
use shoal_proto::object::image::{KeptImage, Tag};
use shoal_proto::object::problem::ProblemRecord;
use shoal_proto::object::problem::receiver::Receiver;
use shoal_proto::object::stack::Stack;
use shoal_proto::object::{
    Attachment, Cluster, Config, Meta, Network, Node, Secret, Service, Task, Volume,
};

/// The type of one kind of object.
pub(super) trait Kind: Sized + 'static {
    type Id: Id;
    /// The position of the kind's row.
    const ROW: usize;

    /// Returns `None` for an object of another kind.
    fn of(object: &Object) -> Option<&Arc<Self>>;
}

macro_rules! kinds {
    ($($kind:ident($id:ident) $name:literal |$object:ident| $key:expr,)*) => {
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        pub enum Object {
            $($kind(Arc<$kind>),)*
        }

        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum ObjectKey {
            $($kind($id),)*
        }

        enum Row {
            $($kind,)*
        }

        pub(super) const ROWS: usize = [$($name),*].len();

        impl Object {
            pub fn key(&self) -> ObjectKey {
                match self {
                    $(Self::$kind($object) => ObjectKey::$kind($key),)*
                }
            }

            pub fn meta(&self) -> &Meta {
                match self {
                    $(Self::$kind(object) => &object.meta,)*
                }
            }

            /// Copies the object if it is shared.
            pub(super) fn meta_mut(&mut self) -> &mut Meta {
                match self {
                    $(Self::$kind(object) => &mut Arc::make_mut(object).meta,)*
                }
            }
        }

        impl ObjectKey {
            /// Returns the name of this kind of object, for messages.
            pub const fn kind(self) -> &'static str {
                match self {
                    $(Self::$kind(_) => $name,)*
                }
            }

            /// Returns the row of the kind, and the bits of the id.
            pub(super) const fn parts(self) -> (usize, u128) {
                match self {
                    $(Self::$kind(id) => ($kind::ROW, id.bits()),)*
                }
            }
        }

        impl fmt::Display for ObjectKey {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$kind(id) => write!(f, "{} {id}", $name),)*
                }
            }
        }

        $(impl Kind for $kind {
            type Id = $id;
            const ROW: usize = Row::$kind as usize;

            fn of(object: &Object) -> Option<&Arc<Self>> {
                match object {
                    Object::$kind(object) => Some(object),
                    _ => None,
                }
            }
        }

        impl From<$kind> for Object {
            fn from(object: $kind) -> Self {
                Self::$kind(Arc::new(object))
            }
        }

        impl From<Arc<$kind>> for Object {
            fn from(object: Arc<$kind>) -> Self {
                Self::$kind(object)
            }
        })*
    };
}

// The type, the type of its id, the name for messages, and the id of an object. The names of the types are stored, and
// the order of the rows is that of `ObjectKey` and of snapshots.
kinds! {
    Cluster(ClusterId) "cluster" |cluster| cluster.id,
    Node(NodeId) "node" |node| node.id,
    Service(ServiceId) "service" |service| service.id,
    Task(TaskId) "task" |task| task.id,
    Network(NetworkId) "network" |network| network.id,
    Secret(SecretId) "secret" |secret| secret.id,
    Config(ConfigId) "config" |config| config.id,
    Attachment(AttachmentId) "attachment" |attachment| attachment.id,
    Tag(ImageNameId) "tag" |tag| ImageNameId::of(&tag.name),
    KeptImage(ImageNameId) "image" |kept| ImageNameId::of(&kept.image.name),
    Stack(StackId) "stack" |stack| stack.id(),
    Volume(VolumeId) "volume" |volume| volume.id,
    Protection(ProtectionId) "record of backups" |record| record.id(),
    Certificate(CertificateId) "certificate" |record| record.id(),
    ProblemRecord(ProblemId) "record of a problem" |record| record.id(),
    Receiver(ReceiverId) "receiver" |receiver| receiver.id(),
}
