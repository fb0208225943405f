#!/bin/bash
# Both hosts run the real HAProxy and keepalived, and edge2 has the VIP.
mkdir -p /etc/haproxy /etc/keepalived
for host in edge1 edge2; do ssh $host chmod 750 /var/lib/headgate; done # as the package creates it
ssh edge2 'mount -t tmpfs tmpfs /etc/haproxy; mount -t tmpfs tmpfs /etc/keepalived'
old_gateway 192.0.2.200
outside_service shop web 80 8081
kubectl -n shop create ingress web --class headgate --rule 'shop.example.com/*=web:80'
cat "$SCRATCH/old.crt" "$SCRATCH/old.key" >"$SCRATCH/old.pem"

# start_old_host HOST PRIORITY PEER
start_old_host() {
  # shellcheck disable=SC2087 # the variables are those of this function
  ssh "$1" 'cat >/etc/haproxy/haproxy.cfg' <<END
defaults
  timeout connect 5s
  timeout client 1m
  timeout server 1m
frontend sites
  mode http
  bind :80
  bind :443 ssl crt $SCRATCH/old.pem
  use_backend shop if { hdr(host) shop.example.com }
backend shop
  mode http
  server web 192.0.2.200:8081
listen api
  mode tcp
  bind :8443
  server cp1 192.0.2.21:6443 check
  server cp2 192.0.2.22:6443 check
  server cp3 192.0.2.23:6443 check
END
  # shellcheck disable=SC2087 # the variables are those of this function
  ssh "$1" 'cat >/etc/keepalived/keepalived.conf' <<END
vrrp_instance edge {
  interface eth0
  virtual_router_id 51
  priority $2
  unicast_peer {
    $3
  }
  virtual_ipaddress {
    192.0.2.100/24
  }
}
END
  ssh "$1" systemctl enable --now haproxy keepalived
}
start_old_host edge2 150 192.0.2.11
eventually prints 192.0.2.100 ip -n edge2 address
start_old_host edge1 100 192.0.2.12

cluster=$(kubectl config view -o 'jsonpath={.clusters[0].name}')
kubectl config set-cluster "$cluster" --server https://192.0.2.100:8443 --tls-server-name kubernetes
kubectl get --raw /readyz

# The workstation and edge1 share a working directory here, but scp delivers to another one.
ln -s "$SCRATCH/edge1/edge1.kubeconfig" .
