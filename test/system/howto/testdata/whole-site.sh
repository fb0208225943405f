#!/bin/bash
# An edge host with the roles of the quick start, and one route of every kind. The routes other than shop/web belong to team-a.
echo "192.0.2.10 shop.example.com" >>/etc/hosts
ip -n outside address add 198.51.100.7/32 dev eth0
ip -n outside address add 198.51.100.8/32 dev eth0
# The clients' requests come from the office network. Replies to forwarded connections keep the address of their endpoint.
ip -n outside route add 192.0.2.0/27 dev eth0 src 198.51.100.8

headgate bootstrap --secrets granted --out headgate.kubeconfig
headgate init --kubeconfig headgate.kubeconfig
echo "publish: {addresses: [192.0.2.10]}" >>/etc/headgate/headgate.yaml
sed -i '/^loadBalancer:/a\  pools: [{name: lan, addresses: [192.0.2.22-192.0.2.29]}]' /etc/headgate/headgate.yaml
cp -a /etc/headgate "$SCRATCH/initial-config"

outside_service shop web 80 8080
outside_service team-a web 80 8080
outside_service team-a grpc 50051 50051
outside_service team-a tls 443 8443
kubectl create namespace ingress-nginx
self_signed wildcard '*.example.com'
kubectl -n shop create secret tls wildcard-tls --cert wildcard.crt --key wildcard.key
kubectl wait --for=condition=Established crd/edgepolicies.headgate.io
kubectl apply --server-side -f "$TESTDATA/whole-site.yaml"
systemctl enable --now headgate
