//! Keys and signatures of images, in cosign's formats.
