#!/bin/bash
# Checks the results that the page describes only in words. The Ingresses serve example.com, and the HTTPRoutes example.org.
set -x # shows which check has failed

office_ip=198.51.100.7
ip -n outside address add "$office_ip/32" dev eth0

curl_from_office() {
  ip netns exec outside curl -s --interface "$office_ip" "$@"
}

for domain in example.com example.org; do
  # The allowlist admits a client from the listed network.
  prints 'Name: web' curl_from_office "http://allowlist.$domain/"

  # The backend gets the real client IP, even if the client claims another one.
  for header in X-Forwarded-For X-Real-Ip; do
    prints "$header: $office_ip" curl_from_office -H "$header: 203.0.113.9" "http://paths.$domain/"
  done

  # The target of the www redirect serves the application.
  prints 'Name: web' curl -sL "http://$domain/"
done

# About 50 of 500 requests reach the new version. The bounds are six standard deviations away.
canary_responses=$(curl -s 'http://split.example.org/[1-500]' | grep -c '^Name: web-v2')
((canary_responses > 10 && canary_responses < 90))

# headgate really verifies the backend's certificate: with another expected name, the client gets 502.
sed -i 's/payments.shop.svc/other.shop.svc/' payments-ingress.yaml payments-route.yaml
kubectl apply -f payments-ingress.yaml -f payments-route.yaml
for domain in example.com example.org; do
  eventually prints 502 curl -s -o /dev/null -w '%{http_code}' "http://payments.$domain/"
done
