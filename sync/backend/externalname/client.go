package externalname

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// The messages contain no local ports or message IDs, so a lasting failure always looks the same and is reported only once.
var (
	errNoSuchName      = errors.New("the name does not exist (NXDOMAIN)")
	errNoAddresses     = errors.New("the name has neither A nor AAAA records")
	errCNAMEChain      = errors.New("the CNAME chain is too long or runs in a circle")
	errEmptyName       = errors.New("the name is empty")
	errZone            = errors.New("an address with a zone cannot be an endpoint: write it without the part after %")
	errMismatchedReply = errors.New("the DNS response does not match the query")
)

const (
	maxCNAMEs  = 16 // CNAMEs followed for one name
	maxQueries = 8  // queries for one name, if the server does not follow the CNAME chain itself

	// udpSize is the EDNS(0) buffer size that we advertise. DNS Flag Day 2020 recommends it to avoid IP fragmentation.
	udpSize = 1232

	// These two values apply unless the servers come from resolv.conf, which has its own timeout and number of attempts.
	serverTimeout  = 2 * time.Second
	serverAttempts = 2
	// resolvConfCacheTime is how long resolv.conf is cached, so that resolving a thousand names reads it only once.
	resolvConfCacheTime = 5 * time.Second

	unboundedTTL uint32 = math.MaxUint32
)

type exchanger interface {
	exchange(ctx context.Context, question *dns.Msg, server netip.AddrPort, network string) (*dns.Msg, error)
}

// client is a DNS stub resolver for the names of ExternalName Services. Unlike net.Resolver, it also returns TTLs.
type client struct {
	transport         exchanger
	configuredServers []netip.AddrPort // if empty, the servers come from resolv.conf
	resolvConfPath    string

	mu     sync.Mutex // guards cached
	cached serverConfig
}

type serverConfig struct {
	list     []netip.AddrPort
	timeout  time.Duration
	attempts int
	readAt   time.Time
}

func newClient(config Config) *client {
	return &client{transport: networkExchanger{}, configuredServers: config.Servers, resolvConfPath: config.ResolvConf}
}

func (c *client) lookup(ctx context.Context, name string) lookupResult {
	if address, err := netip.ParseAddr(name); err == nil {
		return resolveLiteral(address)
	}
	absoluteName, err := fqdn(name)
	if err != nil {
		return lookupResult{v4: familyResult{err: err}, v6: familyResult{err: err}}
	}
	var both lookupResult
	var v6Lookup sync.WaitGroup
	v6Lookup.Go(func() { both.v6 = c.lookupFamily(ctx, absoluteName, dns.TypeAAAA) })
	both.v4 = c.lookupFamily(ctx, absoluteName, dns.TypeA)
	v6Lookup.Wait()
	return both
}

// An IP address never changes, so it gets the maximum TTL.
func resolveLiteral(address netip.Addr) lookupResult {
	if address.Zone() != "" {
		return lookupResult{v4: familyResult{err: errZone}, v6: familyResult{err: errZone}}
	}
	address = address.Unmap()
	const longestTTL = math.MaxInt32 * time.Second // the largest TTL that DNS allows (RFC 2181 section 8)
	records := familyResult{addresses: []netip.Addr{address}, ttl: longestTTL}
	if address.Is4() {
		return lookupResult{v4: records}
	}
	return lookupResult{v6: records}
}

func (c *client) lookupFamily(ctx context.Context, name string, qtype uint16) familyResult {
	seen := map[string]bool{}
	ttl := unboundedTTL
	for range maxQueries {
		reply, err := c.query(ctx, name, qtype)
		if err != nil {
			return familyResult{err: err}
		}
		chainEnd, addresses, chainTTL, err := followCNAMEs(reply, name, qtype, seen)
		if err != nil {
			return familyResult{err: err}
		}
		ttl = min(ttl, chainTTL)
		switch {
		case len(addresses) > 0:
			return familyResult{addresses: addresses, ttl: time.Duration(ttl) * time.Second}
		case reply.Rcode == dns.RcodeNameError:
			return familyResult{err: errNoSuchName}
		}
		// If the reply has no address and ends in a CNAME, the server may not have followed the chain to its end, so ask again for the
		// CNAME target. Do not ask again if there was no CNAME, or if an SOA record marks the reply as final. The name then has no record
		// of this type (NODATA, RFC 2308 section 2.2), which is an empty result without an error.
		followedCNAME := dns.CanonicalName(chainEnd) != dns.CanonicalName(name)
		if !followedCNAME || hasSOA(reply) {
			return familyResult{}
		}
		name = chainEnd
	}
	return familyResult{err: errCNAMEChain}
}

