#!/bin/bash
grep 'server: https://192.0.2.9:6443' /etc/headgate/kubeconfig
eventually prints 'issuer: CN=Pebble' curl -sv --max-time 5 https://shop.example.com/

# Once the cluster refuses anonymous requests for /readyz, only a check with the daemon's credentials can find the server ready.
eventually kubectl delete --ignore-not-found clusterrolebinding system:public-info-viewer
eventually prints 403 curl -s --max-time 5 https://192.0.2.9:6443/readyz
ssh edge2 systemctl restart headgate-vip
eventually prints '192.0.2.21:6443: ready' ssh edge2 headgate vip status

# An applied Service of type LoadBalancer is served although it has no status in the cluster.
sed -i 's/^  # pools: .*/  pools: [{name: lan, addresses: [192.0.2.40-192.0.2.49]}]/' /etc/headgate/headgate.yaml
headgate reload
cat >api.yaml <<EOF
apiVersion: v1
kind: Service
metadata: {name: api}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, loadBalancerIP: 192.0.2.40, ports: [{port: 6443}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: api, labels: {kubernetes.io/service-name: api}}
addressType: IPv4
ports: [{port: 6443}]
endpoints: [{addresses: [192.0.2.21]}]
EOF
headgate apply -f api.yaml
eventually prints 403 ssh edge2 curl -sk --max-time 2 https://192.0.2.40:6443/readyz

# The host can also read the cluster through that Service, even after a restart of both processes.
sed -i 's/192.0.2.9:6443/192.0.2.40:6443/' /etc/headgate/kubeconfig
rm -f /var/lib/headgate/api-servers.json
ssh edge1 systemctl restart headgate-vip headgate
eventually prints 'synced, healthy' headgate status
eventually prints 403 ssh edge2 curl -sk --max-time 2 https://192.0.2.40:6443/readyz
