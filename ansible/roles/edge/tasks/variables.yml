---
- name: Refuse variables that do not fit together
  ansible.builtin.assert:
    that: item.so
    fail_msg: "{{ item.say }}"
    quiet: true
  loop:
    - so: "{{ ['kubeconfig', 'clusters', 'manifests', 'standalone'] | select('in', edge_settings) | list | length > 0 }}"
      say: "Nothing to serve: set edge_kubeconfig, or edge_api_server with edge_api_ca and edge_api_token, or manifests or standalone in edge_config."
    - so: "{{ not edge_api_server or edge_kubeconfig | length > 0 or (edge_api_ca | length > 0 and edge_api_token | length > 0) }}"
      say: "edge_api_server needs edge_api_ca and edge_api_token."
    - so: "{{ edge_cluster_kubeconfigs | list | difference(edge_clusters | map(attribute='name') | list) | length == 0 }}"
      say: "edge_cluster_kubeconfigs names a cluster that edge_clusters does not list: correct the name, or remove the entry."
    - so: "{{ not edge_vips or edge_settings.bgp is defined or edge_settings.vip.interface | length > 0 }}"
      say: "edge_vips needs edge_interface, the interface that clients reach."
    - so: "{{ not edge_control_plane or edge_settings.bgp is defined or edge_settings.vip.interface | length > 0 }}"
      say: "edge_control_plane needs edge_interface, the interface that the nodes reach."
    - so: "{{ not edge_shared or edge_hosts | length < 2 or edge_gossip_key | length > 0 }}"
      say: "Hosts that share addresses, or have publish.hosts, need edge_gossip_key: make one with 'headgate gossip genkey' and keep it in a vault."
    - so: "{{ not edge_metrics_token or edge_metrics_token | trim | length >= 32 }}"
      say: "edge_metrics_token is too short: make one with 'openssl rand -hex 32' and keep it in a vault."
    - so: "{{ not edge_package.startswith('https://') or edge_package_checksum | length > 0 }}"
      say: "A package from a URL needs edge_package_checksum, such as sha256:0123…"
    - so: "{{ not edge_package.startswith('http://') }}"
      say: "edge_package: write https://, so that nobody on the way can change the package."
    - so: "{{ not edge_repository or edge_repository is match('(https?|file)://[!-~]+$') }}"
      say: "edge_repository is not a URL: begin it with https://, http:// or file://, and write no spaces."
    - so: "{{ not edge_repository.startswith('http://') or edge_package_key | length > 0 }}"
      say: "edge_repository: set edge_package_key or write https://, so that nobody on the way can change the package."
    - so: "{{ not edge_repository or not edge_apt_source }}"
      say: "edge_repository and edge_apt_source both name a repository: remove one of them."
  loop_control:
    label: "{{ item.say }}"
