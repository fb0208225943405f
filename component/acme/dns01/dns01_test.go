package dns01

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mholt/acmez/v3/acme"
	"github.com/miekg/dns"

	"headgate/config"
)

// These are the addresses of the fake recursive resolver and of the two fake name servers.
const (
	resolver  = "192.0.2.53"
	primary   = "192.0.2.1"
	secondary = "192.0.2.2"
)

// never is a delay that outlasts every test.
const never = 1000 * time.Hour

// fakeDNS simulates DNS for ACME's DNS-01 challenge. It acts as the resolver, as the two name servers of every zone, and as the
// Provider that adds TXT records. Every name with two labels, such as example.com, is a zone.
type fakeDNS struct {
	// aliases has the CNAME records, whose names may be wildcards.
	aliases map[string]string
	// delays says for each address how long a new record takes to appear there.
	delays map[string]time.Duration
	// queriesToDrop says for each address how many queries it leaves without a response.
	queriesToDrop map[string]int
	// lameAddress is an address that responds, but is not authoritative.
	lameAddress string
	// writableZone is the only zone that the provider may change.
	writableZone string
	removeError  error

	mu      sync.Mutex           // guards queriesToDrop and records
	records map[Record]time.Time // the time at which each record was added
}

func (f *fakeDNS) Add(_ context.Context, r Record) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.Zone != f.writableZone {
		return errors.New("NOTAUTH")
	}
	f.records[r] = time.Now()
	return nil
}

// Remove deletes the record, unless the context has already ended. A test can then see whether the cleanup had a usable context.
func (f *fakeDNS) Remove(ctx context.Context, r Record) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() == nil {
		delete(f.records, r)
	}
	return f.removeError
}

func (f *fakeDNS) exchange(_ context.Context, question *dns.Msg, server netip.AddrPort) (*dns.Msg, error) {
	address := server.Addr().String()
	response := &dns.Msg{MsgHdr: dns.MsgHdr{Authoritative: address != resolver && address != f.lameAddress}}
	texts, responds := f.recordsFor(question.Question[0], address)
	if !responds {
		time.Sleep(queryTimeout) // in synctest's time
		return nil, errors.New("timeout")
	}
	for _, text := range texts {
		record, err := dns.NewRR(question.Question[0].Name + " " + text)
		if err != nil {
			return nil, err
		}
		response.Answer = append(response.Answer, record)
	}
	return response, nil
}

// recordsFor returns the records that the server at address has for a question, in zone file syntax without the name.
func (f *fakeDNS) recordsFor(q dns.Question, address string) (texts []string, responds bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.queriesToDrop[address] > 0 {
		f.queriesToDrop[address]--
		return nil, false
	}
	isZone := dns.CountLabel(q.Name) == 2
	switch {
	case q.Qtype == dns.TypeSOA && isZone:
		texts = []string{"SOA ns1.example.com. ops.example.com. 1 1 1 1 1"}
	case q.Qtype == dns.TypeNS && isZone:
		texts = []string{"NS ns1.example.com.", "NS ns2.example.com."}
	case q.Qtype == dns.TypeA:
		addressByName := map[string]string{"ns1.example.com.": primary, "ns2.example.com.": secondary}
		texts = []string{"A " + addressByName[q.Name]}
	case q.Qtype == dns.TypeCNAME && f.aliasOf(q.Name) != "":
		texts = []string{"CNAME " + f.aliasOf(q.Name)}
	case q.Qtype == dns.TypeTXT && address != f.lameAddress:
		for r, added := range f.records {
			if r.Name == q.Name && time.Since(added) >= f.delays[address] {
				texts = append(texts, `TXT "`+r.Value+`"`)
			}
		}
	}
	return texts, true
}

// aliasOf returns a name's CNAME target, or "". As in real DNS, a wildcard does not apply to a name that exists. Here all names exist,
// except those with a leading underscore, such as _acme-challenge.
func (f *fakeDNS) aliasOf(name string) string {
	if target := f.aliases[name]; target != "" || !strings.HasPrefix(name, "_") {
		return target
	}
	for _, start := range dns.Split(name)[1:] {
		if target := f.aliases["*."+name[start:]]; target != "" {
			return target
		}
	}
	return ""
}

