#!/bin/bash
# The result of docs/start/first-cluster.md.
headgate init --kubeconfig headgate.kubeconfig >rbac.yaml
echo "publish: {addresses: [192.0.2.10]}" >>/etc/headgate/headgate.yaml
kubectl apply --server-side --validate=false -f rbac.yaml -f - <<EOF
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: headgate}
spec: {controller: headgate.io/ingress}
EOF
