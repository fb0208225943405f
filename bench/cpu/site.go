package main

import (
	"fmt"
	"slices"
	"strings"

	"headgate/bench/rsachain"
)

// site is what both sides serve, and what is asked of them: hosts h0.test, h1.test, …; the path / of host i leads to upstream
// i modulo upstreams.
type site struct {
	hosts     int
	upstreams int
	peers     int     // of each upstream
	routes    []route // of each host, besides /
	tls       *identity
	feature   *feature // may be nil
	// chains gives each host its own certificate, in place of tls; it may be nil.
	chains []rsachain.Chain
	// sections are further Ingresses of the first host, one for each feature. See mixed.go.
	sections []feature
	// unused are the features of further hosts, one each.
	unused    []feature
	accessLog bool
	// workers is the number of nginx workers on each side; 0 means one.
	workers int
	// gatewayPort is that of a Gateway whose HTTPRoutes replace the Ingresses, or 0.
	gatewayPort uint16
	// requests are sent in turn; without any, clients ask for /.
	requests []request
}

type route struct {
	path     string
	kind     pathType
	upstream int
}

// pathType is that of an Ingress.
type pathType string

const (
	prefix pathType = "Prefix"
	exact  pathType = "Exact"
	regex  pathType = "ImplementationSpecific"
)

// request is a GET. Its path or one of its headers may hold serial.
type request struct {
	path    string
	headers []string // "Name: value"
	// size is that of the answer in bytes, or notModified. With 0, the backend answers with 1 KiB from memory.
	size int
}

const (
	// serial stands for a number of as many digits, which no other request has.
	serial = "<serial-number.>"
	// notModified is the size of an answer with status 304.
	notModified = -1
)

func numbered(text string, n int64) string {
	if !strings.Contains(text, serial) {
		return text
	}
	return strings.Replace(text, serial, fmt.Sprintf("%0*d", len(serial), n), 1)
}

func oneUpstream(hosts int) site { return site{hosts: hosts, upstreams: 1, peers: 1} }

func (site) host(i int) string { return fmt.Sprintf("h%d.test", i) }

func (s site) peer(upstream, i int) string {
	n := upstream*s.peers + i + 1
	return fmt.Sprintf("10.244.%d.%d", n/250, n%250+1)
}

// upstreamOf returns the upstream that has a peer, or -1.
func (s site) upstreamOf(peer string) int {
	for n := range s.upstreams * s.peers {
		if s.peer(n/s.peers, n%s.peers) == peer {
			return n / s.peers
		}
	}
	return -1
}

func (s site) routesOf(host int) []route {
	return slices.Concat(s.routes, []route{{"/", prefix, host % s.upstreams}})
}

func (s site) asked() []request {
	if len(s.requests) == 0 {
		return []request{{path: "/"}}
	}
	return s.requests
}

func (s site) workerCount() int { return max(1, s.workers) }

func (s site) hasFeatures() bool { return s.feature != nil || len(s.unused)+len(s.sections) > 0 }

func (s site) scheme() string {
	if s.tls != nil {
		return "https"
	}
	return "http"
}