// The settings only decide how long the Solver waits.
func (f *fakeDNS) solver(settings config.ACMEDNS) (*Solver, *strings.Builder) {
	f.records = map[Record]time.Time{}
	if f.writableZone == "" {
		f.writableZone = "example.com."
	}
	log := new(strings.Builder)
	client := New(settings, Resolver{netip.MustParseAddrPort(resolver + ":53")}, slog.New(slog.NewTextHandler(log, nil)))
	client.provider = f
	client.lookup.exchange = f.exchange
	return client.NewSolver(), log
}

var challenge = acme.Challenge{Identifier: acme.Identifier{Type: "dns", Value: "shop.example.com"}, KeyAuthorization: "token.thumbprint"}

func TestPropagationWaitNeverFailsTheOrder(t *testing.T) {
	const always = 1 << 30 // more queries than any test sends
	type delays = map[string]time.Duration
	withHook := config.ACMEDNS{Hook: "/hook"} // With an external program as the provider, the Solver waits longer than the usual 3 minutes.
	for name, c := range map[string]struct {
		dns         *fakeDNS
		settings    config.ACMEDNS
		wantWait    time.Duration
		wantWarning string
	}{
		"all name servers have it": {dns: &fakeDNS{}},
		"a dead secondary":         {dns: &fakeDNS{queriesToDrop: map[string]int{secondary: always}}},
		"a lame secondary":         {dns: &fakeDNS{lameAddress: secondary}},
		"port 53 is closed":        {dns: &fakeDNS{queriesToDrop: map[string]int{primary: always, secondary: always}}},
		"a slow secondary":         {dns: &fakeDNS{delays: delays{secondary: time.Minute}}, wantWait: time.Minute},
		"a hook whose provider needs ten minutes": {
			dns: &fakeDNS{delays: delays{primary: 10 * time.Minute, secondary: 10 * time.Minute}}, settings: withHook, wantWait: 10 * time.Minute,
		},
		"a slow secondary loses one query": {
			dns: &fakeDNS{delays: delays{secondary: time.Minute}, queriesToDrop: map[string]int{secondary: 1}}, wantWait: time.Minute,
		},
		"a provider needs 50 minutes, and the timeout is raised": {
			dns: &fakeDNS{delays: delays{primary: 50 * time.Minute}}, wantWait: 50 * time.Minute,
			settings: config.ACMEDNS{PropagationTimeout: config.Duration(time.Hour)},
		},
		// This host queries an internal copy of the zone, in which the record never appears. So it waits for the whole default timeout.
		"split horizon": {
			dns: &fakeDNS{delays: delays{primary: never, secondary: never, resolver: never}}, wantWait: 3 * time.Minute,
			wantWarning: "after 3m0s, the name server ns2.example.com. did not have the record",
		},
		"port 53 is closed, and the resolver has cached that there is no record": {
			dns:      &fakeDNS{delays: delays{resolver: never}, queriesToDrop: map[string]int{primary: always, secondary: always}},
			wantWait: 3 * time.Minute, wantWarning: "no name server of the zone responded",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				solver, log := c.dns.solver(c.settings)
				start := time.Now()
				if err := errors.Join(solver.Present(t.Context(), challenge), solver.Wait(t.Context(), challenge)); err != nil {
					t.Fatal(err)
				}
				took := time.Since(start)
				isNearWantedWait := c.wantWait <= took && took <= c.wantWait+10*time.Second
				if !isNearWantedWait || took > MaxSolveTime(c.settings) {
					t.Errorf("the CA is asked after %s, want about %s", took, c.wantWait)
				}
				warning := solver.PropagationWarning()
				if c.wantWarning == "" && warning != "" {
					t.Errorf("unexpected warning %q", warning)
				}
				if !strings.Contains(warning, c.wantWarning) {
					t.Errorf("the warning is %q, want %q", warning, c.wantWarning)
				}
				if !strings.Contains(log.String(), c.wantWarning) {
					t.Errorf("the log lacks the warning %q: %s", c.wantWarning, log)
				}
			})
		})
	}
}

