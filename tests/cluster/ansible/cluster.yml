- hosts: cairn
  roles:
    - role: cairn.cluster.node
      cairn_devices: [/dev/sdb]
  tasks:
    - cairn.cluster.vm: {name: web, disk: 16MiB, memory: 64MiB}
      run_once: true
      tags: vm
