---
# What was just started has read what was just written; configure.yml looked before.
- name: Have the daemon read its configuration
  ansible.builtin.command:
    argv: "{{ [edge_binary, 'reload', '--config', edge_config_file, '-o', 'json'] + (['--force'] if edge_reload_force | bool else []) }}"
  register: edge_reload
  changed_when: true
  failed_when: false
  when: edge_running.stdout_lines[edge_services.index('headgate')] == 'active'
  listen: Configuration of headgate changed

# A restart or a reboot would apply the refused file. A reload that prints its result has been applied, even if it exits with 1.
- name: Put the previous configuration back
  ansible.builtin.copy:
    content: "{{ edge_before_text.content | b64decode }}"
    dest: "{{ edge_config_file }}"
    owner: root
    group: root
    mode: "0644"
  when: edge_reload is not skipped and edge_reload.rc == 1 and edge_reload.stdout | length == 0 and edge_before_file.stat.exists
  listen: Configuration of headgate changed

- name: Stop at a failed reload
  ansible.builtin.fail:
    msg: "{{ edge_reload.stderr }}{{ edge_reload.stdout }}"
  when: edge_reload is not skipped and edge_reload.rc != 0
  listen: Configuration of headgate changed

- name: Show the routes that the reload has closed
  ansible.builtin.debug:
    msg: "{{ (edge_reload.stdout | from_json).closed }}"
  when: edge_reload is not skipped and 'closed' in edge_reload.stdout | from_json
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