// seen collects the visited names across replies, to detect loops.
func followCNAMEs(reply *dns.Msg, name string, qtype uint16, seen map[string]bool) (string, []netip.Addr, uint32, error) {
	aliases := map[string]*dns.CNAME{}
	for _, record := range reply.Answer {
		if alias, ok := record.(*dns.CNAME); ok {
			aliases[dns.CanonicalName(alias.Hdr.Name)] = alias
		}
	}
	ttl := unboundedTTL
	for {
		canonicalName := dns.CanonicalName(name)
		if seen[canonicalName] || len(seen) > maxCNAMEs {
			return name, nil, ttl, errCNAMEChain
		}
		addresses, addressTTL := addressesOf(reply, canonicalName, qtype)
		if len(addresses) > 0 {
			return name, addresses, min(ttl, addressTTL), nil
		}
		alias := aliases[canonicalName]
		if alias == nil {
			return name, nil, ttl, nil
		}
		seen[canonicalName] = true
		ttl = min(ttl, alias.Hdr.Ttl)
		name = alias.Target
	}
}

func addressesOf(reply *dns.Msg, owner string, qtype uint16) ([]netip.Addr, uint32) {
	var addresses []netip.Addr
	ttl := unboundedTTL
	for _, record := range reply.Answer {
		if dns.CanonicalName(record.Header().Name) != owner {
			continue
		}
		var raw net.IP
		switch r := record.(type) {
		case *dns.A:
			if qtype == dns.TypeA {
				raw = r.A.To4()
			}
		case *dns.AAAA:
			if qtype == dns.TypeAAAA {
				raw = r.AAAA.To16()
			}
		}
		if address, ok := netip.AddrFromSlice(raw); ok {
			addresses = append(addresses, address.Unmap())
			ttl = min(ttl, record.Header().Ttl)
		}
	}
	return addresses, ttl
}

func hasSOA(reply *dns.Msg) bool {
	for _, record := range reply.Ns {
		if record.Header().Rrtype == dns.TypeSOA {
			return true
		}
	}
	return false
}

