#!/usr/bin/python
"""Brings a VM to a described state with the command `cairn`."""

from __future__ import annotations

import ipaddress
import json
import re
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: vm
short_description: Create, change, start, stop and remove a VM of cairn
description:
  - Runs on a machine of the cluster. Settings that are left out stay as they are.
  - It never restarts a VM. Changes that wait for the next start are in C(vm.pending) of the result.
options:
  name: {description: Name of the VM., type: str, required: true}
  state:
    description: C(present) neither starts nor stops it. C(stopped) and C(absent) shut the guest down, or fail.
    type: str
    choices: [present, started, stopped, absent]
    default: present
  memory: {description: "Memory with a binary unit, such as 512MiB or 4GiB.", type: str}
  cpus: {description: Number of vCPUs., type: int}
  tags: {description: All of its tags., type: list, elements: str}
  notes: {description: Notes about it., type: str}
  start_order: {description: It waits while VMs with a lower number boot., type: int}
  ip: {description: "Static addresses, such as 192.0.2.10/24. Empty means DHCP.", type: list, elements: str}
  gateway: {description: Default gateways., type: list, elements: str}
  dns: {description: DNS servers., type: list, elements: str}
  clone: {description: "For a new VM: the template or VM to clone.", type: str}
  image: {description: "For a new VM: the file, URL, image or snapshot that fills its disk.", type: str}
  iso: {description: "For a new VM: the file, URL or image of a CD.", type: str}
  disk: {description: "For a new VM: the size of its disk.", type: str}
  pool: {description: "For a new VM: the pool of its images.", type: str}
  net: {description: "For a new VM: its network cards, such as bridge=br0.", type: list, elements: str}
  os: {description: "For a new VM: its operating system.", type: str, choices: [linux, windows, other]}
  uefi: {description: "For a new VM: use UEFI.", type: bool}
  user: {description: "For a new VM: the user that cloud-init sets up.", type: str}
  ssh_key: {description: "For a new VM: public SSH keys, one in each line.", type: str}
  user_data: {description: "For a new VM: the text of its cloud-init user data.", type: str}
  timeout: {description: "The time that the guest has to shut down; 2m if omitted.", type: str}
  force: {description: Cut the power of a guest that has not shut down in time., type: bool, default: false}
  remove_disks: {description: "With C(absent): also remove its images.", type: bool, default: false}
  conf: {description: "The cairn.toml of the cluster, if it is not the machine's.", type: path}
  executable: {description: The program., type: path, default: cairn}
"""

RETURN = """
vm:
  description: What C(cairn vm show --format json) prints, or null if there is no such VM.
  type: dict
  returned: success
