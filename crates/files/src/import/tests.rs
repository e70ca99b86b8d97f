//! The files come from the programs with which users make them.
//!
//! Needs: archives

mod vms;

use super::*;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

/// A directory with `d.img`, which has data at both ends of a hole.
struct Files(tempfile::TempDir);

impl Files {
    fn after(script: &str) -> Files {
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "seq 20000 >d.img; truncate -s 1088K d.img; seq 20000 | head -c 64K >>d.img; echo hello >README
             to() {{ qemu-img convert -f raw -O \"$1\" ${{3:+-o $3}} d.img \"$2\"; }}
             {script}"
        );
        let output = Command::new("bash").args(["-ec", &script]).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        Files(dir)
    }

    fn bytes(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.0.path().join(name)).unwrap()
    }

    fn path(&self, name: &str) -> Origin {
        Origin::Path(self.0.path().join(name))
    }

    /// Each file gives the disk: from a path, and as a stream that is padded like an upload.
    async fn give_the_disk(&self, names: &str) {
        for name in names.split_whitespace() {
            self.gives_the_disk(name).await;
            let mut padded = self.bytes(name);
            padded.resize(padded.len().next_multiple_of(512), 0);
            let found = disk(&serve("200 OK", padded), Some(1152 << 10), false).await;
            assert!(found.expect(name) == self.bytes("d.img"), "{name}");
        }
    }

    async fn gives_the_disk(&self, name: &str) {
        assert!(disk(&self.path(name), None, false).await.expect(name) == self.bytes("d.img"), "{name}");
    }

    async fn refuse(&self, cases: &[(&str, &str)]) {
        for (names, cause) in cases {
            for name in names.split_whitespace() {
                let error = refusal(&self.path(name)).await;
                assert!(error.contains(cause), "{name}: {error}");
            }
        }
    }
}

fn serve(head: &str, body: Vec<u8>) -> Origin {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://ann:secret@{}/disk?secret", listener.local_addr().unwrap());
    let answer = [format!("HTTP/1.1 {head}\r\n\r\n").into_bytes(), body].concat();
    std::thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        while stream.read_line(&mut String::new()).unwrap() > 2 {}
        let _ = stream.get_mut().write_all(&answer);
    });
    Origin::of(Path::new(&url))
}

/// The bytes that an image would get.
async fn disk(origin: &Origin, size: Option<u64>, raw: bool) -> anyhow::Result<Vec<u8>> {
    async fn fill(mut bytes: Vec<u8>, mut source: impl Source) -> anyhow::Result<Vec<u8>> {
        while let Some(chunk) = source.next().await? {
            bytes[chunk.offset as usize..][..chunk.data.len()].copy_from_slice(&chunk.data);
        }
        Ok(bytes)
    }
    let import = Import::open(origin, "vms/a", size, Treatment::raw_if(raw), &|_, _, _| {}).await?;
    let zeros = vec![0; import.options().size as usize];
    match import.content {
        Content::File(file) => fill(zeros, file).await,
        Content::Stream(chunks) => fill(zeros, Pipe::new(chunks)).await,
        Content::Foreign(disk) => {
            let (target, meter) = (tempfile::NamedTempFile::new()?, Meter::default());
            std::fs::write(&target, zeros)?;
            disk.convert(Target::File(target.as_file()), &|step, done, all| {
                _ = meter.send_replace((step, done, all))
            })
            .await?;
            assert_eq!(*meter.borrow(), ("importing", disk.size, disk.size));
            Ok(std::fs::read(target)?)
        }
        Content::WithSnaps(_) => panic!("{origin} has snapshots"),
    }
}

async fn refusal(origin: &Origin) -> String {
    format!("{:#}", disk(origin, None, false).await.map(|_| origin).unwrap_err())
}

