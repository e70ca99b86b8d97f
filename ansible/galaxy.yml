namespace: cairn
name: cluster
version: 0.4.0
readme: README.md
authors: [The cairn developers]
description: Set up a cairn cluster, manage its VMs, and use them as an inventory
license: [Apache-2.0]
repository: https://github.com/cairn-storage/cairn
