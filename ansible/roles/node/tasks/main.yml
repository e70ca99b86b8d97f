- name: Check the inventory
  ansible.builtin.assert:
    that: cairn_group in group_names
    fail_msg: "{{ inventory_hostname }} is not in the group {{ cairn_group }}: add it, or set cairn_group"
    quiet: true

# All machines are asked, also with --limit, so that a new one does not found a second cluster.
- name: Find the members of the cluster
  ansible.builtin.stat:
    path: /var/lib/cairn/node.toml
  delegate_to: "{{ item }}"
  loop: "{{ groups[cairn_group] }}"
  # With run_once, an unreachable machine would end the play.
  when: inventory_hostname == ansible_play_batch[0]
  ignore_unreachable: true
  register: cairn_found

- name: Note the answers, and whether this is a witness
  ansible.builtin.set_fact:
    cairn_answered: "{{ hostvars[ansible_play_batch[0]].cairn_found.results | selectattr('stat', 'defined') | list }}"
    cairn_is_witness: "{{ cairn_witness | bool }}"

- name: Check that no unreachable machine can have the cluster
  ansible.builtin.assert:
    that: cairn_members | length > 0 or cairn_answered | length == groups[cairn_group] | length
    fail_msg: >-
      No cluster is created while a machine of the group {{ cairn_group }} is unreachable: start it, or remove it from
      the group
    quiet: true

- name: Look for the program
  ansible.builtin.stat:
    path: /usr/bin/cairn
    get_checksum: false
  register: cairn_program

- name: Install the package
  ansible.builtin.include_tasks: install.yml
  when: not cairn_program.stat.exists

- name: Create the cluster
  ansible.builtin.command:
    argv: "{{ ['cairn', 'node', 'init'] + cairn_options }}"
    creates: /var/lib/cairn/node.toml
  when: cairn_members | length == 0 and inventory_hostname == cairn_first
  any_errors_fatal: true

- name: Join the cluster
  ansible.builtin.include_tasks: join.yml
  when: inventory_hostname not in cairn_members + [cairn_first] and not ansible_check_mode

- name: Find the disks that have an OSD
  ansible.builtin.command:
    argv: [find, -L, /var/lib/cairn, -maxdepth, "2", -name, store, -samefile, "{{ item }}"]
  loop: "{{ cairn_devices }}"
  register: cairn_stores
  changed_when: false
  failed_when: false
  check_mode: false

- name: Create the OSDs
  ansible.builtin.command:
    argv: [cairn, osd, create, "--device={{ item }}"]
  loop: "{{ cairn_stores.results | rejectattr('stdout') | map(attribute='item') | list }}"
  changed_when: true

- name: Wait for HEALTH_OK
  ansible.builtin.command: cairn health
  register: cairn_health
  until: cairn_health.rc == 0
  retries: "{{ (cairn_health_timeout | int + 2) // 3 }}"
  delay: 3
  changed_when: false
  run_once: true
  when: cairn_health_timeout | int > 0 and not ansible_check_mode