#[tokio::test]
async fn compressed_disks_are_unpacked_with_all_their_streams() {
    let files = Files::after(
        "for z in gzip xz zstd; do $z <d.img >one.$z; (head -c 999 d.img | $z; tail -c +1000 d.img | $z) >two.$z; done
         pzstd -q d.img -o parallel; xz -T2 --block-size=300K --check=sha256 <d.img >blocks",
    );
    files.give_the_disk("d.img one.gzip one.xz one.zstd two.gzip two.xz two.zstd parallel blocks").await;
    assert!(disk(&files.path("one.xz"), None, true).await.unwrap().starts_with(&files.bytes("one.xz")));
}

#[tokio::test]
async fn the_disk_of_an_archive_is_found() {
    let files = Files::after(
        "cp README ._d.img; zip -q a.zip README d.img ._d.img; zip -q -fz 64.zip d.img; cat d.img | zip -q | cat >piped.zip
         tar -cJf a.tar.xz README ./d.img; tar -Sczf sparse.tgz d.img; tar --format=pax -cf pax.tar d.img
         to vmdk d.vmdk subformat=streamOptimized; echo '<?xml?>' >d.ovf; cp d.img tools.iso
         tar --format=ustar -cf a.ova d.ovf d.vmdk tools.iso
         gzip d.vmdk; tar -cf z.ova d.ovf d.vmdk.gz; zip -q ova.zip README z.ova; zstd <ova.zip >four
         mkdir vm; to vmdk vm/d.vmdk subformat=twoGbMaxExtentSparse; zip -qr vm.zip vm
         tar -S --format=pax -cf holes d.img",
    );
    files.give_the_disk("a.zip 64.zip piped.zip a.tar.xz sparse.tgz pax.tar a.ova four vm.zip holes").await;
}

#[tokio::test]
async fn other_disk_formats_are_converted() {
    let files = Files::after(
        r"for f in qcow2 vmdk vdi vhdx; do to $f d.$f; done; to vpc d.vhd force_size; xz -k d.qcow2
          to qcow2 old compat=0.10; to qcow2 allocated preallocation=metadata; qemu-img convert -c -O qcow2 d.img small
          to qcow2 extended extended_l2=on; qemu-img convert -c -O qcow2 -o cluster_size=4K d.img fine
          to vmdk 'a b.vmdk' subformat=monolithicFlat; (printf '\xef\xbb\xbf'; sed 's/$/\r/' 'a b.vmdk') >bom
          iconv -t UTF-16 'a b.vmdk' >wide; sed 's/FLAT\(.*\) 0/VMFS\1/' 'a b.vmdk' >esxi",
    );
    files
        .give_the_disk("d.qcow2 d.vmdk d.vdi d.vhdx d.vhd d.qcow2.xz old allocated small extended fine")
        .await;
    for name in ["a b.vmdk", "bom", "wide", "esxi"] {
        files.gives_the_disk(name).await;
    }
}

#[tokio::test]
async fn a_disk_that_begins_with_a_container_stays_what_it_is() {
    let files = Files::after(
        r"for f in qcow2 vmdk vdi vpc; do to $f $f; done; to vhdx vhdx block_size=1M; to vmdk stream subformat=streamOptimized
          for z in gzip xz zstd; do $z <d.img >$z; done; pzstd -q d.img -o parallel
          zip -q - d.img >zip; zip -q -fz 64.zip d.img; mv 64.zip zip64; tar -cf tar d.img; printf BZh9 >bzip2; echo '<html>' >page
          cp $DATA/disk.image rbd
          for f in qcow2 vmdk vdi vpc vhdx stream gzip xz zstd parallel zip zip64 tar rbd bzip2 page; do
            truncate -s %1M $f; cp $f $f.full; truncate -s +1M $f; yes | head -c 1M >>$f.full
          done; gzip <tar >packed"
            .replace("$DATA", concat!(env!("CARGO_MANIFEST_DIR"), "/../osd/tests/images/data"))
            .as_str(),
    );
    let parsed = "qcow2 vmdk vdi vpc vhdx stream gzip xz zstd parallel zip zip64 tar rbd".split(' ');
    let names = parsed.flat_map(|name| [name.to_owned(), format!("{name}.full")]);
    for name in names.chain(["bzip2", "page"].map(String::from)) {
        let bytes = files.bytes(&name);
        for origin in [files.path(&name), serve("200 OK", bytes.clone())] {
            assert!(disk(&origin, None, false).await.expect(&name) == bytes, "{name} from {origin}");
        }
    }
    assert!(disk(&files.path("packed"), None, false).await.unwrap() == files.bytes("tar"));
}

