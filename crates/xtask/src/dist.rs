//! Builds the Debian package and the tarball. Both hold one staged tree, which belongs in `/usr`.
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::Result;
use crate::cargo::{cargo, command, execute, output, repository};

const CARGO_DEB_VERSION: &str = "3.8.0";
/// `[package.metadata.deb]` in Cargo.toml names this directory too.
const STAGE: &str = "target/dist/stage";

/// Files of the repository, and their paths in the tree. A path that ends with `/` keeps the file's name.
const FILES: [(&str, &str); 13] = [
    ("packaging/systemd/isxd.service", "lib/systemd/system/"),
    ("packaging/systemd/isxd@.service", "lib/systemd/system/"),
    ("packaging/systemd/isx-backup.service", "lib/systemd/system/"),
    ("packaging/systemd/isx-backup.timer", "lib/systemd/system/"),
    ("packaging/systemd/sysusers.conf", "lib/sysusers.d/isx.conf"),
    ("packaging/systemd/60-isx.conf", "lib/sysctl.d/"),
    ("packaging/systemd/backup.env", "share/doc/isx/"),
    ("README.md", "share/doc/isx/"),
    ("CHANGELOG.md", "share/doc/isx/"),
    ("SECURITY.md", "share/doc/isx/"),
    ("LICENSE-APACHE", "share/doc/isx/"),
    ("LICENSE-MIT", "share/doc/isx/"),
    ("THIRD-PARTY-NOTICES.md", "share/doc/isx/"),
];

/// A shell, the file that `isxd generate-docs` writes for it, and where the shell looks.
const COMPLETIONS: [(&str, &str, &str); 3] = [
    ("bash", "isxd.bash", "share/bash-completion/completions/isxd"),
    ("fish", "isxd.fish", "share/fish/vendor_completions.d/isxd.fish"),
    ("zsh", "_isxd", "share/zsh/vendor-completions/_isxd"),
];

/// Packs the programs in `programs`, or those of a release build.
pub fn run(programs: Option<&str>) -> Result {
    if programs.is_none() {
        execute(&mut cargo(
            "build --locked --release --package isx --bins --target-dir target",
        ))?;
    }
    install_cargo_deb()?;
    let (dist, stage) = (repository().join("target/dist"), repository().join(STAGE));
    if dist.exists() {
        fs::remove_dir_all(&dist)?;
    }
    fill(
        &stage,
        &programs.map_or(Ok(repository().join("target/release")), std::path::absolute)?,
    )?;
    execute(command("chmod", "-R u=rwX,go=rX").arg(&stage))?;

    execute(&mut cargo(
        "deb --package isx --no-build --no-strip --output target/dist/",
    ))?;
    let name = format!("isx-{}-{}-linux", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    fs::rename(&stage, dist.join(&name))?;
    execute(
        command(
            "tar",
            &format!("--sort=name --owner=0 --group=0 -czf {name}.tar.gz {name}"),
        )
        .current_dir(&dist),
    )?;
    println!("{}.tar.gz", dist.join(&name).display());
    Ok(fs::remove_dir_all(dist.join(name))?)
}

fn install_cargo_deb() -> Result {
    let found = cargo("deb --version").output()?;
    if String::from_utf8_lossy(&found.stdout)
        .trim()
        .ends_with(CARGO_DEB_VERSION)
    {
        return Ok(());
    }
    execute(&mut cargo(&format!(
        "install --locked --version {CARGO_DEB_VERSION} --no-default-features cargo-deb"
    )))
}

fn fill(stage: &Path, programs: &Path) -> Result {
    let write = |path: &str, content: &[u8]| -> Result {
        let path = stage.join(path);
        fs::create_dir_all(path.parent().unwrap_or(stage))?;
        Ok(fs::write(path, content)?)
    };
    for (source, target) in FILES {
        let name = source
            .rsplit('/')
            .next()
            .filter(|_| target.ends_with('/'))
            .unwrap_or("");
        write(&format!("{target}{name}"), &fs::read(repository().join(source))?)?;
    }
    let (bin, manual) = (stage.join("bin"), stage.join("share/man/man1"));
    [&bin, &manual].into_iter().try_for_each(fs::create_dir_all)?;
    for name in ["isxd", "isxctl"] {
        execute(command("strip", "-o").args([bin.join(name), programs.join(name)]))?;
    }
    // Found through PATH, a program does not write the staged path into its completions.
    let staged = |name: &str, arguments: &str| -> Command {
        let mut program = command(name, arguments);
        program.env("PATH", &bin);
        program
    };
    output(staged("isxctl", "man --quiet --out").arg(&manual))?;
    output(staged("isxd", "generate-docs").arg(&manual))?;
    for (shell, generated, target) in COMPLETIONS {
        write(target, &fs::read(manual.join(generated))?)?;
        fs::remove_file(manual.join(generated))?;
        write(
            &target.replace("isxd", "isxctl"),
            output(staged("isxctl", "completion").arg(shell))?.as_bytes(),
        )?;
    }
    execute(command("gzip", "-9 --no-name --recursive").arg(manual))
}
