# Configuration of headgate. It needs one thing: where to read from. 'headgate init' writes this file, too.
# All keys: headgate help keys. What is wrong here: headgate check. After a change: systemctl reload headgate

# Credentials of the cluster to read (readable for the group headgate, mode 0640) ...
#kubeconfig: /etc/headgate/kubeconfig
# ... or folders of manifests instead.
#manifests: [/etc/headgate/manifests]
# ... or only what 'headgate apply -f FILE' stores on this host.
#standalone: true

# The dashboard and the API; "" turns the listener off. 'headgate dashboard' prints a link.
#dashboard: {listen: "127.0.0.1:9792"}

# Metrics for the Prometheus of the cluster. 'headgate scrape-config' prints what it needs.
#metrics: {remote: {listen: "192.0.2.11:9789", allow: [10.0.0.0/24]}}

# Serve the Ingresses of ingress-nginx, with the settings of its ConfigMap.
#takeOverIngressNginx: true
#compat: {ingressNginx: {configMap: ingress-nginx/ingress-nginx-controller}}

# IngressClasses and GatewayClasses with this controller are served. Gateways need the roles of 'headgate bootstrap'.
#controllerNames: [headgate.io/ingress]

# Export traces by OTLP/HTTP: a share of all requests, errors, and slow ones.
#tracing: {endpoint: "http://127.0.0.1:4318", share: 1%, slow: 2s}

# An address that several hosts share. Alone, a host needs no other members.
#vip: {interface: eth0, addresses: [192.0.2.10]}
#gossip: {members: [192.0.2.11, 192.0.2.12]}

# Addresses for Services of type LoadBalancer with the class headgate.io/load-balancer.
#loadBalancer: {pools: [{name: lan, addresses: [192.0.2.20-192.0.2.29]}]}

# Certificates from Let's Encrypt, for objects with the annotation headgate.io/acme: "true".
#acme: {email: ops@example.com}

# The admission webhook, on a VIP. Register it with: headgate webhook install
#webhook: {listen: "192.0.2.10:9443"}

# What to write into the status of each Ingress: the address that clients use.
#publish: {addresses: [192.0.2.10]}
