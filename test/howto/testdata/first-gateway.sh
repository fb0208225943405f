#!/bin/bash
# The address pool, roles and GatewayClass of docs/start/first-gateway.md.
sed -i '/^loadBalancer:/a\  pools: [{name: lan, addresses: [192.0.2.20-192.0.2.29]}]' /etc/headgate/headgate.yaml
headgate rbac --gateway-api >rbac.yaml
kubectl apply --server-side --validate=false -f rbac.yaml -f - <<EOF
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/ingress}
EOF
