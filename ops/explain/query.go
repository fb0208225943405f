package explain

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/model"
	"headgate/sync/nginx/luapush"
)

// Query is the input of `headgate explain`. It describes the request or connection that the user wants explained.
type Query struct {
	// URL is an http:// or https:// URL, whose path and query are sent unchanged. For a TCP or UDP service, it has a form such as
	// tcp://192.0.2.20:53.
	URL string `json:"url"`
	// Method defaults to "GET".
	Method string `json:"method,omitempty"`
	// Header holds lines of the form "Name: value". A Host header overrides the URL's host, but the SNI still comes from the URL.
	Header []string `json:"header,omitempty"`
	// Client is the client IP. It defaults to a documentation address (RFC 5737), and matters for settings such as trustedProxies.
	Client string `json:"client,omitempty"`
	// Address is the destination IP, which selects among Gateways and Ingress classes. It defaults to the IP in the URL, if there is one,
	// and otherwise to an address that serves the hostname.
	Address string `json:"address,omitempty"`
	// Target, if set, replaces the URL's path and query. It allows request targets that a URL cannot express, such as "*".
	Target string `json:"target,omitempty"`
}

// ErrInvalidQuery is wrapped by every error about an invalid Query.
var ErrInvalidQuery = errors.New("the request cannot be explained")

func invalidQuery(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalidQuery, fmt.Sprintf(format, args...))
}

// placeholderIP returns an address that is reserved for documentation (RFC 5737, RFC 3849).
func placeholderIP(sameFamilyAs netip.Addr) netip.Addr {
	if sameFamilyAs.Is6() {
		return netip.MustParseAddr("2001:db8::1")
	}
	return netip.MustParseAddr("192.0.2.1")
}

// Check validates q without contacting the daemon or the proxy.
func (q Query) Check() error {
	_, err := q.parse()
	return err
}

type parsedQuery struct {
	scheme        model.Scheme
	urlHost       string // the URL's host without its port and brackets
	hostHeader    string // the Host header that follows from the URL
	port          uint16 // 0 if the URL has no port
	target        string
	method        string
	header        []string
	client        netip.Addr
	destination   netip.Addr // invalid if it is not known
	hostIsIP      bool
	clientOmitted bool // the user gave no client IP, so client is a placeholder

	transport model.Transport // TCP or UDP, or "" for HTTP
}

// The URL is split by hand, because the path and query must reach the proxy unchanged, even if they are malformed.
func (q Query) parse() (parsedQuery, error) {
	scheme, afterScheme, found := strings.Cut(q.URL, "://")
	if t := model.Transport(strings.ToLower(scheme)); t == model.TCP || t == model.UDP {
		return q.parsePortURL(t, afterScheme)
	}
	p := parsedQuery{scheme: model.Scheme(strings.ToLower(scheme)), method: q.Method}
	isHTTP := p.scheme == model.HTTP || p.scheme == model.HTTPS
	if !found || !isHTTP {
		return p, invalidQuery("%q: write a URL such as https://shop.example.com/cart", q.URL)
	}
	authorityEnd := strings.IndexAny(afterScheme, "/?#")
	if authorityEnd < 0 {
		authorityEnd = len(afterScheme)
	}
	if err := p.parseAuthority(afterScheme[:authorityEnd]); err != nil {
		return p, err
	}
	p.target, _, _ = strings.Cut(afterScheme[authorityEnd:], "#") // clients do not send the fragment
	if !strings.HasPrefix(p.target, "/") {
		p.target = "/" + p.target
	}
	if q.Target != "" {
		p.target = q.Target
	}
	if p.method == "" {
		p.method = "GET"
	}
	if err := p.parseHeaders(q.Header); err != nil {
		return p, err
	}
	return p, p.parseAddresses(q.Client, q.Address)
}

func (p *parsedQuery) parseAuthority(text string) error {
	if strings.Contains(text, "@") {
		return invalidQuery("%q holds credentials: leave them out", text)
	}
	p.hostHeader = text
	p.urlHost = text
	// The last colon starts the port, unless it is inside an IPv6 address such as "[::1]".
	if colon := strings.LastIndexByte(text, ':'); colon >= 0 && !strings.HasSuffix(text, "]") {
		port, err := strconv.ParseUint(text[colon+1:], 10, 16)
		if err != nil || port == 0 {
			return invalidQuery("%q: write a port from 1 to 65535", text)
		}
		p.urlHost = text[:colon]
		p.port = uint16(port)
		if p.port == defaultPort(p.scheme) {
			p.hostHeader = p.urlHost // clients omit the default port from the Host header
		}
	}
	if p.urlHost == "" {
		return invalidQuery("the URL has no host")
	}
	p.urlHost = strings.TrimSuffix(strings.TrimPrefix(p.urlHost, "["), "]")
	_, err := netip.ParseAddr(p.urlHost)
	p.hostIsIP = err == nil
	return nil
}