"""

Values = dict[str, Any]

ARGUMENTS: dict[str, Values] = {
    "name": {"required": True},
    "state": {"choices": ["present", "started", "stopped", "absent"], "default": "present"},
    **{name: {} for name in ("memory", "notes", "clone", "image", "iso", "disk", "pool", "user", "timeout")},
    **{name: {"type": "int"} for name in ("cpus", "start_order")},
    **{name: {"type": "list", "elements": "str"} for name in ("tags", "ip", "gateway", "dns", "net")},
    "os": {"choices": ["linux", "windows", "other"]},
    "uefi": {"type": "bool"},
    "ssh_key": {"no_log": False},
    "user_data": {"no_log": True},
    "force": {"type": "bool", "default": False},
    "remove_disks": {"type": "bool", "default": False},
    "conf": {"type": "path"},
    "executable": {"type": "path", "default": "cairn"},
}
NOT_FOR_CLONES = ("image", "iso", "disk", "net", "os", "uefi")
# The word with which the command empties a list.
EMPTY = {"ip": "dhcp", "gateway": "none", "dns": "none"}


def parse_memory(text: str) -> int:
    if not (found := re.fullmatch(r"(\d+(?:\.\d+)?) ?([MGT])(?:I?B)?", text.upper())):
        raise ValueError(f"invalid memory '{text}': must be such as 512MiB or 4GiB")
    return int(float(found[1]) * {"M": 1, "G": 1 << 10, "T": 1 << 20}[found[2]]) << 20


def canonical(address: str) -> str:
    """As cairn prints it."""
    card, equals, rest = address.removeprefix("net0=").rpartition("=")
    ip, slash, prefix = rest.partition("/")
    return f"{card}{equals}{ipaddress.ip_address(ip)}{slash}{prefix}"


def wanted_settings(params: Values) -> Values:
    names = ("memory", "cpus", "tags", "notes", "start_order", *EMPTY)
    wanted = {name: params[name] for name in names if params[name] is not None}
    if "memory" in wanted:
        wanted["memory"] = parse_memory(wanted["memory"])
    if "notes" in wanted:
        wanted["notes"] = wanted["notes"].strip().replace("\r\n", "\n")
    for name in EMPTY.keys() & wanted.keys():
        wanted[name] = [canonical(address) for address in wanted[name] if address != EMPTY[name]]
    return wanted


def settings_of(vm: Values) -> Values:
    """With its pending changes, which must not be asked for again."""
    hardware = vm["next"] or vm["current"]
    return {
        **{name: vm[name] for name in ("tags", "notes", "start_order")},
        **{name: hardware[name] for name in ("memory", "cpus")},
        **{name: hardware["guest"][name] for name in EMPTY},
    }


def differences(wanted: Values, found: Values) -> Values:
    def differs(name: str) -> bool:
        return bool(set(wanted[name]) != set(found[name]) if name in ("tags", "ip") else wanted[name] != found[name])

    return {name: value for name, value in wanted.items() if name not in found or differs(name)}


def options(values: Values) -> list[str]:
    words = []
    for name, value in values.items():
        option = "--" + {"tags": "tag", "image": "from"}.get(name, name).replace("_", "-")
        if value == [] and name in EMPTY:
            value = EMPTY[name]
        if value is True:
            words.append(option)
        elif value is not None and value is not False:
            words += [f"{option}={one}" for one in (value if isinstance(value, list) else [value])]
    return words


class Vm:
    def __init__(self, module: AnsibleModule) -> None:
        self.module, self.params, self.name = module, module.params, module.params["name"]
        self.is_changed = False

    def ask(self, verb: str, values: Values, *names: str) -> Any:
        words = options({**values, "conf": self.params["conf"], "format": "json"})
        command = [self.params["executable"], "vm", verb, *words, "--", *names]
        status, output, said = self.module.run_command(command, expand_user_and_vars=False)
        if status:
            self.module.fail_json(msg=said.strip(), rc=status, changed=self.is_changed)
        if said.strip():
            self.module.warn(said.strip())
        return json.loads(output)

    def change(self, verb: str, values: Values, *before_name: str) -> None:
        if not self.module.check_mode:
            self.ask(verb, values, *before_name, self.name)
        self.is_changed = True

    def read(self) -> Values | None:
        exists = any(vm["name"] == self.name for vm in self.ask("ls", {}))
        return dict(self.ask("show", {}, self.name)) if exists else None

    def create(self, wanted: Values) -> None:
        values = {name: self.params[name] for name in ("pool", "user")}
        for name in ("ssh_key", "user_data"):
            if self.params[name] is not None:
                values[name] = Path(self.module.tmpdir, name)
                values[name].write_text(self.params[name], encoding="utf-8")
        if self.params["clone"]:
            self.change("clone", {**values, **{name: wanted.get(name) for name in EMPTY}}, self.params["clone"])
        else:
            own = {name: self.params[name] for name in NOT_FOR_CLONES}
            self.change("create", {**values, **own, **wanted, "no_start": True})

    def converge(self, vm: Values | None, wanted: Values) -> None:
        state = self.params["state"]
        if vm is None and state != "absent":
            self.create(wanted)
            vm = self.read()
        if vm is None:
            return
        if state in ("stopped", "absent") and vm["state"] != "stopped":
            self.change("shutdown", {name: self.params[name] for name in ("timeout", "force")})
        if state == "absent":
            self.change("rm", {"disks": self.params["remove_disks"]})
        elif changes := differences(wanted, settings_of(vm)):
            self.change("set", {**changes, "untag": sorted(set(vm["tags"]) - set(wanted.get("tags", vm["tags"])))})
        if state == "started" and vm["state"] in ("stopped", "stopping", "error"):
            self.change("start", {})


def main() -> None:
    exclusive = [("clone", name) for name in NOT_FOR_CLONES]
    module = AnsibleModule(ARGUMENTS, mutually_exclusive=exclusive, supports_check_mode=True)
    try:
        wanted = wanted_settings(module.params)
    except ValueError as error:
        module.fail_json(msg=str(error))
    vm = Vm(module)
    found = vm.read()
    vm.converge(found, wanted)
    before = settings_of(found) if found else {}
    after = {} if module.params["state"] == "absent" else {**before, **differences(wanted, before)}
    now = vm.read() if vm.is_changed else found
    module.exit_json(changed=vm.is_changed, vm=now, diff={"before": before, "after": after})


if __name__ == "__main__":
    main()