#[tokio::test]
async fn a_name_or_a_mark_decides_where_the_content_cannot() {
    let files = Files::after(
        "to qcow2 exact.raw; cp exact.raw marked; gzip -k exact.raw; cp exact.raw padded.qcow2; cp exact.raw odd
         truncate -s 4M padded.qcow2; truncate -s 4160K odd; tar -b 128 -cf blocks.tar d.img; echo '<html>' >page.raw
         head -c 33M /dev/urandom >big.img; tar -cf late.t big.img; zip -q0 - big.img >late.z; gzip -1 <big.img >late.g
         truncate -s 40M late.*",
    );
    let (marked, exact) = (files.0.path().join("marked"), files.bytes("exact.raw"));
    crate::mark::set_raw(&std::fs::File::open(marked).unwrap(), exact.len() as u64);
    for name in ["exact.raw", "exact.raw.gz", "marked"] {
        assert!(disk(&files.path(name), None, false).await.expect(name) == exact, "{name}");
    }
    for name in ["padded.qcow2", "blocks.tar"] {
        files.gives_the_disk(name).await;
    }
    files.refuse(&[("odd late.t late.z late.g", "more follows its end"), ("page.raw", "an HTML page")]).await;
}

#[tokio::test]
async fn a_raw_stream_must_have_the_size_that_was_given() {
    let files = Files::after("gzip -k d.img");
    let (bytes, size) = (files.bytes("d.img"), Some(1152 << 10));
    for raw in [false, true] {
        let error = disk(&serve("200 OK", bytes[..bytes.len() - 1].to_vec()), size, raw).await.unwrap_err();
        assert!(format!("{error:#}").contains("ends after 1179647 of 1179648 bytes"), "{error:#}");
    }
    // These show that they are complete.
    for origin in [files.path("d.img"), serve("200 OK", files.bytes("d.img.gz"))] {
        assert!(disk(&origin, Some(2 << 20), false).await.unwrap().starts_with(&bytes));
    }
}

