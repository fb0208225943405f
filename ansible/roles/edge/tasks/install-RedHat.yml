---
- name: Make sure that dnf can install a proxy
  ansible.builtin.include_tasks: openresty-repository.yml
  when: edge_openresty_repository | length > 0

- name: Write the key that has signed the package
  ansible.builtin.copy:
    content: "{{ edge_package_key | trim }}\n"
    dest: "{{ edge_package_key_file }}"
    owner: root
    group: root
    mode: "0644"
  register: edge_key_file
  when: edge_package_key | length > 0

- name: Trust that key
  ansible.builtin.rpm_key:
    key: "{{ edge_package_key_file }}"
  when: edge_package_key | length > 0 and not (ansible_check_mode and edge_key_file is changed)

- name: Bring the package to the host
  ansible.builtin.include_tasks: fetch.yml
  when: edge_is_file

# The dnf module refuses an unsigned file, unless it is told to check no signature at all, not even those of the dependencies.
- name: Install the package from its file
  when: edge_is_file and edge_fetched.stat.exists
  block:
    - name: See whether it would change anything # noqa: command-instead-of-module
      ansible.builtin.command:
        argv: "{{ ['rpm', '--upgrade', '--test', '--nodeps', '--nosignature', edge_package_file] + (['--oldpackage'] if edge_allow_downgrade else []) }}"
      environment: {LC_ALL: C}
      register: edge_trial
      check_mode: false
      changed_when: ansible_check_mode and edge_trial.rc == 0
      failed_when: edge_trial.rc != 0 and 'is already installed' not in edge_trial.stderr

    - name: Install it with what it depends on
      ansible.builtin.command:
        argv: "{{ ['dnf', '--assumeyes', 'install', edge_package_file] + (['--setopt=localpkg_gpgcheck=1'] if edge_package_key else []) }}"
      changed_when: true
      when: edge_trial.rc == 0

- name: Install the package from a repository
  ansible.builtin.dnf:
    name: "{{ edge_package }}"
    state: "{{ edge_package_state }}"
    allow_downgrade: "{{ edge_allow_downgrade }}"
  when: not edge_is_file
