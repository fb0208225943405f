// Package ingresshost is the stage that builds the hosts of Ingresses, with the behaviour of ingress-nginx.
//
// All Ingresses with the same host name are built together, because each can affect the others: the oldest wins a path, one regular
// expression changes how all paths match, and they share one TLS handshake. Start with ingressBuild.build in host.go. The package
// routing builds the individual routes. The package rulehost is the counterpart for Gateway API.
package ingresshost
