//! Compiles the encoders and decoders of large types once, in the crate that defines them.
//!
//! ## Design notes
//! Derived implementations are generic. An optimised crate therefore compiles its own copy for every type that its
//! messages contain, down to the last field of a spec. The compiler makes one exception: it links to a dependency's
//! copy of a function that is marked `#[inline(never)]`. A derived function cannot have that mark, so each such type
//! says `#[serde(remote = "Self")]`, which derives plain functions, and gets its traits from the list in `lib.rs`.
//!
//! A type belongs in that list if it is large, and another crate encodes it or a type that contains it.

/// Implements `Serialize` and `Deserialize` for types with `#[serde(remote = "Self")]`, and compiles both for the codec.
#[macro_export]
macro_rules! shared_codec {
    ($($name:ty),* $(,)?) => {$(
        impl serde::Serialize for $name {
            #[inline(never)]
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                Self::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            #[inline(never)]
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::deserialize(deserializer)
            }
        }

        // A generic function is compiled only if something names it. The elements of a list have a second encoder.
        const _: () = {
            static _ENCODE: fn(&Vec<$name>) -> Vec<u8> = $crate::codec::encode;
            static _DECODE: fn(&[u8]) -> Result<$name, $crate::codec::DecodeError> = $crate::codec::decode;
        };
    )*};
}
