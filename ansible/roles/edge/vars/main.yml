---
# What follows from the variables of the role; nothing here is meant to be set.

edge_directory: /etc/headgate
edge_config_file: "{{ edge_directory }}/headgate.yaml"
edge_binary: /usr/bin/headgate
edge_group: headgate
edge_download_directory: /var/cache/headgate-edge
edge_is_file: "{{ edge_package.startswith('/') or edge_package.startswith('https://') }}"
edge_package_file: "{{ edge_download_directory }}/{{ edge_package | basename }}"
edge_package_key_file: /etc/pki/rpm-gpg/RPM-GPG-KEY-headgate
edge_dnf_repositories: /etc/yum.repos.d
edge_apt_key_file: /etc/apt/keyrings/headgate.asc
edge_apt_source_file: /etc/apt/sources.list.d/headgate.list
edge_apt_trust: "{{ 'signed-by=' ~ edge_apt_key_file if edge_package_key else 'trusted=yes' }}"
edge_apt_line: "{{ 'deb [%s] %s/apt stable main' % (edge_apt_trust, edge_repository.rstrip('/')) if edge_repository else edge_apt_source }}"

edge_hosts: "{{ groups[edge_inventory_group] | default([inventory_hostname]) }}"
# Where the inventory gives a host no address, its name is one.
edge_given: "{{ edge_hosts | map('extract', hostvars) | map(attribute='ansible_host', default='') }}"
edge_addresses: "{{ edge_given | zip(edge_hosts) | map('select') | map('first') | list }}"

edge_settings_source: "{{ {'kubeconfig': edge_directory ~ '/kubeconfig'} if edge_kubeconfig or edge_api_server else {} }}"
# A cluster with an entry in edge_cluster_kubeconfigs gets the path of the file that the role writes.
edge_cluster_entries: >-
  {%- set entries = [] -%}
  {%- for cluster in edge_clusters -%}
  {%- set file = {'kubeconfig': edge_directory ~ '/' ~ cluster.name ~ '.kubeconfig'} if cluster.name in edge_cluster_kubeconfigs else {} -%}
  {%- set _ = entries.append(cluster | combine(file)) -%}
  {%- endfor -%}
  {{ entries }}
edge_settings_clusters: "{{ {'clusters': edge_cluster_entries} if edge_clusters else {} }}"
# Before ansible-core 2.19, the result of a template is text even if it computes a number.
edge_settings_vip: "{{ {'vip': {'interface': edge_interface, 'addresses': edge_vips, 'priority': edge_priority | int}} if edge_vips else {} }}"
edge_settings_control_plane: >-
  {{ {'vip': {'interface': edge_interface, 'controlPlane': edge_control_plane, 'priority': edge_priority | int}} if edge_control_plane else {} }}
# Until the cluster exists, the hosts run without a source and only balance its control plane.
edge_sources: "{{ ['kubeconfig', 'clusters', 'manifests'] | select('in', edge_config | combine(edge_settings_source, edge_settings_clusters)) | list }}"
edge_settings_standalone: "{{ {'standalone': true} if edge_control_plane and not edge_sources else {} }}"
edge_settings_pools: "{{ {'loadBalancer': {'pools': edge_pools}, 'vip': {'priority': edge_priority | int}} if edge_pools else {} }}"
edge_pooled: "{{ (edge_config.loadBalancer.pools | default(edge_pools) or edge_config.loadBalancer.metallbNamespace | default('')) | length > 0 }}"
# gossip.peers is the former name of gossip.members. The two must not differ, so an inventory that sets it keeps that name.
edge_members_key: "{{ 'peers' if edge_config.gossip.peers is defined else 'members' }}"
edge_settings_gossip: >-
  {{ {'gossip': {edge_members_key: edge_peers or edge_addresses}}
  if (edge_vips or edge_pooled or edge_control_plane or edge_hosts | length > 1) and edge_gossip_key else {} }}
