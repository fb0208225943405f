---
# Each opening is added to both the running and the permanent configuration. Reloading firewalld instead would drop the rules that other
# programs have added at run time.
- name: Resolve the addresses of the group's hosts
  ansible.builtin.command:
    argv: [getent, ahosts, "{{ item }}"]
  loop: "{{ edge_member_hosts }}"
  register: edge_resolved_members
  check_mode: false
  changed_when: false

# A query exits with 1 if the opening is missing. Adding one that exists only prints a warning.
- name: Open the ports in firewalld
  ansible.builtin.command:
    argv: "{{ ['firewall-cmd', item.0, edge_zone_option, edge_verb ~ item.1] | select | list }}"
  vars:
    edge_verb: "{{ '--query-' if ansible_check_mode else '--add-' }}"
    edge_zone_option: "{{ '--zone=' ~ edge_firewalld_zone if edge_firewalld_zone else '' }}"
  loop: "{{ ['', '--permanent'] | product(edge_firewalld_openings) | list }}"
  register: edge_opening
  check_mode: false
  changed_when: (edge_opening.rc == 1 if ansible_check_mode else 'ALREADY_ENABLED' not in edge_opening.stderr)
  failed_when: edge_opening.rc not in ([0, 1] if ansible_check_mode else [0])
