#!/bin/bash
# The reader has copied the certificates of Traefik and of certbot to this host.
issue() {
	mkdir -p "$2"
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout "$2/privkey.pem" -out "$2/fullchain.pem" \
		-subj "/O=Previous CA/CN=$1" -addext "subjectAltName=DNS:$1"
}
issue blog.example.com /etc/letsencrypt/live/blog.example.com
issue shop.example.com traefik
printf '{"le": {"Certificates": [{"domain": {"main": "shop.example.com"}, "certificate": "%s", "key": "%s"}]}}\n' \
	"$(base64 -w0 traefik/fullchain.pem)" "$(base64 -w0 traefik/privkey.pem)" >acme.json
