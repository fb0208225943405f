#!/bin/bash
# A real OpenID provider with a registered client. It runs until its standard input ends.
export ISSUER=https://192.0.2.200:9443
export CLIENT_ID=edge
export CLIENT_SECRET='a secret+of the:client/with 40% of length'
(sleep infinity | ip netns exec outside "$TESTDATA/../../../../bin/testprovider" 192.0.2.200:9443 \
  https://shop.example.com/.headgate/callback) >provider.json 2>"$SCRATCH/provider.log" &
eventually grep -q issuer provider.json
printf '%b' "$(cut -d'"' -f4 provider.json)" >/etc/ssl/certs/ca-certificates.crt
