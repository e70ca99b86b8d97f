- name: Copy the package
  ansible.builtin.copy:
    src: "{{ cairn_package }}"
    dest: /var/cache/cairn.deb
    mode: "0644"

# Unlike the module apt, this needs no python3-apt, and treats recommended packages as the machine is configured to.
- name: Update the package lists
  ansible.builtin.command: apt-get update
  changed_when: true

- name: Install it
  ansible.builtin.command: apt-get install --yes -o DPkg::Lock::Timeout=300 /var/cache/cairn.deb
  environment:
    DEBIAN_FRONTEND: noninteractive
  changed_when: true

- name: Remove the copy
  ansible.builtin.file:
    path: /var/cache/cairn.deb
    state: absent
