---
# What was just started has read what was just written; configure.yml looked before.
- name: Have the daemon read its configuration
  ansible.builtin.command:
    argv: ["{{ edge_binary }}", reload, --config, "{{ edge_config_file }}", -o, json]
  register: edge_reload
  changed_when: true
  when: edge_running.stdout_lines[edge_services.index('headgate')] == 'active'
  listen: Configuration of headgate changed

- name: Restart the daemon for what it reads at its start only
  ansible.builtin.systemd:
    name: headgate
    state: restarted
  when: edge_reload is not skipped and (edge_reload.stdout | from_json).restart | default([], true) | length > 0
  listen: Configuration of headgate changed

- name: Restart the VIP process
  ansible.builtin.systemd:
    name: headgate-vip
    state: restarted
  when:
    - edge_running.stdout_lines[edge_services.index('headgate-vip')] == 'active'
    - >-
      edge_vip_differs or edge_key_written is changed
      or 'bgp.advertisements' in (edge_reload.stdout | default('{}') | from_json).restartVIP | default([], true)
  listen: Configuration of headgate changed
