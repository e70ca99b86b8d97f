argument_specs:
  main:
    short_description: Make Debian machines members of a cairn cluster
    options:
      cairn_package:
        description: The Debian package, as a file on the control node. An installed cairn is not upgraded.
        type: path
        required: true
      cairn_group:
        description: The inventory group with all machines of the cluster.
        default: cairn
      cairn_name:
        description: Name of the machine in the cluster. By default its host name.
      cairn_address:
        description: Address for clients and daemons. Needed if the machine has several.
      cairn_cluster_address:
        description: Address for traffic between OSDs.
      cairn_devices:
        description: Disks that get an OSD. A disk with data is refused.
        type: list
        elements: str
      cairn_witness:
        description: Join as a witness, which votes and stores no data.
        type: bool
        default: false
      cairn_health_timeout:
        description: Seconds to wait for HEALTH_OK. With 0, health is not checked.
        type: int
        default: 300