func defaultPort(s model.Scheme) uint16 {
	if s == model.HTTPS {
		return 443
	}
	return 80
}

func (p *parsedQuery) parseHeaders(lines []string) error {
	hasHost := false
	for _, line := range lines {
		name, _, found := strings.Cut(line, ":")
		if !found {
			return invalidQuery("header %q: write 'Name: value'", line)
		}
		hasHost = hasHost || strings.EqualFold(name, "Host")
		p.header = append(p.header, line)
	}
	if !hasHost {
		p.header = slices.Insert(p.header, 0, "Host: "+p.hostHeader)
	}
	for _, text := range append([]string{p.method, p.target}, p.header...) {
		if strings.ContainsAny(text, "\r\n") {
			return invalidQuery("%q contains a line break", text)
		}
	}
	return nil
}

// serverName is the SNI that a client sends for the URL.
func (p parsedQuery) serverName() string {
	if p.hostIsIP {
		return ""
	}
	return strings.TrimSuffix(strings.ToLower(p.urlHost), ".")
}

func (p parsedQuery) hostName() string {
	for _, line := range p.header {
		name, value, _ := strings.Cut(line, ":")
		if !strings.EqualFold(name, "Host") {
			continue
		}
		// A Host header has the same form as a URL's authority, so a temporary parsedQuery can remove its port and normalize it.
		var fromHeader parsedQuery
		if err := fromHeader.parseAuthority(strings.TrimSpace(value)); err == nil {
			return fromHeader.serverName()
		}
	}
	return p.serverName()
}

func (p *parsedQuery) parseAddresses(client, address string) error {
	destination, err := netip.ParseAddr(cmp.Or(address, p.urlHost))
	isPlainIP := err == nil && destination.Zone() == ""
	// Only an explicit address must be an IP. If the URL has a hostname instead, the destination stays unknown (the zero Addr).
	if address != "" && !isPlainIP {
		return invalidQuery("address %q: write an IP address, and the port in the URL", address)
	}
	p.destination = destination.Unmap()
	if err := p.parseClientIP(client); err != nil {
		return err
	}
	if address != "" && !p.clientOmitted && p.destination.Is4() != p.client.Is4() {
		return invalidQuery("client %s cannot connect to %s: write addresses of one family", p.client, p.destination)
	}
	return nil
}

func (p *parsedQuery) parseClientIP(client string) error {
	if client == "" {
		p.client = placeholderIP(netip.IPv4Unspecified())
		p.clientOmitted = true
		return nil
	}
	a, err := netip.ParseAddr(client)
	if err != nil || a.Zone() != "" {
		return invalidQuery("client %q: write an IP address", client)
	}
	p.client = a.Unmap()
	return nil
}

func (p parsedQuery) chooseListener(all []model.Listener) (l model.Listener, ok bool) {
	var found []model.Listener
	for _, l := range all {
		portFits := p.port == 0 || l.Address.Port() == p.port
		if l.Scheme == p.scheme && portFits {
			found = append(found, l)
		}
	}
	if len(found) == 0 {
		return model.Listener{}, false
	}
	const otherPortPenalty, otherFamilyPenalty = 2, 1
	penalty := func(l model.Listener) int {
		points := 0
		if l.Address.Port() != defaultPort(p.scheme) {
			points += otherPortPenalty
		}
		if l.Address.Addr().Is4() != p.client.Is4() {
			points += otherFamilyPenalty
		}
		return points
	}
	return slices.MinFunc(found, func(a, b model.Listener) int { return penalty(a) - penalty(b) }), true
}

func (p parsedQuery) buildProbe(l model.Listener) luapush.Probe {
	const clientPort = 50000 // arbitrary, because routing does not depend on it
	probe := luapush.Probe{
		TLS: p.scheme == model.HTTPS, Client: netip.AddrPortFrom(p.client, clientPort), Listener: l.Address,
		Method: p.method, Target: p.target, Header: p.header,
	}
	if probe.TLS && !p.hostIsIP {
		probe.ServerName = p.urlHost
	}
	if listenerIP := l.Address.Addr(); listenerIP.IsUnspecified() || listenerIP.Is4() != p.client.Is4() {
		// The listener has no concrete address that this client could connect to, so use a placeholder of the client's IP family.
		probe.Listener = netip.AddrPortFrom(placeholderIP(p.client), l.Address.Port())
	}
	return probe
}
