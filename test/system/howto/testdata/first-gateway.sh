#!/bin/bash
# The GatewayClass and the address pool of docs/start/first-gateway.md.
headgate bootstrap
sed -i '/^loadBalancer:/a\  pools: [{name: lan, addresses: [192.0.2.20-192.0.2.29]}]' /etc/headgate/headgate.yaml
