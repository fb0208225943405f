#!/bin/bash
# The other machine is edge2, where a real keepalived holds the VIP.
keepalived_conf() {
  cat <<EOF
vrrp_instance web {
  interface eth0
  virtual_router_id 51
  priority $1
  unicast_peer {
    $2
  }
  virtual_ipaddress {
    192.0.2.100/24
  }
}
EOF
}
mkdir -p /etc/keepalived site
keepalived_conf 100 192.0.2.12 >/etc/keepalived/keepalived.conf
keepalived_conf 255 192.0.2.11 >"$SCRATCH/edge2.conf"
ip -n outside address add 192.0.2.12/24 dev eth0
start_outside edge2-keepalived keepalived --dont-fork --log-console --vrrp -f "$SCRATCH/edge2.conf" --pid "$SCRATCH/keepalived.pid"
eventually prints 192.0.2.100 ip -n outside address
old_gateway 192.0.2.100

# "ssh edge2 systemctl disable --now keepalived" stops that process.
cat >"$SCRATCH/bin/ssh" <<'EOF'
#!/bin/sh
exec "$2" "$3" "$4" "$1-$5"
EOF
chmod +x "$SCRATCH/bin/ssh"

# The services of the standby host only have to be stopped.
for unit in keepalived nginx; do
  sleep infinity >/dev/null 2>&1 &
  echo $! >"/run/$unit.pid"
done

cat >site/shop.yaml <<EOF
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop, annotations: {kubernetes.io/ingress.class: headgate}}
spec:
  rules:
    - host: shop.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: shop, labels: {kubernetes.io/service-name: shop}}
addressType: IPv4
ports: [{port: 8081}]
endpoints: [{addresses: [192.0.2.200]}]
EOF
