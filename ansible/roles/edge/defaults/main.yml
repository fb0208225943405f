---
# What each variable means stands in meta/argument_specs.yml; `ansible-doc -t role headgate.edge.edge` prints it.

edge_package: headgate
edge_package_checksum: ""
edge_package_key: ""
edge_package_state: present
edge_allow_downgrade: false
edge_repository: ""
edge_apt_source: ""
# OpenResty's repository for RHEL ends at release 9. Only the one for Rocky Linux has release 10.
edge_openresty_repository: "https://openresty.org/package/rhel/{{ [ansible_facts.distribution_major_version | default(9) | int, 9] | min }}/$basearch"
edge_openresty_key: https://openresty.org/package/pubkey2.gpg

edge_firewalld: false
edge_firewalld_zone: ""
edge_firewalld_ports: []

edge_inventory_group: edge

edge_kubeconfig: ""
edge_clusters: []
edge_cluster_kubeconfigs: {}
edge_api_server: ""
edge_api_ca: ""
edge_api_token: ""

edge_interface: ""
edge_vips: []
edge_control_plane: {}
edge_pools: []
edge_bgp: {}
edge_bgp_passwords: {}
edge_priority: 100
edge_gossip_key: ""
edge_peers: []

edge_acme_credentials: {}

edge_metrics_listen: ""
edge_metrics_allow: []
edge_metrics_token: ""
edge_metrics_ingress_nginx: false

edge_dashboard_tokens: []
edge_manifests: []

edge_config: {}
edge_reload_force: false

edge_wait_seconds: 120
edge_drain_force: false
