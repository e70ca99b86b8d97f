- hosts: localhost
  module_defaults:
    cairn.cluster.vm:
      executable: "{{ lookup('env', 'PROGRAM') }}"
  vars:
    new:
      name: web
      state: started
      disk: 16MiB
      memory: 64MiB
      cpus: 1
      tags: [old, b]
      notes: "--force $HOME 'a'\n"
      ip: [FD00:0::5/64, 192.0.2.5/24]
      gateway: [192.0.2.1]
      user_data: "#cloud-config\n"
    changed: {name: web, memory: 0.125G, tags: [web-1, b], ip: [], start_order: 0}
    clone: {name: copy, clone: web, cpus: 2, tags: []}
  tasks:
    - cairn.cluster.vm: "{{ new }}"
      check_mode: true
      register: result
      failed_when: not result.changed or result.vm is not none

    - cairn.cluster.vm: "{{ item[0] }}"
      loop: "{{ steps | product([true, false]) | list }}"
      register: twice
      vars:
        steps:
          - "{{ new }}"
          - "{{ changed }}"
          - "{{ clone }}"
          - {name: gone, disk: 1MiB}
          - {name: gone, state: absent, remove_disks: true}

    - ansible.builtin.assert:
        that:
          - twice.results | map(attribute='changed') | list == [true, false] * 5
          - vms[0].state == 'started' and vms[0].notes == new.notes | trim and vms[0].current.guest.has_user_data
          - vms[2].incarnation == vms[0].incarnation and vms[2].next.memory == 128 * 2 ** 20
          - vms[2].tags == ['b', 'web-1'] and vms[2].next.guest.ip == []
          - vms[4].state == 'stopped' and vms[4].cpus == 2 and vms[4].tags == []
          - vms[8] is none
      vars:
        vms: "{{ twice.results | map(attribute='vm') | list }}"

    - cairn.cluster.vm: {name: web, memory: "4096"}
      register: result
      failed_when: "'must be such as 512MiB' not in result.msg"

    - cairn.cluster.vm: {name: lost, pool: nowhere}
      register: result
      failed_when: "'nowhere' not in result.msg"

    # It has nothing to boot, so it ignores its power button.
    - cairn.cluster.vm: {name: copy, state: started}
    - cairn.cluster.vm: {name: copy, state: absent, timeout: 1s}
      register: result
      failed_when: "'keeps running' not in result.msg"

    - cairn.cluster.vm: {name: copy, state: stopped, timeout: 1s, force: true}
      register: result
      failed_when: not result.changed or result.vm.state != 'stopped'
