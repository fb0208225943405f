#!/bin/bash
# What must pass Anubis without a challenge, and a visitor's way through it.
prints 'blocked,crowd' kubectl -n shop get ingress web -o jsonpath='{.metadata.annotations.headgate\.io/policies}'
kubectl -n shop annotate --overwrite ingress web headgate.io/policies=blocked
site=https://shop.example.com
crowd_is_off() { [ "$(curl -s -A Mozilla/5.0 -o /dev/null -w '%{http_code}\n' "$site/feed[1-20]" | sort -u)" = 200 ]; }
eventually crowd_is_off
prints 'GET /r.git/info/refs' curl -s -A git/2.47.0 "$site/r.git/info/refs?service=git-upload-pack"
prints 'GET /feed.xml' curl -s -A 'Mozilla/5.0 (compatible; Reader/2.2)' "$site/feed.xml"
prints 'comment=hello' curl -s -A Mozilla/5.0 -d comment=hello "$site/comments"
prints 'POST /hooks' curl -s -A Payments/1.0 -d '{}' "$site/hooks"
prints '302 Found' curl -s -A Mozilla/5.0 -H 'X-Original-Method: POST' -H 'X-Original-URI: /feed' "$site/log"

browser=(curl -sL -A Mozilla/5.0 -b anubis.cookies -c anubis.cookies)
destination=$("${browser[@]}" "$site/log?a=1&b=2")
prints 'GET /log?a=1&b=2' "${browser[@]}" "$destination"
