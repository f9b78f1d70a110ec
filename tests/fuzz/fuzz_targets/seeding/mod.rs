//! Writes the seeds of a target to `corpus/TARGET`, and its dictionary to `corpus/TARGET.dict`.

use std::{fs, io, path::Path};

use umbel_fuzz::seeds;

/// Runs before libFuzzer reads these files.
pub fn init() {
    write(env!("CARGO_BIN_NAME")).expect("a writable corpus folder");
}

fn write(target: &str) -> io::Result<()> {
    let seeds = seeds::of_target(target);
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("corpus/{target}"));
    fs::create_dir_all(&folder)?;
    for (number, input) in seeds.inputs.iter().enumerate() {
        fs::write(folder.join(format!("seed-{number}")), input)?;
    }

    // libFuzzer rejects an empty file.
    let mut dictionary = String::from("# One word per line\n");
    for word in seeds.words {
        let escaped: String = word.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        dictionary += &format!("\"{escaped}\"\n");
    }
    fs::write(folder.with_extension("dict"), dictionary)
}