edge_metrics_tokens: "{{ [{'name': 'edge-metrics', 'role': 'metrics', 'sha256': edge_metrics_token | trim | hash('sha256')}] if edge_metrics_token else [] }}"
edge_tokens: "{{ edge_dashboard_tokens + edge_metrics_tokens }}"
edge_settings_tokens: "{{ {'dashboard': {'tokens': edge_tokens}} if edge_tokens else {} }}"
edge_settings_remote: "{{ {'metrics': {'remote': {'listen': edge_metrics_listen, 'allow': edge_metrics_allow}}} if edge_metrics_listen else {} }}"
edge_settings_names: "{{ {'metrics': {'ingressNginx': true}} if edge_metrics_ingress_nginx | bool else {} }}"
edge_settings_bgp: "{{ {'bgp': edge_bgp} if edge_bgp else {} }}"
# The whole of headgate.yaml.
edge_settings: >-
  {{ edge_settings_source | combine(edge_settings_vip, edge_settings_pools, edge_settings_gossip, edge_settings_tokens,
  edge_settings_control_plane, edge_settings_standalone,
  edge_settings_remote, edge_settings_names, edge_settings_bgp, edge_settings_clusters, edge_config, recursive=True) }}

# Whether a drain moves clients: by shared addresses, or through DNS. (A condition must be true or false since ansible-core 2.19.)
edge_shared: >-
  {{ edge_pooled or edge_settings.vip.controlPlane.address is defined
  or (edge_settings.vip.addresses | default([]) + edge_settings.vip.groups | default([])) | length > 0
  or edge_settings.publish.hosts | default([]) | length > 0 }}
edge_services: [headgate-proxy, headgate-vip, headgate]

edge_wait_delay: 2
edge_wait_retries: "{{ (edge_wait_seconds | int) // edge_wait_delay }}"

# The members without their ports: "edge1:7946" becomes "edge1", and "[2001:db8::1]:7946" becomes "2001:db8::1".
edge_member_hosts: >-
  {{ edge_settings.gossip[edge_members_key] | default([])
  | map('regex_replace', '^([^:]+|.*]):[0-9]+$', edge_first_group) | map('trim', '[]') | list }}
edge_first_group: '\1'
edge_member_ports:
  - "{{ (edge_settings.gossip.listen | default(':7946')).split(':') | last }}"
  - "{{ (edge_settings.vip.listen | default(':7947')).split(':') | last }}"
  - "{{ edge_settings.vip.flowPort | default(7948) }}"
# Options of firewall-cmd without their verb, such as "port=80/tcp".
edge_firewalld_openings: >-
  {%- set openings = [] -%}
  {%- set https = edge_settings.listeners.https | default([':443']) -%}
  {%- for listener in edge_settings.listeners.http | default([':80']) + https -%}
  {%- set _ = openings.append('port=' ~ listener.split(':')[-1] ~ '/tcp') -%}
  {%- endfor -%}
  {%- for listener in https if edge_settings.listeners.http3 | default(false) -%}
  {%- set _ = openings.append('port=' ~ listener.split(':')[-1] ~ '/udp') -%}
  {%- endfor -%}
  {%- for port in edge_firewalld_ports -%}
  {%- set _ = openings.append('port=' ~ port) -%}
  {%- endfor -%}
  {%- for line in edge_resolved_members.results | default([]) | map(attribute='stdout_lines') | flatten -%}
  {%- set address = line.split()[0] -%}
  {%- set source = 'family="%s" source address="%s"' % ('ipv6' if ':' in address else 'ipv4', address) -%}
  {%- for port, protocol in edge_member_ports | map('int') | select | product(['tcp', 'udp']) -%}
  {%- set _ = openings.append('rich-rule=rule %s port port="%d" protocol="%s" accept' % (source, port, protocol)) -%}
  {%- endfor -%}
  {%- endfor -%}
  {{ openings | unique | list }}
