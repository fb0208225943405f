#!/bin/bash
# What must pass Anubis without a challenge, and a visitor's way through it.
site=https://shop.example.com
prints 'GET /r.git/info/refs' curl -s -A git/2.47.0 "$site/r.git/info/refs?service=git-upload-pack"
prints 'GET /feed.xml' curl -s -A 'Mozilla/5.0 (compatible; Reader/2.2)' "$site/feed.xml"
prints 'comment=hello' curl -s -A Mozilla/5.0 -d comment=hello "$site/comments"
prints 'POST /hooks' curl -s -A Payments/1.0 -d '{}' "$site/hooks"
prints '302 Found' curl -s -A Mozilla/5.0 -H 'X-Original-Method: POST' -H 'X-Original-URI: /feed' "$site/log"

browser=(curl -sL -A Mozilla/5.0 -b anubis.cookies -c anubis.cookies)
destination=$("${browser[@]}" "$site/log?a=1&b=2")
prints 'GET /log?a=1&b=2' "${browser[@]}" "$destination"
