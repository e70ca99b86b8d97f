/** @file An ISO file that installs a small Linux, if somebody asks for that on its screen. */
import { execFileSync } from 'node:child_process';
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';

/**
 * Makes `NAME.iso`, which boots as a CD and as a disk. Its system is `KERNEL` with `initramfs`, and runs `/script`.
 * @param {string} name
 * @param {Record<string, string | Buffer>} files more files for its root directory
 */
function bootable(name, files) {
  const root = `${name}.root`;
  [name, root].forEach((folder) => mkdirSync(folder));
  for (const [file, content] of Object.entries(files)) writeFileSync(`${root}/${file}`, content);
  execFileSync('busybox', ['cpio', '-o', '-H', 'newc', '-F', `../${name}/more`], { cwd: root, input: `${Object.keys(files).join('\n')}\n` });
  copyFileSync(process.env.KERNEL ?? '', `${name}/linux`);
  copyFileSync('initramfs', `${name}/base`);
  copyFileSync('/usr/lib/ISOLINUX/isolinux.bin', `${name}/isolinux.bin`);
  copyFileSync('/usr/lib/syslinux/modules/bios/ldlinux.c32', `${name}/ldlinux.c32`);
  writeFileSync(`${name}/isolinux.cfg`, 'default it\nlabel it\nlinux /linux\nappend initrd=/base,/more quiet no_timer_check\n');
  execFileSync('xorriso', ['-as', 'mkisofs', '-R', '-o', `${name}.iso`, '-b', 'isolinux.bin', '-no-emul-boot', '-boot-load-size', '4', '-boot-info-table',
    '-isohybrid-mbr', '/usr/lib/ISOLINUX/isohdpfx.bin', name], { stdio: 'pipe' });
  return `${name}.iso`;
}

/**
 * Makes the file, and returns its name. Its screen turns blue when it asks, and it has no address before it has installed.
 * @param {string} address
 */
export function installer(address) {
  const serve = `ip address add ${address}/24 dev eth0; ip link set eth0 up; echo "Running at ${address}."; while true; do sleep 60; done`;
  return bootable('installer', {
    system: readFileSync(bootable('system', { script: serve })),
    script: `exec <>/dev/tty1 >&0 2>&0; printf '\\033[44m\\033[2J\\033[H'
      until [ "$answer" = install ]; do printf 'Type install: '; read answer; done
      dd if=/system of=/dev/vda bs=1M conv=fsync; ${serve}`,
  });
}
