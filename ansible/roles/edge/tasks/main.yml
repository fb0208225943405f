---
- name: Look at the variables
  ansible.builtin.include_tasks: variables.yml

- name: Install the package
  ansible.builtin.include_tasks: "install-{{ ansible_facts.os_family }}.yml"

- name: Open the firewall
  ansible.builtin.include_tasks: firewalld.yml
  when: edge_firewalld | bool

- name: Look for what the package brings
  ansible.builtin.stat:
    path: "{{ edge_directory }}"
  register: edge_found

- name: Say what a dry run cannot show
  ansible.builtin.debug:
    msg: The package is not installed yet, so its configuration and its services cannot be compared.
  when: not edge_found.stat.exists

- name: Configure and start
  when: edge_found.stat.exists
  block:
    - name: Write the configuration
      ansible.builtin.include_tasks: configure.yml

    - name: Start the services
      ansible.builtin.include_tasks: start.yml

    - name: Apply the manifests
      ansible.builtin.include_tasks: manifests.yml
      when: edge_manifests | length > 0
