---
- name: See what runs
  ansible.builtin.command:
    argv: "{{ ['systemctl', 'is-active'] + edge_services }}"
  register: edge_running
  changed_when: false
  failed_when: false
  check_mode: false

- name: Look for the configuration that is there
  ansible.builtin.stat:
    path: "{{ edge_config_file }}"
  register: edge_before_file

- name: Read it
  ansible.builtin.slurp:
    src: "{{ edge_config_file }}"
  register: edge_before_text
  when: edge_before_file.stat.exists

# A restart of the VIP process moves its addresses twice: only for keys that it reads.
- name: See whether the shared addresses are configured in another way
  ansible.builtin.set_fact:
    edge_vip_differs: "{{ edge_keys_differ or edge_pooled != edge_was_pooled }}"
  vars:
    edge_keys_differ: "{{ edge_watched | map('extract', edge_before) | list != edge_watched | map('extract', edge_after) | list }}"
    edge_was_pooled: "{{ (edge_before.loadBalancer.pools | default([]) or edge_before.loadBalancer.metallbNamespace | default('')) | length > 0 }}"
    edge_watched: [vip, gossip, log, stateDir, runtimeDir]
    edge_nothing: {vip: {}, gossip: {}, log: {}, stateDir: "", runtimeDir: ""}
    edge_before: "{{ edge_nothing | combine(edge_before_text.content | default('') | b64decode | from_yaml or {}) }}"
    edge_after: "{{ edge_nothing | combine(edge_settings) }}"

- name: Write the kubeconfig
  ansible.builtin.template:
    src: kubeconfig.j2
    dest: "{{ edge_directory }}/kubeconfig"
    owner: root
    group: "{{ edge_group }}"
    mode: "0640"
  when: edge_api_server | length > 0 and edge_kubeconfig | length == 0
  diff: false
  no_log: true

- name: Write the whole kubeconfig
  ansible.builtin.copy:
    content: "{{ edge_kubeconfig }}"
    dest: "{{ edge_directory }}/kubeconfig"
    owner: root
    group: "{{ edge_group }}"
    mode: "0640"
  when: edge_kubeconfig | length > 0
  diff: false
  no_log: true

# The daemon notices a changed kubeconfig by itself.
- name: Write the kubeconfigs of several clusters
  ansible.builtin.copy:
    content: "{{ item.value }}"
    dest: "{{ edge_directory }}/{{ item.key }}.kubeconfig"
    owner: root
    group: "{{ edge_group }}"
    mode: "0640"
  loop: "{{ edge_cluster_kubeconfigs | dict2items }}"
  diff: false
  no_log: true

- name: Write the gossip key
  ansible.builtin.copy:
    content: "{{ edge_gossip_key | trim }}\n"
    dest: "{{ edge_settings.gossip.keyFile | default(edge_directory ~ '/gossip.key') }}"
    owner: root
    group: "{{ edge_group }}"
    mode: "0640"
  when: edge_gossip_key | length > 0
  diff: false
  no_log: true
  register: edge_key_written
  notify: Configuration of headgate changed

- name: Write the passwords of BGP
  ansible.builtin.copy:
    content: "{{ item.value }}\n"
    dest: "{{ item.key }}"
    owner: root
    group: "{{ edge_group }}"
    mode: "0640"
  loop: "{{ edge_bgp_passwords | dict2items }}"
  diff: false
  no_log: true
  notify: Configuration of headgate changed

# The daemon reads these files for each order, so a change needs no restart.
- name: Write the credentials of ACME
  ansible.builtin.copy:
    content: "{{ item.value | trim }}\n"
    dest: "{{ item.key }}"
    owner: root
    group: "{{ edge_group }}"
    mode: "0640"
  loop: "{{ edge_acme_credentials | dict2items }}"
  diff: false
  no_log: true

# Of all commands rbac is the one that reads the configuration, refuses mistakes, and looks at nothing else. There is no
# secret in it, and the proxy's user reads it, too.
- name: Write the configuration
  ansible.builtin.template:
    src: headgate.yaml.j2
    dest: "{{ edge_config_file }}"
    owner: root
    group: root
    mode: "0644"
    validate: "{{ edge_binary }} rbac --config %s"
  notify: Configuration of headgate changed
