//! The codec of all calls on the cluster port.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Size with which the buffers of a stream begin. A manager has thousands of streams that carry little more than
/// heartbeats, and tonic's default would give each of them 16 KiB.
const BUFFER_BYTES: usize = 256;
/// Size from which waiting messages are no longer joined; tonic's default.
const JOINED_BYTES: usize = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct WireCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Codec for WireCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, JOINED_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, JOINED_BYTES))
    }
}
