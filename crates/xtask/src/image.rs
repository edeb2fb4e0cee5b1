//! Builds the OCI image with buildah, from the staged programs and this machine's C library.
use std::fs;
use std::path::Path;

use crate::Result;
use crate::cargo::{command, execute, output};

const NAME: &str = "localhost/isx:latest";
/// The roots for backups to S3, and the licences of the shared libraries. A distribution may lack some of them.
const HOST_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/usr/share/doc/libc6/copyright",
    "/usr/share/doc/libgcc-s1/copyright",
    "/usr/share/common-licenses/LGPL-2.1",
];
const WRITTEN_FILES: [(&str, &str); 3] = [
    ("etc/passwd", "isx:x:7401:7401::/var/lib/isx:/nonexistent\n"),
    ("etc/group", "isx:x:7401:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
];

pub fn build(stage: &Path, archive: &Path) -> Result {
    if command("buildah", "--version").output().is_err() {
        eprintln!("warning: buildah is not installed, so no container image is built");
        return Ok(());
    }
    let context = stage.with_file_name("image");
    let root = context.join("root");
    for folder in ["root/usr/share/doc", "root/etc", "root/tmp", "volume"] {
        fs::create_dir_all(context.join(folder))?;
    }
    execute(command("cp", "-r").args([stage.join("bin"), root.join("usr")]))?;
    execute(command("cp", "-r").args([stage.join("share/doc/isx"), root.join("usr/share/doc")]))?;
    let libraries = output(command("ldd", "").args([stage.join("bin/isxd"), stage.join("bin/isxctl")]))?;
    let libraries = libraries
        .lines()
        .filter(|line| line.starts_with('\t'))
        .flat_map(str::split_whitespace);
    for path in libraries
        .chain(HOST_FILES)
        .filter(|path| path.starts_with('/') && Path::new(path).exists())
    {
        execute(command("cp", "--dereference --parents").arg(path).arg(&root))?;
    }
    for (path, text) in WRITTEN_FILES {
        fs::write(root.join(path), text)?;
    }
    execute(command("chmod", "-R u=rwX,go=rX").arg(&root))?;
    execute(command("chmod", "1777").arg(root.join("tmp")))?;

    // A store of its own leaves the user's images alone.
    let buildah = |arguments: &str| {
        let mut buildah = command("buildah", "--storage-driver vfs --root");
        buildah
            .arg(context.with_file_name("store"))
            .arg("--runroot")
            .arg(context.with_file_name("run"));
        buildah.args(arguments.split(' '));
        buildah
    };
    execute(
        buildah(&format!(
            "build --quiet --pull=never --isolation chroot --file packaging/Containerfile --tag {NAME}"
        ))
        .arg(&context),
    )?;
    execute(buildah(&format!("push --quiet {NAME}")).arg(format!("oci-archive:{}:{NAME}", archive.display())))?;
    // Without root, only buildah can remove files that belong to the image's user.
    output(&mut buildah("rmi --all"))?;
    for folder in ["image", "store", "run"] {
        fs::remove_dir_all(context.with_file_name(folder))?;
    }
    println!("{}", archive.display());
    Ok(())
}
