cairn_options: >-
  {{ ['--name=' ~ cairn_name, '--address=' ~ cairn_address, '--cluster-address=' ~ cairn_cluster_address]
     | reject('search', '=$') | list }}
cairn_members: "{{ cairn_answered | selectattr('stat.exists') | map(attribute='item') | list }}"
cairn_witnesses: >-
  {{ ansible_play_batch | map('extract', hostvars) | selectattr('cairn_is_witness')
     | map(attribute='inventory_hostname') | list }}
cairn_first: "{{ (cairn_members + ansible_play_batch | reject('in', cairn_witnesses) | list) | first }}"
