---
argument_specs:
  main:
    short_description: Install and configure an edge host
    description:
      - Installs headgate with its proxy, writes its configuration, starts it and waits until it serves.
      - Run it on one host of the group after the other (serial 1), as headgate.edge.site does.
    options: &options
      edge_package:
        description:
          - What to install. A name comes from the repositories of the host; C(headgate=1.2.3) pins a version of it (apt).
          - A path that begins with a slash is a file on the control node. C(https://…) is fetched by the host.
        type: str
        default: headgate
      edge_package_checksum:
        description: Checksum of a package that is fetched, such as C(sha256:…); needed with a URL.
        type: str
        default: ""
      edge_package_key:
        description:
          - The public OpenPGP key that has signed the release, as armored text. apt and dnf refuse edge_repository without a trusted signature.
          - dnf also refuses such an rpm file. Empty leaves that to the host's localpkg_gpgcheck, which is off by default. apt checks no signature of a file.
        type: str
        default: ""
      edge_package_state:
        description: C(latest) upgrades a package that comes from a repository, C(present) leaves the version that is there.
        type: str
        choices: [present, latest]
        default: present
      edge_allow_downgrade:
        description: Install an older version over a newer one, too.
        type: bool
        default: false
      edge_repository:
        description:
          - URL of a published release, which contains the folders apt and dnf. Empty leaves the repositories of the host alone.
          - Without edge_package_key no signature is checked, and the URL must begin with C(https://) or C(file://).
        type: str
        default: ""
      edge_apt_source:
        description: A line of apt's sources.list with the repository that holds the package; empty leaves the sources of the host alone.
        type: str
        default: ""
      edge_openresty_repository:
        description:
          - Base URL of a dnf repository with OpenResty. The default is OpenResty's own for RHEL 9, also on later releases.
          - OpenResty has packages for Rocky Linux 10, but none for RHEL 10. To use them, add that repository before the role runs.
          - The role adds it only if dnf finds neither OpenResty nor nginx's Lua module. Empty leaves the repositories of the host alone.
        type: str
      edge_openresty_key:
        description: URL of the public key that has signed the packages in edge_openresty_repository.
        type: str
        default: https://openresty.org/package/pubkey2.gpg
      edge_firewalld:
        description:
          - Open the ports of the listeners in firewalld, and the ports of the group for its members only. firewalld must be running.
          - The role never closes a port.
        type: bool
        default: false
      edge_firewalld_zone:
        description: The zone in which the ports are opened. Empty means firewalld's default zone.
        type: str
        default: ""
      edge_firewalld_ports:
        description: More ports to open for all clients, such as 8443/tcp for a listener of a Gateway.
        type: list
        elements: str
        default: []
      edge_inventory_group:
        description: Group of the inventory whose hosts share the addresses.
        type: str
        default: edge
      edge_kubeconfig:
        description: The whole kubeconfig. Either this, edge_api_server, edge_clusters, or manifests or standalone in edge_config is needed. Keep it in a vault.
        type: str
        default: ""
        no_log: true
      edge_clusters:
        description: Several clusters behind the gateway (C(clusters)). Each has a name, and may have home, weight, standby and namespaces.
        type: list
        elements: dict
        default: []
      edge_cluster_kubeconfigs:
        description: The whole kubeconfig for each name in edge_clusters. The home may use edge_kubeconfig instead. Keep them in a vault.
        type: dict
        default: {}
        no_log: true
      edge_api_server:
        description: URL of the API server; with edge_api_ca and edge_api_token the role writes the kubeconfig.
        type: str
        default: ""
      edge_api_ca:
        description: The certificate of the API server's authority, PEM.
        type: str
        default: ""
      edge_api_token:
        description: Token of the ServiceAccount. Keep it in a vault.
        type: str
        default: ""
        no_log: true
      edge_interface:
        description: Interface of the shared addresses (C(vip.interface)).
        type: str
        default: ""
      edge_vips:
        description: Shared addresses (C(vip.addresses)). Empty, and without C(vip) in edge_config, nothing is shared.
        type: list
        elements: str
        default: []
      edge_control_plane:
        description: >-
          The VIP for the cluster's API servers (C(vip.controlPlane)), with C(address), C(nodes), and optionally C(port) and C(extraPorts).
          With it, the role also works before the cluster exists, without a kubeconfig.
        type: dict
        default: {}
      edge_pools:
        description: Address pools for Services of type LoadBalancer (C(loadBalancer.pools)), each with C(name) and C(addresses).
        type: list
        elements: dict
        default: []
      edge_bgp:
        description: The key C(bgp) of headgate.yaml, with C(asn), C(peers) and C(advertisements).
        type: dict
        default: {}
      edge_bgp_passwords:
        description: The password for each C(passwordFile) of the peers, by its path. Keep them in a vault.
        type: dict
        default: {}
      edge_acme_credentials:
        description:
          - The content of each credentials file that C(edge_config.acme) names, by its path. Keep them in a vault.
          - Examples are C(acme.dns.acmeSh.credentialsFile), C(acme.dns.rfc2136.keyFile) and C(acme.eab.keyFile).
          - The role does not install acme.sh.
        type: dict
        default: {}
        no_log: true
      edge_priority:
        description: From 1 to 254; the ready host with the highest owns an address (C(vip.priority)).
        type: int
        default: 100
      edge_gossip_key:
        description:
          - Text of the key file that all hosts have, made by C(headgate gossip genkey). Keep it in a vault.
          - With it, the hosts form a group, even without VIPs.
          - A file that is there with another key is written over, and the new key counts then.
        type: str
        default: ""
        no_log: true
      edge_peers:
        description: Addresses of all hosts (C(gossip.members)). Empty takes ansible_host, or the name, of each host of the group.
        type: list
        elements: str
        default: []
      edge_metrics_listen:
        description: Address and port at which Prometheus scrapes the host over https (C(metrics.remote.listen)). Empty keeps the metrics on loopback.
        type: str
        default: ""
      edge_metrics_allow:
        description: Networks that may connect to it (C(metrics.remote.allow)).
        type: list
        elements: str
        default: []
      edge_metrics_token:
        description: Random token of at least 32 characters with which Prometheus scrapes all hosts. Only its hash is written. Keep it in a vault.
        type: str
        default: ""
        no_log: true
      edge_metrics_ingress_nginx:
        description: Also export metrics under the names of ingress-nginx (C(metrics.ingressNginx)).
        type: bool
        default: false
      edge_dashboard_tokens:
        description: Tokens for the dashboard and the API (C(dashboard.tokens)), each with name, role (metrics, viewer or admin) and the sha256 of the token.
        type: list
        elements: dict
        default: []
      edge_manifests:
        description: Manifests for C(headgate apply), in this order. Those that are not listed stay on the host.
        type: list
        elements: dict
        default: []
        options:
          name:
            description: Name of the manifest. One that ends in C(.lua) is a plugin.
            type: str
            required: true
          content:
            description: Kubernetes objects in YAML, or the source of a plugin. Keep Secrets in a vault.
            type: str
            no_log: true
          state:
            description: Whether the manifest is applied or deleted.
            type: str
            choices: [present, absent]
            default: present
      edge_config:
        description: Further keys of headgate.yaml, as they stand there. They win over what the other variables give.
        type: dict
        default: {}
      edge_reload_force:
        description: Apply the configuration even if it closes routes by naming an EdgePolicy that does not exist.
        type: bool
        default: false
      edge_wait_seconds:
        description: For how long to wait until a host serves, or an address has moved.
        type: int
        default: 120
      edge_drain_force:
        description: Drain a host even if all other hosts have a worse grade, and so may serve outdated routes and allowlists.
        type: bool
        default: false
  drain:
    short_description: Move the shared addresses of the host to other hosts
    description: Ends when another host of the group says that it has each address; else the drain is taken back.
    options: *options
  undrain:
    short_description: Let the host take shared addresses again
    description: Waits first until the host can serve them.
    options: *options
  ready:
    short_description: Wait until the host serves
    description: Ends when C(headgate status --wait) finds that the host serves all that it should, and fails with its reasons otherwise.
    options: *options
