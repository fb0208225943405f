---
- name: Wait until all processes of the host serve the newest state
  ansible.builtin.command:
    argv: ["{{ edge_binary }}", status, "--wait={{ edge_wait_seconds }}s", --config, "{{ edge_config_file }}"]
  changed_when: false
  when: not ansible_check_mode
