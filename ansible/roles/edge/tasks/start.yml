---
- name: Start at boot
  ansible.builtin.systemd:
    name: "{{ item }}"
    enabled: true
  loop: "{{ edge_services }}"

- name: Start now
  ansible.builtin.systemd:
    name: "{{ item }}"
    state: started
    # With the cluster away the daemon is not up before it is back; ready.yml has a limit.
    no_block: true
  loop: "{{ edge_services }}"

- name: Apply what changed
  ansible.builtin.meta: flush_handlers

- name: Wait until the host serves
  ansible.builtin.include_tasks: ready.yml