#[tokio::test]
async fn a_truncated_or_damaged_file_is_refused() {
    let files = Files::after(
        "for f in qcow2 vmdk vdi vhdx vpc; do to $f $f; done; for z in gzip xz zstd; do $z <d.img >$z; done
         zip -q - d.img >zip; tar -cf tar d.img; qemu-img convert -c -O qcow2 d.img small; gzip <tar >tgz
         head -c -100 qcow2 >end; head -c 100 qcow2 >start; head -c 190000 small >tables; truncate -s -512 small
         for z in gzip zstd tgz; do (head -c -4 $z; printf oops) >sum.$z; done
         for f in qcow2 vmdk vdi vhdx vpc gzip xz zstd zip tar; do truncate -s $(($(stat -c %s $f) / 2)) $f; done
         to vmdk d.vmdk subformat=monolithicFlat; truncate -s -512 d-flat.vmdk",
    );
    files
        .refuse(&[
            ("qcow2 end start", "qcow2 image is truncated"),
            ("small tables", "qcow2 image is truncated"),
            ("vmdk vdi vhdx vpc gzip xz zstd zip tar d.vmdk", "truncated"),
            ("sum.gzip sum.zstd sum.tgz", "checksum"),
        ])
        .await;
    for (head, cause) in
        [("200 OK\r\ncontent-length: 2000000", "connection failed"), ("404 No", "404 Not Found")]
    {
        let error = refusal(&serve(head, files.bytes("d.img"))).await;
        assert!(error.contains(cause) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn what_is_no_usable_disk_is_refused_by_name() {
    let files = Files::after(
        r#"printf '\n<!DOCTYPE html>' >page; gzip -k page; touch nothing; echo 'Not found' >a.qcow2; to qed qed
          printf 'VMA\0\0\0\0\1' | zstd >vma; printf '\4"M\30' >a.l; printf BZh9 >a.b
          cp d.img e.img; tar -cf two d.img e.img; tar -cf none README
          zip -qP word locked.zip d.img; gzip <d.img | gzip | gzip | gzip | gzip >five
          mkdir dir; touch dir/{1..1000}; zip -qr many.zip dir; mkdir -p dirs/{1..1000}; tar -cf many dirs
          truncate -s 3T huge.img; tar -cf - huge.img | head -c 8K >huge; qemu-img create -f qcow2 vast 65T
          cat d.img | zstd --long=30 >window"#,
    );
    files
        .refuse(&[
            ("page page.gz", "is an HTML page"),
            ("nothing", "is empty"),
            ("a.qcow2", "despite its name"),
            ("qed", "a QED image"),
            ("vma", "its content is a Proxmox backup"),
            ("a.l", "compressed with lz4"),
            ("a.b", "a.b | cairn image import - vms/a`"),
            ("two", r#"2 disks ("d.img", "e.img")"#),
            ("none", "has no disk"),
            ("locked.zip", "Password"),
            ("five", "more than 4 layers"),
            ("many many.zip", "more than 1000 entries"),
            ("huge", "more than 2 TiB"),
            ("vast", "at most 64 TiB"),
            ("window", "more than 256 MiB"),
        ])
        .await;
}

#[tokio::test]
async fn no_file_outside_the_directory_of_an_image_is_read() {
    let files = Files::after(
        r#"mkdir in; to vmdk in/d.vmdk subformat=monolithicFlat; to qcow2 in/data data_file=$PWD/data
           to vmdk base.vmdk; cp base.vmdk in/embedded; outside=$PWD/d.img; cd in
           dd if=/dev/zero of=embedded bs=1 seek=12 count=8 conv=notrunc
           sed "s|d-flat.vmdk|$outside|" d.vmdk >absolute; sed 's|d-flat.vmdk|../d.img|' d.vmdk >up
           ln -sf $outside d-flat.vmdk; tar -cf link.tar d.vmdk d-flat.vmdk; zip -qy link.zip d.vmdk d-flat.vmdk
           tar -cf absolute.tar absolute; gzip -k absolute; qemu-img create -f qcow2 -F raw -b $outside overlay
           qemu-img create -f vmdk -F vmdk -b ../base.vmdk child
           qemu-img create -f vmdk -F vmdk -b ../base.vmdk -o subformat=twoGbMaxExtentSparse split"#,
    );
    files
        .refuse(&[
            ("in/absolute in/up in/d.vmdk", "outside the descriptor's directory"),
            ("in/link.tar in/link.zip in/absolute.tar", "not in the archive"),
            ("in/absolute.gz", "it is missing"),
            ("in/overlay in/data in/child in/split in/embedded", "refers to other files"),
        ])
        .await;
}

#[test]
fn saving_ends_at_its_limit_without_a_directory_and_when_nobody_waits() {
    let (wanted, dir) = (Arc::new(()), tempfile::tempdir().unwrap());
    let mut spool = Spool::new(&wanted);
    let failure = |spool: &mut Spool| spool.save(&mut std::io::repeat(0), None).unwrap_err().to_string();
    (spool.dir, spool.allowed) = (dir.path().into(), 1 << 20);
    assert!(failure(&mut spool).contains("unpacks to more than"));
    drop(wanted);
    assert!(failure(&mut spool).contains("cancelled"));
    std::fs::remove_dir(&dir).expect("no file stays");
    assert!(failure(&mut spool).contains("set TMPDIR"));
}
