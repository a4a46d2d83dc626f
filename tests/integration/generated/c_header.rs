//! `include/tenure.h` is what cbindgen makes of `src/ffi` now. `make fix` regenerates it.

use std::path::Path;

fn generated(root: &Path) -> String {
    let mut config = cbindgen::Config::from_file(root.join("cbindgen.toml")).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let mut parts = version.split('.');
    let after = config.after_includes.take().unwrap();
    let mut part = || parts.next().unwrap();
    let after =
        after.replace("@MAJOR@", part()).replace("@MINOR@", part()).replace("@PATCH@", part());
    config.after_includes = Some(after.replace("@VERSION@", version));
    let mut text = Vec::new();
    cbindgen::Builder::new()
        .with_config(config)
        .with_src(root.join("src/base/status.rs"))
        .with_src(root.join("src/ffi/mod.rs"))
        .generate()
        .unwrap()
        .write(&mut text);
    // The statuses are of one enum but carry the library's prefix alone; the cell and the routes are
    // declared in two headers, where a typedef could stand only once.
    String::from_utf8(text)
        .unwrap()
        .replace("TENURE_STATUS_", "TENURE_")
        .replace("const tenure_gate_cell *", "const struct tenure_gate_cell *")
        .replace("const tenure_routes *", "const struct tenure_routes *")
}

/// Fails unless the checked-in file has this text. `make fix` writes it instead.
fn check_file(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    let present = std::fs::read_to_string(&path).unwrap_or_default();
    let line = present.lines().zip(text.lines()).position(|(a, b)| a != b);
    assert!(present == text, "{name} differs (first at line {line:?}); `make fix` regenerates it");
}

#[test]
fn the_header_is_that_of_the_source() {
    check_file("include/tenure.h", &generated(Path::new(env!("CARGO_MANIFEST_DIR"))));
}

/// Returns the type in `src/ffi/unsupported` that has the ABI of a C parameter.
fn stub_type(parameter: &str) -> &'static str {
    match parameter.trim().rsplit_once(' ').unwrap().0 {
        name if parameter.contains('*') || name.ends_with("_fn") => "Address",
        "struct tenure_bytes" => "Bytes",
        "struct tenure_read" => "Read",
        name if name.starts_with("struct tenure_") => "Handle",
        "uint64_t" => "u64",
        "int64_t" => "i64",
        "uint32_t" => "u32",
        "int32_t" => "i32",
        "size_t" => "usize",
        "bool" => "bool",
        other => panic!("no stub type for {other}"),
    }
}

#[test]
fn minimal_build_has_a_stub_for_every_omitted_function() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |module: &str| std::fs::read_to_string(root.join(format!("src/ffi/{module}.rs")));
    let (header, modules) = (generated(root), read("mod").unwrap());
    let mut stubs = "// Generated from the header by `make fix`.\n".to_owned();
    for omitted in modules.split("#[cfg(feature = \"cluster\")]\nmod ").skip(1) {
        let source = read(omitted.split_once(';').unwrap().0).unwrap();
        let functions = source.split("extern \"C\" fn ").skip(1);
        let names = functions.map(|function| function.split_once('(').unwrap().0);
        for name in names.filter(|name| name.starts_with("tenure_")) {
            let Some((_, declared)) = header.split_once(&format!("\nint32_t {name}(")) else {
                assert!(name.ends_with("_free"), "{name} cannot return TENURE_UNSUPPORTED");
                stubs += &format!("free_nothing!({name});\n");
                continue;
            };
            // The commas inside a function pointer's parameter list separate nothing here.
            let mut depth = 0;
            let is_separator = |c: char| {
                depth += i32::from(c == '(') - i32::from(c == ')');
                c == ',' && depth == 0
            };
            let list = declared.split_once(");").unwrap().0;
            let mut parameters: Vec<_> = list.split(is_separator).collect();
            assert!(parameters.pop().unwrap().ends_with("*err"), "{name}");
            let types: Vec<_> = parameters.into_iter().map(stub_type).collect();
            stubs += &format!("unsupported!({name}({}));\n", types.join(", "));
        }
    }
    check_file("src/ffi/unsupported/functions.rs", &stubs);
}

#[test]
fn every_function_says_what_it_takes_and_gives() {
    let text = generated(Path::new(env!("CARGO_MANIFEST_DIR")));
    let returns = ["int32_t ", "uint32_t ", "uint64_t ", "void ", "bool ", "const char *"];
    let (mut seen, mut missing) = (0, Vec::new());
    for block in text.split("/**").skip(1) {
        let Some((doc, code)) = block.split_once("*/") else { continue };
        let code = code.trim_start();
        let Some(declared) =
            returns.iter().find_map(|r| code.strip_prefix(r)).filter(|c| c.starts_with("tenure_"))
        else {
            continue;
        };
        seen += 1;
        let name = declared.split('(').next().unwrap();
        missing.extend(
            ["Returns:", "Threads:", "Since:"]
                .into_iter()
                .filter(|w| !doc.contains(w))
                .map(|w| format!("{name}: {w}")),
        );
        if !declared.contains("(void)") && !doc.contains("Parameters:") {
            missing.push(format!("{name}: Parameters:"));
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
    assert!(seen > 40, "only {seen} functions were found");
}
