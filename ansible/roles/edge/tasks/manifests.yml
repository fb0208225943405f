---
- name: Apply or delete the manifests
  ansible.builtin.command:
    argv: "{{ [edge_binary, edge_verb, item.name, '--config', edge_config_file, '-o', 'json', edge_dry_run] | flatten }}"
    stdin: "{{ item.content | default('', true) }}"
  vars:
    edge_verb: "{{ ['delete', '--ignore-not-found'] if item.state | default('present') == 'absent' else ['apply', '-f', '-'] }}"
    edge_dry_run: "{{ ['--dry-run', '--force'] if ansible_check_mode else [] }}"
  loop: "{{ edge_manifests }}"
  register: edge_applied
  # A dry run is forced, because a manifest may need one that the run has only pretended to apply.
  check_mode: false
  changed_when: edge_applied.rc == 0 and (edge_applied.stdout | from_json).changed
  # Manifests may hold Secrets, so the next task shows the errors.
  failed_when: false
  no_log: true

- name: Report the manifests that were refused
  ansible.builtin.fail:
    msg: "{{ edge_refusals }}"
  vars:
    # 2: no daemon answers, as in a dry run before the first start.
    edge_refusals: "{{ edge_applied.results | rejectattr('rc', 'in', [0, 2] if ansible_check_mode else [0]) | map(attribute='stderr') | list }}"
  when: edge_refusals | length > 0
