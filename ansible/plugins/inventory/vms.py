"""The VMs of a cluster as an inventory, read from the HTTP API."""

from __future__ import annotations

import ipaddress
import json
import re
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError

from ansible.errors import AnsibleParserError
from ansible.module_utils.urls import open_url
from ansible.plugins.inventory import BaseInventoryPlugin, Constructable
from ansible.utils.unsafe_proxy import wrap_var

DOCUMENTATION = """
name: vms
short_description: The VMs of a cairn cluster
description:
  - Each VM but the templates is a host in the group C(cairn_vms), and in C(tag_TAG) for each of its tags.
  - C(ansible_host) is an address that its guest agent reports. C(cairn_vm) has its fields from C(cairn vm ls).
  - The name of the inventory file must end in C(cairn.yml) or C(cairn.yaml).
extends_documentation_fragment: [constructed]
options:
  plugin:
    description: The name of this plugin.
    required: true
    choices: [cairn.cluster.vms]
  urls:
    description: Machines of the cluster, such as C(https://n1:7180). The first one that answers is used.
    type: list
    elements: str
    required: true
  token:
    description: An API token with the role viewer.
    required: true
    env: [{name: CAIRN_TOKEN}]
  ca_path:
    description: File with the certificates of the machines, or of their CA.
    type: path
  validate_certs:
    description: Whether to verify the certificates.
    type: bool
    default: true
"""

TIMEOUT_S = 20


def best_address(reported: list[str]) -> str | None:
    """Prefers IPv4. A guest may report anything, also an address of the control node itself."""
    usable = []
    for text in reported:
        try:
            address = ipaddress.ip_address(text)
        except ValueError:
            continue
        if not (address.is_loopback or address.is_link_local or address.is_unspecified or "%" in text):
            usable.append(address)
    return str(min(usable, key=lambda address: address.version)) if usable else None


class InventoryModule(BaseInventoryPlugin, Constructable):
    NAME = "cairn.cluster.vms"

    def verify_file(self, path: str) -> bool:
        return bool(super().verify_file(path)) and path.endswith(("cairn.yml", "cairn.yaml"))

    def parse(self, inventory: Any, loader: Any, path: str, cache: bool = True) -> None:
        super().parse(inventory, loader, path, cache)
        self._read_config_data(path)
        inventory.add_group("cairn_vms")
        for vm in self.list_vms():
            if not vm["template"]:
                self.add(vm)

    def list_vms(self) -> list[dict[str, Any]]:
        errors = []
        for url in self.get_option("urls"):
            try:
                with open_url(
                    f"{url.rstrip('/')}/api/v1/vms",
                    headers={"Authorization": f"Bearer {str(self.get_option('token')).strip()}"},
                    ca_path=self.get_option("ca_path"),
                    validate_certs=self.get_option("validate_certs"),
                    follow_redirects="none",
                    use_netrc=False,
                    timeout=TIMEOUT_S,
                ) as answer:
                    return list(json.load(answer))
            except HTTPError as error:
                errors.append(f"{url}: {error}" + (": check the token" if error.code in (401, 403) else ""))
            except (OSError, ValueError, HTTPException) as error:
                errors.append(f"{url}: {error}")
        raise AnsibleParserError(f"cannot list the VMs: {'; '.join(errors) or 'urls is empty'}")

    def add(self, vm: dict[str, Any]) -> None:
        # Texts of users and guests must not be evaluated as templates.
        name, variables, strict = vm["name"], {"cairn_vm": wrap_var(vm)}, self.get_option("strict")
        self.inventory.add_host(name, group="cairn_vms")
        for tag in vm.get("tags", []):
            self.inventory.add_host(name, group=self.inventory.add_group("tag_" + re.sub(r"\W", "_", tag)))
        if address := best_address(vm["addresses"]):
            variables["ansible_host"] = address
        for key, value in variables.items():
            self.inventory.set_variable(name, key, value)
        self._set_composite_vars(self.get_option("compose"), variables, name, strict)
        self._add_host_to_composed_groups(self.get_option("groups"), variables, name, strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), variables, name, strict)