func (c *client) query(ctx context.Context, name string, qtype uint16) (*dns.Msg, error) {
	nameservers, err := c.loadServers()
	if err != nil {
		return nil, err
	}
	var lastErr error
	for range nameservers.attempts {
		for _, server := range nameservers.list {
			reply, err := c.queryServer(ctx, name, qtype, server, nameservers.timeout)
			if err == nil {
				return reply, nil
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			lastErr = err
		}
	}
	return nil, lastErr
}

func (c *client) queryServer(
	ctx context.Context, name string, qtype uint16, server netip.AddrPort, timeout time.Duration,
) (*dns.Msg, error) {
	question := new(dns.Msg).SetQuestion(name, qtype)
	question.SetEdns0(udpSize, false) // false: do not ask for DNSSEC records
	reply, err := c.exchange(ctx, question, server, timeout)
	if err == nil && reply.Rcode == dns.RcodeFormatError {
		// The server does not support EDNS, so retry without it (RFC 6891 section 7).
		question = new(dns.Msg).SetQuestion(name, qtype)
		reply, err = c.exchange(ctx, question, server, timeout)
	}
	if err != nil {
		return nil, fmt.Errorf("asking %s: %w", server, stableError(err))
	}
	if reply.Rcode != dns.RcodeSuccess && reply.Rcode != dns.RcodeNameError {
		code := dns.RcodeToString[reply.Rcode]
		if code == "" {
			code = strconv.Itoa(reply.Rcode)
		}
		return nil, fmt.Errorf("asking %s: the server answers %s", server, code)
	}
	return reply, nil
}

// exchange sends a query over UDP, and repeats it over TCP if the reply is truncated (RFC 7766 section 5).
func (c *client) exchange(ctx context.Context, question *dns.Msg, server netip.AddrPort, timeout time.Duration) (*dns.Msg, error) {
	reply, err := c.exchangeOver(ctx, "udp", question, server, timeout)
	if err == nil && reply.Truncated {
		return c.exchangeOver(ctx, "tcp", question, server, timeout)
	}
	return reply, err
}

func (c *client) exchangeOver(
	ctx context.Context, network string, question *dns.Msg, server netip.AddrPort, timeout time.Duration,
) (*dns.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reply, err := c.transport.exchange(ctx, question, server, network)
	if err == nil && !replyMatches(question, reply) {
		return nil, errMismatchedReply
	}
	return reply, err
}

// An error reply may omit the question section.
func replyMatches(question, reply *dns.Msg) bool {
	if !reply.Response || reply.Id != question.Id {
		return false
	}
	if len(reply.Question) == 0 {
		return reply.Rcode != dns.RcodeSuccess
	}
	asked := question.Question[0]
	echoed := reply.Question[0]
	return asked.Qtype == echoed.Qtype && dns.CanonicalName(asked.Name) == dns.CanonicalName(echoed.Name)
}

func stableError(err error) error {
	var netErr net.Error
	var errno syscall.Errno
	isNetworkTimeout := errors.As(err, &netErr) && netErr.Timeout()
	switch {
	case isNetworkTimeout, errors.Is(err, context.DeadlineExceeded):
		return errors.New("no answer in time")
	case errors.As(err, &errno):
		return errno
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return errors.New("the server closed the connection")
	}
	return err
}

func (c *client) loadServers() (serverConfig, error) {
	if len(c.configuredServers) > 0 {
		return serverConfig{list: c.configuredServers, timeout: serverTimeout, attempts: serverAttempts}, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.cached.list) > 0 && time.Since(c.cached.readAt) < resolvConfCacheTime {
		return c.cached, nil
	}
	fresh, err := readResolvConf(c.resolvConfPath)
	if err != nil {
		if len(c.cached.list) > 0 {
			return c.cached, nil
		}
		return serverConfig{}, err
	}
	fresh.readAt = time.Now()
	c.cached = fresh
	return fresh, nil
}

func readResolvConf(path string) (serverConfig, error) {
	localhostConfig := serverConfig{
		list: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")}, timeout: serverTimeout, attempts: serverAttempts,
	}
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return localhostConfig, nil
	}
	if err != nil {
		return serverConfig{}, fmt.Errorf("reading the resolver configuration: %w", err)
	}
	defer file.Close()
	const maxFileBytes = 64 << 10
	content, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	if err != nil {
		return serverConfig{}, fmt.Errorf("reading the resolver configuration: %w", err)
	}
	parsed, err := dns.ClientConfigFromReader(bytes.NewReader(content))
	if err != nil {
		return serverConfig{}, fmt.Errorf("reading the resolver configuration %s: %w", path, err)
	}
	// Keep the options within the limits that resolv.conf(5) documents.
	result := serverConfig{
		timeout:  min(max(time.Duration(parsed.Timeout)*time.Second, time.Second), 30*time.Second),
		attempts: min(max(parsed.Attempts, 1), 5),
	}
	for _, text := range parsed.Servers {
		if address, err := netip.ParseAddr(text); err == nil {
			result.list = append(result.list, netip.AddrPortFrom(address, 53))
		}
	}
	if len(result.list) == 0 {
		return localhostConfig, nil
	}
	return result, nil
}

type networkExchanger struct{}

func (networkExchanger) exchange(ctx context.Context, question *dns.Msg, server netip.AddrPort, network string) (*dns.Msg, error) {
	transport := &dns.Client{Net: network, UDPSize: udpSize}
	conn, err := transport.DialContext(ctx, server.String())
	if err != nil {
		return nil, fmt.Errorf("connecting: %w", err)
	}
	defer conn.Close()
	// The DNS library honours the context's deadline, but not its cancellation. Close the connection to interrupt the read.
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	reply, _, err := transport.ExchangeWithConnContext(ctx, question, conn)
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return reply, err
}
