---
# The rpm needs a proxy with Lua, which the RHEL family does not ship. A host that has one, or a repository with one, stays as it is.
- name: Look for a proxy with Lua
  ansible.builtin.command:
    argv: [dnf, --quiet, list, openresty, nginx-mod-http-lua]
  register: edge_proxy_packages
  check_mode: false
  changed_when: false
  failed_when: false

- name: Add the repository of OpenResty
  ansible.builtin.yum_repository:
    name: openresty
    file: headgate-openresty
    reposdir: "{{ edge_dnf_repositories }}"
    description: OpenResty, the proxy of headgate
    baseurl: "{{ edge_openresty_repository }}"
    gpgcheck: true
    gpgkey: "{{ edge_openresty_key }}"
    mode: "0644"
  when: edge_proxy_packages.rc != 0
