package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const dnsTimeout = 2 * time.Second

// headgate needs DNS only for ExternalName Services and for an API server that has a DNS name. So a server that does not respond is just a
// warning.
func (r *checker) checkNameServers(ctx context.Context) {
	servers := r.Config.DNS.Servers
	explicitlyConfigured := true
	if len(servers) == 0 {
		explicitlyConfigured = false
		file := r.systemPath("/etc/resolv.conf")
		resolvConf, err := dns.ClientConfigFromFile(file)
		if err != nil || len(resolvConf.Servers) == 0 {
			r.warn("%s names no server: ExternalName services get no addresses", file).
				fix("write dns.servers, or nameserver lines into " + file)
			return
		}
		for _, text := range resolvConf.Servers {
			if a, err := netip.ParseAddr(text); err == nil {
				servers = append(servers, netip.AddrPortFrom(a, 53))
			}
		}
	}
	errs := make([]error, len(servers))
	var queries sync.WaitGroup
	for i, s := range servers {
		queries.Go(func() { errs[i] = queryRootZone(ctx, s) })
	}
	queries.Wait()
	silent := 0
	for i, err := range errs {
		if err != nil {
			silent++
			r.warn("name server %s does not answer: %v", servers[i], err).
				fix("check whether " + servers[i].Addr().String() + " is right and reachable from here")
			continue
		}
		r.ok("name server %s answers", servers[i])
	}
	if explicitlyConfigured && silent == len(servers) {
		r.fail("none of dns.servers answers: ExternalName services get no addresses").fix("correct dns.servers")
	}
}

// Any response counts as success, even an error code.
func queryRootZone(ctx context.Context, server netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, dnsTimeout)
	defer cancel()
	question := new(dns.Msg)
	question.SetQuestion(".", dns.TypeNS)
	client := dns.Client{Timeout: dnsTimeout}
	if _, _, err := client.ExchangeContext(ctx, question, server.String()); err != nil {
		return fmt.Errorf("query the root zone: %w", err)
	}
	return nil
}
