package main

import (
	"fmt"
	"slices"
	"strings"

	"headgate/bench/rsachain"
)

// site describes a benchmark workload: the routes that both compared proxies serve, and the requests that clients send.
// The hostnames are h0.test, h1.test, and so on. The path / of host i leads to upstream i % upstreamCount.
type site struct {
	hostCount     int
	upstreamCount int
	endpointCount int     // of each upstream
	extraRoutes   []route // additional routes of every host, besides /
	tls           *tlsIdentity
	feature       *feature
	// certificatesPerHost, if set, gives each host its own certificate instead of the shared certificate in tls.
	certificatesPerHost []rsachain.Chain
	// featuresOnFirstHost adds one Ingress per feature to the first host, each with its own path prefix.
	featuresOnFirstHost []feature
	// unusedFeatures adds one host per feature. These hosts get no requests.
	unusedFeatures []feature
	accessLog      bool
	// sessionCookies has one login for each visitor. A request's serial number selects the one that is added to its Cookie header.
	sessionCookies []string
	// workers is the number of nginx workers of each proxy. 0 means one.
	workers int
	// gatewayPort, if set, configures the routes as HTTPRoutes of a Gateway on this port, instead of as Ingresses.
	gatewayPort uint16
	// requests are sent round-robin. If the list is empty, clients request /.
	requests []request
}

type route struct {
	path     string
	kind     pathType
	upstream int // the index of the route's upstream
}

type pathType string

const (
	prefix pathType = "Prefix"
	exact  pathType = "Exact"
	regex  pathType = "ImplementationSpecific"
)

// request is a GET request. Its path or one of its headers may contain "<serial-number.>", which makes each request unique.
type request struct {
	path    string
	headers []string // "Name: value"
	// size is the size of the response body in bytes, or notModified. 0 means 1 KiB, which the backend serves from memory.
	size int
}

const (
	// serialPlaceholder is a placeholder for the request's unique number. The number is padded to the placeholder's length of 16.
	serialPlaceholder = "<serial-number.>"
	// notModified is a special request.size that makes the backend respond with 304.
	notModified = -1
)

func fillInSerial(text string, n int64) string {
	if !strings.Contains(text, serialPlaceholder) {
		return text
	}
	return strings.Replace(text, serialPlaceholder, fmt.Sprintf("%0*d", len(serialPlaceholder), n), 1)
}

func siteWithOneUpstream(hosts int) site {
	return site{hostCount: hosts, upstreamCount: 1, endpointCount: 1}
}

func (site) hostname(i int) string { return fmt.Sprintf("h%d.test", i) }

// endpointIP returns the address of an upstream's i-th endpoint. The endpoints of all upstreams are numbered consecutively from 10.244.0.2.
// Each /24 uses only the addresses up to .250, so 10.244.0.250 is followed by 10.244.1.1.
func (s site) endpointIP(upstream, i int) string {
	const addressesPerSubnet = 250
	n := upstream*s.endpointCount + i + 1
	return fmt.Sprintf("10.244.%d.%d", n/addressesPerSubnet, n%addressesPerSubnet+1)
}

func (s site) upstreamOf(endpoint string) int {
	for n := range s.upstreamCount * s.endpointCount {
		upstream, i := n/s.endpointCount, n%s.endpointCount
		if s.endpointIP(upstream, i) == endpoint {
			return upstream
		}
	}
	return -1
}

func (s site) routesOf(host int) []route {
	return slices.Concat(s.extraRoutes, []route{{path: "/", kind: prefix, upstream: host % s.upstreamCount}})
}

func (s site) requestsOrDefault() []request {
	if len(s.requests) == 0 {
		return []request{{path: "/"}}
	}
	return s.requests
}

func (s site) workerCount() int { return max(1, s.workers) }

func (s site) hasFeatures() bool {
	return s.feature != nil || len(s.unusedFeatures)+len(s.featuresOnFirstHost) > 0
}

func (s site) scheme() string {
	if s.tls != nil {
		return "https"
	}
	return "http"
}
