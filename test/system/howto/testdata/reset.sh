#!/bin/bash
# Undoes a page: only the example application and the initial configuration remain, and the daemon is stopped.
systemctl disable --now headgate
rm -r /etc/headgate
cp -a "$SCRATCH/initial-config" /etc/headgate

kinds=ingresses,deployments,services,secrets,configmaps
if kubectl get crd edgepolicies.headgate.io -o name; then kinds+=,edgepolicies; fi
kubectl -n shop delete "$kinds" --wait=false --field-selector 'metadata.name!=web,metadata.name!=shop-tls'
kubectl replace --validate=false -f shop.yaml
