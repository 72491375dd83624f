//! Compiles the `.proto` files with protox, a compiler in Rust, so that no system `protoc` is needed.

use prost::Message as _;
use std::{env, error::Error, fs, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rustc-check-cfg=cfg(optimised)");
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level != "0") {
        println!("cargo::rustc-cfg=optimised");
    }
    let mut files = Vec::new();
    for entry in fs::read_dir("proto/imprint/v1")? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|ending| ending == "proto"));
    files.sort();
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("imprint_v1.bin"), descriptors.encode_to_vec())?;
    let mut methods = String::new();
    for service in descriptors.file.iter().flat_map(|file| &file.service) {
        let all = service.method.iter();
        for method in all.filter(|method| !method.client_streaming() && !method.server_streaming())
        {
            let [request, response] = [method.input_type(), method.output_type()]
                .map(|name| name.replace(".imprint.v1.", "crate::v1::"));
            let path = format!("/imprint.v1.{}/{}", service.name(), method.name());
            methods += &format!(
                "impl Method for {request} {{ const PATH: &str = {path:?}; type Response = {response}; }}\n"
            );
        }
    }
    fs::write(out.join("unary.rs"), methods)?;
    tonic_prost_build::configure()
        .bytes(".")
        // A test in `node` sees to it that the server has no method left out; fakes in tests answer what they need.
        .generate_default_stubs(true)
        .compile_fds(descriptors)?;
    Ok(())
}