// The CA looks up the TXT record at the challenge name, and follows any CNAME. So the Solver chooses where to write the record:
//   - If the challenge name has a CNAME of its own (a delegation), the record goes to the CNAME's target.
//   - If a wildcard CNAME covers the challenge name, both places work, because a record at the name itself overrides the wildcard. The
//     Solver prefers the target if it is in the same zone, and otherwise the challenge name. If the provider refuses, it tries the other.
func TestWhereTheRecordIsWritten(t *testing.T) {
	const challengeName = "_acme-challenge.shop.example.com."
	type aliases = map[string]string
	for name, c := range map[string]struct {
		aliases        aliases
		writable, want string // the zone that the provider may change (default example.com.), and the expected record name
	}{
		"no CNAME":                     {want: challengeName},
		"a delegation":                 {aliases: aliases{challengeName: "shop.acme.test."}, writable: "acme.test.", want: "shop.acme.test."},
		"a wildcard into another zone": {aliases: aliases{"*.example.com.": "home.dyndns.test."}, want: challengeName},
		"a wildcard to an odd name":    {aliases: aliases{"*.example.com.": `a\;b.dyndns.test.`}, want: challengeName},
		"a wildcard in the same zone":  {aliases: aliases{"*.example.com.": "www.example.com."}, want: "www.example.com."},
		"a wildcard as a delegation":   {aliases: aliases{"*.example.com.": "all.acme.test."}, writable: "acme.test.", want: "all.acme.test."},
		"a delegation beside a wildcard": {
			aliases:  aliases{challengeName: "shop.acme.test.", "*.example.com.": "home.dyndns.test."},
			writable: "acme.test.", want: "shop.acme.test.",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeDNS{aliases: c.aliases, writableZone: c.writable}
			solver, _ := f.solver(config.ACMEDNS{})
			if err := solver.Present(t.Context(), challenge); err != nil {
				t.Fatal(err)
			}
			if _, found := f.records[Record{Zone: f.writableZone, Name: c.want, Value: challenge.DNS01KeyAuthorization()}]; !found {
				t.Errorf("got %v, want a record at %s", f.records, c.want)
			}
		})
	}
}

func TestPresentFails(t *testing.T) {
	const challengeName = "_acme-challenge.shop.example.com."
	// The keys are parts of the expected errors. The values are the CNAME records. The provider may change only the zone other.test.
	for want, aliases := range map[string]map[string]string{
		challengeName + " in the zone example.com.: NOTAUTH": {"*.example.com.": "home.dyndns.test."}, // the provider refuses both places
		"more than 8 CNAME records":                          {challengeName: challengeName},          // a loop
		"characters other than":                              {challengeName: `a\;b.example.com.`},    // the target has a semicolon
	} {
		solver, _ := (&fakeDNS{aliases: aliases, writableZone: "other.test."}).solver(config.ACMEDNS{})
		if err := solver.Present(t.Context(), challenge); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// example.com and *.example.com have the same challenge name, and the challenge name of wiki is a CNAME to it. So the first three hostnames
// share one TXT record, and only shop has its own. slices.Compact removes the repeated names.
func TestOrdersThatShareARecord(t *testing.T) {
	f := &fakeDNS{aliases: map[string]string{"_acme-challenge.wiki.example.com.": "_acme-challenge.example.com."}}
	solver, _ := f.solver(config.ACMEDNS{})
	var got []string
	for _, hostname := range []string{"example.com", "*.example.com", "wiki.example.com", "shop.example.com"} {
		got = append(got, solver.client.RecordName(t.Context(), hostname))
	}
	if want := []string{"_acme-challenge.example.com.", "_acme-challenge.shop.example.com."}; !slices.Equal(slices.Compact(got), want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestACancelledOrderStopsWaitingAndCleansUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeDNS{delays: map[string]time.Duration{primary: never}}
		solver, _ := f.solver(config.ACMEDNS{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := errors.Join(solver.Present(ctx, challenge), solver.Wait(ctx, challenge)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the error of the context", err)
		}
		if err := solver.CleanUp(ctx, challenge); err != nil || len(f.records) > 0 {
			t.Errorf("%v; left in DNS: %v", err, f.records)
		}
	})
}

func TestAFailedCleanupIsLogged(t *testing.T) {
	solver, log := (&fakeDNS{removeError: errors.New("exit status 1")}).solver(config.ACMEDNS{})
	if err := errors.Join(solver.Present(t.Context(), challenge), solver.CleanUp(t.Context(), challenge)); err != nil {
		t.Fatal(err)
	}
	if text := log.String(); !strings.Contains(text, "record=_acme-challenge.shop.example.com.") || !strings.Contains(text, "exit status 1") {
		t.Errorf("log: %s", text)
	}
}
