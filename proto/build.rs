//! Compiles the protobuf file of the cluster port. No protoc is needed on the build machine.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/shoal.proto");
    let files = protox::compile(["proto/shoal.proto"], ["proto"])?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::wire::WireCodec")
        .compile_fds(files)?;
    Ok(())
}
