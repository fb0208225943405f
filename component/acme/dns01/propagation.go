package dns01

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"headgate/config"
	"headgate/internal/retry"
)

const (
	maxPollInterval = 5 * time.Second
	// maxMissedPolls is how many polls in a row a name server must miss before it is ignored. A single miss may be a lost packet.
	maxMissedPolls = 2
)

// propagationTimeout returns how long to wait for the TXT record of a DNS-01 challenge to appear on the name servers. The defaults are:
//   - 3 minutes for RFC 2136 servers and Cloudflare, which publish a record within seconds.
//   - 15 minutes for acme.sh and for a hook (the administrator's own program). Their provider may rebuild its zones only every ten minutes.
//
// The timeout should be no longer than needed. Some edge hosts cannot see the record at all, and each of their orders goes on only after
// the whole timeout.
func propagationTimeout(settings config.ACMEDNS) time.Duration {
	switch {
	case settings.PropagationTimeout != 0:
		return time.Duration(settings.PropagationTimeout)
	case settings.AcmeSh.Provider != "", settings.Hook != "":
		return 15 * time.Minute
	}
	return 3 * time.Minute
}

// waitForRecord polls until the record is visible. If it is not visible in time, the error says what the last poll has found.
func (l lookup) waitForRecord(ctx context.Context, record Record, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	missedPolls := map[string]int{}
	backoff := retry.Backoff{Initial: maxPollInterval / 32, Max: maxPollInterval} // from about 150 ms, doubling up to 5 s
	for pause := backoff.Initial; ; pause = backoff.Next(pause) {
		pollErr := l.poll(ctx, record, missedPolls)
		if pollErr == nil || !time.Now().Before(deadline) {
			return pollErr
		}
		select {
		case <-ctx.Done():
			return pollErr
		case <-time.After(min(pause, time.Until(deadline))):
		}
	}
}

// recordStatus says whether one name server has the record.
type recordStatus int

const (
	noResponse recordStatus = iota // includes a response without the record from a server that is not authoritative for the zone
	absent
	present
)

// poll returns nil if every name server that responds has the record. If none responds, for example because a firewall blocks port 53,
// it checks the recursive resolver instead. missedPolls counts each name server's consecutive polls without a response.
func (l lookup) poll(ctx context.Context, record Record, missedPolls map[string]int) error {
	servers := l.nameServers(ctx, record.Zone)
	statuses := make([]recordStatus, len(servers))
	var queries sync.WaitGroup
	for i, server := range servers {
		queries.Go(func() { statuses[i] = l.queryNameServer(ctx, server, record) })
	}
	queries.Wait()

	// Keep waiting if a server lacks the record, or has only just stopped responding.
	var pollErr error
	for i, server := range servers {
		if statuses[i] == noResponse {
			missedPolls[server]++
		} else {
			missedPolls[server] = 0
		}
		hasJustFallenSilent := statuses[i] == noResponse && missedPolls[server] < maxMissedPolls
		switch {
		case statuses[i] == absent:
			pollErr = fmt.Errorf("the name server %s did not have the record %s", server, record.Name)
		case hasJustFallenSilent && pollErr == nil:
			pollErr = fmt.Errorf("the name server %s did not respond", server)
		}
	}
	if pollErr != nil {
		return pollErr
	}
	// No server lacks the record. That is a success if at least one server has it.
	if slices.Contains(statuses, present) {
		return nil
	}
	// No name server is known, or all have missed maxMissedPolls polls and are ignored. So fall back to the resolver.
	if response, err := l.query(ctx, record.Name, dns.TypeTXT); err == nil && containsTXT(response, record) {
		return nil
	}
	return fmt.Errorf("no name server of the zone responded, and the resolver did not have the record %s", record.Name)
}

// nameServers returns the sorted names of the zone's name servers, or none if they cannot be found.
func (l lookup) nameServers(ctx context.Context, zone string) (names []string) {
	if zone == "" {
		return nil
	}
	response, err := l.query(ctx, zone, dns.TypeNS)
	if err != nil {
		return nil
	}
	for _, server := range ofType[*dns.NS](response.Answer) {
		names = append(names, server.Ns)
	}
	slices.Sort(names)
	return names
}

// queryNameServer queries each address of a name server, and reports the record as present if any has it. One address is enough,
// because this host may lack IPv6 or IPv4.
func (l lookup) queryNameServer(ctx context.Context, server string, record Record) recordStatus {
	status := noResponse
	addresses, _ := l.addresses(ctx, server) // a server without addresses does not respond
	for _, address := range addresses {
		question := new(dns.Msg).SetQuestion(record.Name, dns.TypeTXT)
		question.RecursionDesired = false
		response, err := l.exchange(ctx, question, netip.AddrPortFrom(address, 53))
		if err == nil && containsTXT(response, record) {
			return present
		}
		if err == nil && response.Authoritative {
			status = absent
		}
	}
	return status
}

func containsTXT(response *dns.Msg, record Record) bool {
	return slices.ContainsFunc(ofType[*dns.TXT](response.Answer), func(t *dns.TXT) bool { return strings.Join(t.Txt, "") == record.Value })
}
