cairn_group: cairn
cairn_name: ""
cairn_address: ""
cairn_cluster_address: ""
cairn_devices: []
cairn_witness: false
cairn_health_timeout: 300
