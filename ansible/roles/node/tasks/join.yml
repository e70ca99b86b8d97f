- name: Get a join token
  ansible.builtin.command: cairn node invite --ttl 10min
  delegate_to: "{{ cairn_first }}"
  register: cairn_token
  changed_when: true
  failed_when: false
  no_log: true

- name: Join
  ansible.builtin.command:
    argv: "{{ ['cairn', 'node', 'join', cairn_token.stdout] + cairn_options + (['--witness'] if cairn_is_witness else []) }}"
  when: cairn_token.rc == 0
  register: cairn_joined
  changed_when: true
  failed_when: false
  no_log: true

# The two tasks above hide the token, and with it their errors.
- name: Report why the machine has not joined
  ansible.builtin.fail:
    msg: "{{ cairn_joined.stderr | default(cairn_token.stderr) }}"
  when: cairn_joined.rc | default(1) != 0
